"""Reads ahead in an HTTP/2 connection that is not answered yet, to tell health checks from gRPC calls."""

from __future__ import annotations

from typing import Final

from ostraka.transport.http2.server import Receiver, Route, Router, ServerCall, ServerConnection


class FirstRequest:
    """Decodes the input of a connection, and discards it. It is the `Receiver` of requests that are not gRPC calls."""

    def __init__(self) -> None:
        self._connection: Final = ServerConnection(Router(), lambda: None, 0)
        self._connection.plain_route = Route(None, self._begin)
        self._read_bytes = 0
        self._is_plain = False

    def is_plain(self, data: bytes) -> bool:
        """True if there is a request that is not a gRPC call. `data`: all input so far."""
        if not self._connection.closed:
            self._connection.feed(data[self._read_bytes :], 0)
        self._read_bytes = len(data)
        return self._is_plain

    def _begin(self, call: ServerCall) -> Receiver:
        self._is_plain = True
        return self

    def on_message(self, message: bytes) -> None:
        pass

    def on_half_close(self) -> None:
        pass

    def on_cancel(self) -> None:
        pass

    def on_drained(self) -> None:
        pass
