"""Single gRPC calls and streams to one node. Unlike the client, they repeat nothing, and show each error as it is."""

import socket
import time
from contextlib import suppress

from ostraka.transport.http2.client import ClientConnection
from tests.server.scripted import WaitingCalls
from tests.virtual.cluster import until


class Connection(WaitingCalls):
    def __init__(self, node, port=2379):
        self.now = time.monotonic_ns()
        self.client = ClientConnection("test", lambda: None, self.now)
        self._socket = socket.create_connection((node.address, port))
        self._socket.setblocking(False)

    def deliver(self):
        self.now = time.monotonic_ns()
        with suppress(BlockingIOError):
            self.client.feed(self._socket.recv(1 << 20), self.now)
        self._socket.sendall(self.client.take())

    def until(self, condition, seconds=30):
        return until(lambda: self.deliver() or condition(), seconds)
