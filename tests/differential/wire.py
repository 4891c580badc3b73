"""Several plain connections with our own client protocol: requests as bytes, and raw replies."""

from __future__ import annotations

import selectors
import socket
import time
from collections.abc import Sequence
from typing import Any

from ostraka.transport.http2.client import ClientConnection, Outcome

TIMEOUT_SECONDS = 60.0


class Connection:
    """One connection, with at most one open call."""

    def __init__(self, host: str, port: int, selector: selectors.BaseSelector) -> None:
        self.sock = socket.create_connection((host, port), TIMEOUT_SECONDS)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.http2 = ClientConnection(f"{host}:{port}", lambda: None, time.monotonic_ns())
        self.outcome: Outcome | None = None
        self.metadata: tuple[tuple[str, str], ...] = ()
        selector.register(self.sock, selectors.EVENT_READ, self)

    def call(self, path: str, message: bytes) -> None:
        self.outcome = None
        self.http2.unary(path, message, self._ended, time.monotonic_ns(), metadata=self.metadata)
        self.sock.sendall(self.http2.take())

    def receive(self) -> None:
        data = self.sock.recv(1 << 18)
        if not data:
            self.http2.lost("the server closed the connection")
        self.http2.feed(data, time.monotonic_ns())
        self.sock.sendall(self.http2.take())

    def _ended(self, outcome: Outcome) -> None:
        self.outcome = outcome


class Side:
    """One server, with a connection for each client."""

    def __init__(self, name: str, endpoint: str, clients: int, selector: selectors.BaseSelector) -> None:
        host, _, port = endpoint.rpartition(":")
        self.name = name
        self.endpoint = endpoint
        self.connections = [Connection(host, int(port), selector) for _ in range(clients)]


def settle(connections: Sequence[Connection], selector: selectors.BaseSelector) -> None:
    """Wait until each connection has the outcome of its call."""
    while any(connection.outcome is None for connection in connections):
        events: list[Any] = selector.select(TIMEOUT_SECONDS)
        assert events, f"no answer within {TIMEOUT_SECONDS:g} s"
        for key, _ in events:
            key.data.receive()
