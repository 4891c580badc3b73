"""Serves HTTP/2 requests that are not gRPC calls: health checks, metrics, the JSON gateway and the dashboard.

A reverse proxy sends them on the same connection as gRPC calls. Each becomes an HTTP/1.1 connection in memory with one
request. So both versions of HTTP have the same pages, limits and timeouts.

Follows:  RFC 9113 §8.2.2, §8.3 (the fields of both versions).
Evidence: tests/server/connections/test_http2_bridge.py, tests/process/clients/test_go_proxy.py.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

import h11

from ostraka.transport.http2.errors import ErrorCode
from ostraka.transport.http2.server import ServerCall

MAX_UNSENT_BYTES: Final = 64 << 10  # With more bytes of a response in the queue, its writer has to wait.
_HTTP1_FIELDS: Final = (b"connection", b"keep-alive", b"transfer-encoding")


class Http2Bridge(asyncio.Transport):
    """One request: the `Receiver` of its HTTP/2 stream, and the transport of an HTTP/1.1 server."""

    def __init__(self, call: ServerCall, protocol: asyncio.Protocol, outer: asyncio.Transport) -> None:
        """`protocol` serves the request. `outer`: the HTTP/2 connection."""
        address = outer.get_extra_info("peername")
        extra: dict[str, Any] = {name: outer.get_extra_info(name) for name in ("sockname", "sslcontext")}
        # The gateway tells its clients apart by their addresses, so each request gets its own port.
        super().__init__({**extra, "peername": (address[0], id(self)) if isinstance(address, tuple) else None})
        self._loop: Final = asyncio.get_running_loop()
        self._call: Final = call
        self._protocol = protocol
        self._http1: Final = h11.Connection(h11.CLIENT)
        self._is_closing = False
        self._is_reading = True
        self._is_congested = False
        call.pause()
        self._loop.call_soon(self._begin)

    def _begin(self) -> None:
        if self._is_closing:
            return
        head = self._call.head
        named = dict(head.plain_fields)
        fields = [field for field in head.plain_fields if not field[0].startswith(b":") and field[0] != b"host"]
        fields += [(b"host", named.get(b":authority") or named.get(b"host", b"")), (b"connection", b"close")]
        if head.content_length is None:
            fields.append((b"transfer-encoding", b"chunked"))
        try:
            request = h11.Request(method=named[b":method"], target=named[b":path"], headers=fields)
        except h11.LocalProtocolError:
            self._end(ErrorCode.PROTOCOL_ERROR)
            return
        self._protocol.connection_made(self)
        self._pass(request)
        self._resume()

    def _pass(self, event: h11.Event) -> None:
        """Pass a part of the request to the server."""
        if not self._is_closing and (data := self._http1.send(event)):
            self._protocol.data_received(data)

    def _resume(self) -> None:
        if self._is_reading:
            self._call.resume()

    def _end(self, code: ErrorCode) -> None:
        """Close this transport. The stream is reset with this code, unless its response is complete."""
        if not self._is_closing:
            self._is_closing = True
            if self._call.over:
                self._call.resume()  # The stream discards the rest of the request.
            else:
                self._call.reset(code)
            self._loop.call_soon(self._protocol.connection_lost, None)

    # Methods of `Receiver`.

    def on_message(self, message: bytes) -> None:
        self._pass(h11.Data(message))

    def on_half_close(self) -> None:
        self._pass(h11.EndOfMessage())

    def on_cancel(self) -> None:
        self.close()

    def on_drained(self) -> None:
        if self._is_congested and not self._is_closing:
            self._is_congested = False
            self._protocol.resume_writing()

    # Methods of `asyncio.Transport`.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._is_closing or not data:
            return
        self._http1.receive_data(bytes(data))
        while not self._is_closing and (event := self._http1.next_event()) is not h11.NEED_DATA:
            match event:
                case h11.Response() | h11.InformationalResponse():
                    fields = [field for field in event.headers if field[0] not in _HTTP1_FIELDS]
                    self._call.send_head(event.status_code, fields)
                case h11.Data():
                    self._call.write(bytes(event.data))
                case _:
                    self._call.end_stream(b"")
                    self.close()
        if self._call.unsent > MAX_UNSENT_BYTES and not self._is_congested and not self._is_closing:
            self._is_congested = True
            self._protocol.pause_writing()

    def get_write_buffer_size(self) -> int:
        return self._call.unsent

    def pause_reading(self) -> None:
        self._is_reading = False
        self._call.pause()

    def resume_reading(self) -> None:
        self._is_reading = True
        self._loop.call_soon(self._resume)  # A protocol expects no data during this call.

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.Protocol), "the servers of HTTP/1.1 have no buffers of their own"
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def can_write_eof(self) -> bool:
        return False

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        self._end(ErrorCode.CANCEL)

    def abort(self) -> None:
        self._end(ErrorCode.CANCEL)
