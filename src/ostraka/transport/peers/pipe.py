"""The pipe between a server's first process and an additional one: the tunnels of all clients share one Unix socket.

A tunnel on the peer port costs the member a socket and a TLS handshake, and two system calls for each request. On the
pipe, one read returns the requests of many clients. The socket has no name, so only these two processes can use it.

A `PipedTunnel` behaves like a separate connection, so that no client delays another:

- The pipe is always read. If a tunnel's protocol stops reading, the other side is told to pause that tunnel.
- If the socket is full, the output waits in each tunnel, and the tunnels take turns.

Both processes run the same code, so the frames have no version, and are not verified.

Evidence: tests/transport/peers/test_pipe.py, tests/server/data_nodes/test_piped_calls.py.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from struct import Struct
from typing import Final, cast

import msgspec

from ostraka.transport.peers.peer_network import TunnelOpened
from ostraka.transport.peers.wire import ClientHello

MAX_PART_BYTES: Final = 64 << 10  # Output that one tunnel may send before the next one has its turn.
MAX_WRITE_BYTES: Final = 256 << 10  # Approximate limit of the frames in one write to the socket.
MAX_HELD_BYTES: Final = 256 << 10  # If a tunnel's protocol leaves more input unread, the other side pauses.
HEARTBEAT_INTERVAL = 1.0  # Seconds.

# A frame has its kind, the number of its tunnel, the size of its body, and the body. The kinds:
_OPEN: Final = 0  # The body is a `ClientHello`. The response is _ACCEPT or _CLOSE.
_ACCEPT: Final = 1
_DATA: Final = 2
_PAUSE: Final = 3  # The receiver sends no more data until _RESUME.
_RESUME: Final = 4
_CLOSE: Final = 5  # The receiver drops the input that its protocol has not read yet, because the caller has left.
_HEARTBEAT: Final = 6  # It belongs to no tunnel.
_HEADER: Final = Struct(">BQI")
_HEADER_BYTES: Final[int] = _HEADER.size
_pack_header: Final[Callable[[int, int, int], bytes]] = _HEADER.pack
_read_header: Final[Callable[[bytes, int], tuple[int, int, int]]] = _HEADER.unpack_from
_decode_hello: Final[Callable[[bytes], ClientHello]] = msgspec.msgpack.Decoder(ClientHello).decode

_SILENT: Final = "it does not answer"


class Pipe(asyncio.Protocol):
    """One end of the socket. Only the additional process opens tunnels."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        call_last: Callable[[Callable[[], None]], object],
        serve: Callable[[ClientHello], asyncio.Protocol | None],
        max_silence: float,
    ) -> None:
        """`serve` returns the protocol for a tunnel that the other side opens; None refuses it.

        `max_silence`: the seconds without a byte after which all tunnels end.
        """
        self.loop: Final = loop
        self.is_connected = False
        self.has_heard = False  # True once the other process has sent a byte.
        # Seconds since the last received byte. Our heartbeat timer counts them, so a stall of this process adds none.
        self.silence = 0.0
        self.tunnels: Final[dict[int, PipedTunnel]] = {}
        self._call_last: Final = call_last
        self._serve: Final = serve
        self._max_silence: Final = max_silence
        self._transport: asyncio.Transport
        self._timer: asyncio.TimerHandle
        self._last_number = 0
        self._incomplete = b""  # The start of the next frame.
        self._output: list[bytes | memoryview] = []  # Frames for the next write.
        self._output_bytes = 0
        self._turns: Final = OrderedDict[PipedTunnel, None]()  # Tunnels with waiting output. The first one is next.
        self._is_flush_due = False
        self._is_congested = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.is_connected = True
        self._send_heartbeat()

    def connection_lost(self, exc: Exception | None) -> None:
        """End all tunnels. `silence` keeps growing, so a process that has lost its pipe is replaced."""
        self.is_connected = False
        self._end_tunnels("its process has ended")

    def close(self) -> None:
        self._timer.cancel()
        if self.is_connected:
            self._transport.abort()

    def _send_heartbeat(self) -> None:
        """Send a heartbeat, and check that the other process is not silent. So no tunnel needs its own pings."""
        self._timer = self.loop.call_later(HEARTBEAT_INTERVAL, self._send_heartbeat)
        if self.is_connected:
            self.send(_HEARTBEAT, 0)
        self.silence += HEARTBEAT_INTERVAL
        if self.silence > self._max_silence:
            self._end_tunnels(_SILENT)

    def _end_tunnels(self, reason: str) -> None:
        for tunnel in list(self.tunnels.values()):
            tunnel.end(ConnectionAbortedError(reason))

    def fail_tunnel(self, number: int, error: Exception) -> None:
        """Report an exception of a tunnel's protocol. As with a separate socket, only that tunnel ends."""
        tunnel = self.tunnels.get(number)
        report = {"message": "a client's tunnel has failed", "exception": error, "transport": tunnel}
        self.loop.call_exception_handler(report)
        if tunnel is None:
            self.send(_CLOSE, number)  # The other side may wait for the response to its _OPEN.
        else:
            tunnel.end(error)

    def open_tunnel(self, hello: ClientHello, protocol: asyncio.Protocol, done: TunnelOpened) -> Callable[[], object]:
        """Like `PeerNetwork.open_tunnel`.

        The caller gets the tunnel only after the other process has accepted it. So if the member hangs or refuses the
        client, the call is certainly not executed. If the caller could write at once, the outcome would be unknown.
        """
        if not self.is_connected or self.silence > self._max_silence:
            return self.loop.call_soon(done, ConnectionAbortedError(_SILENT)).cancel
        self._last_number += 1
        tunnel = PipedTunnel(self, self._last_number, protocol, done)
        self.send(_OPEN, tunnel.number, msgspec.msgpack.encode(hello))
        return tunnel.abort

    # Input.

    def data_received(self, data: bytes) -> None:
        self.has_heard = True
        self.silence = 0.0
        if self._incomplete:
            data = self._incomplete + data
        at = 0
        while at + _HEADER_BYTES <= len(data):
            kind, number, size = _read_header(data, at)
            start = at + _HEADER_BYTES
            if start + size > len(data):
                break
            at = start + size
            try:
                self._frame_arrived(kind, number, data[start:at])
            except Exception as error:  # noqa: BLE001
                self.fail_tunnel(number, error)
        self._incomplete = data[at:]

    def _frame_arrived(self, kind: int, number: int, body: bytes) -> None:
        tunnel = self.tunnels.get(number)
        if tunnel is None:  # Tunnel numbers are never reused, so a frame that arrives after our _CLOSE does no harm.
            if kind == _OPEN:
                self._accept(number, _decode_hello(body))
        elif kind == _DATA:
            tunnel.data_arrived(body)
        elif kind == _ACCEPT:
            tunnel.accepted()
        elif kind == _CLOSE:
            tunnel.closed_by_peer()
        else:
            tunnel.set_paused_by_peer(kind == _PAUSE)

    def _accept(self, number: int, hello: ClientHello) -> None:
        protocol = self._serve(hello)
        if protocol is None:
            self.send(_CLOSE, number)
            return
        tunnel = PipedTunnel(self, number, protocol, None)
        protocol.connection_made(cast(asyncio.Transport, tunnel))
        if not tunnel.is_closing():
            self.send(_ACCEPT, number)

    # Output.

    def has_capacity(self) -> bool:
        """True if a tunnel may send a part now. Frames without data are small, and are always sent."""
        return not self._is_congested and self._output_bytes < MAX_WRITE_BYTES

    def send(self, kind: int, number: int, body: bytes | memoryview = b"") -> None:
        """Send a frame at the end of this turn of the loop."""
        self._output.append(_pack_header(kind, number, len(body)))
        self._output.append(body)
        self._output_bytes += len(body)
        self._flush_later()

    def await_turn(self, tunnel: PipedTunnel) -> None:
        """Queue the tunnel. Its `send_part` is called after the tunnels ahead of it have had their turn."""
        self._turns[tunnel] = None
        self._flush_later()

    def _flush_later(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._call_last(self.flush)

    def flush(self) -> None:
        """Write the collected frames, and as much of the waiting output as the socket takes."""
        while self.is_connected and not self._transport.is_closing():
            self._give_turns()
            if not self._output:
                break
            data = b"".join(self._output)
            self._output = []
            self._output_bytes = 0
            self._transport.write(data)
        self._is_flush_due = False

    def _give_turns(self) -> None:
        """Collect parts of the waiting output for the next write."""
        while self._turns and self.has_capacity():
            tunnel, _ = self._turns.popitem(last=False)
            try:
                tunnel.send_part()
            except Exception as error:  # noqa: BLE001
                self.fail_tunnel(tunnel.number, error)

    def pause_writing(self) -> None:
        self._is_congested = True

    def resume_writing(self) -> None:
        self._is_congested = False
        # Serve the waiting tunnels now. Otherwise new writes could take all the space first, in every turn of the loop.
        self._give_turns()
        self._flush_later()


class PipedTunnel:
    """The connection for one client. It has the methods of `asyncio.Transport` that gRPC's protocols use."""

    def __init__(self, pipe: Pipe, number: int, protocol: asyncio.Protocol, on_opened: TunnelOpened | None) -> None:
        self.number: Final = number
        self._pipe: Final = pipe
        self._protocol = protocol
        self._on_opened = on_opened  # None once the other side has accepted this tunnel.
        self._is_closing = False
        self._is_reading = True
        self._held: list[bytes] = []  # Input that has arrived while reading was paused.
        self._held_bytes = 0
        self._unsent: Final[deque[memoryview]] = deque()  # Output that waits for its turn, or for _RESUME.
        self._unsent_bytes = 0
        self._is_paused_by_peer = False
        self._has_paused_protocol = False  # True between its `pause_writing` and `resume_writing`.
        pipe.tunnels[number] = self

    def accepted(self) -> None:
        on_opened = self._on_opened
        assert on_opened is not None, "a tunnel is accepted once"
        self._on_opened = None
        on_opened(cast(asyncio.Transport, self))

    def get_extra_info(self, name: str) -> None:
        """Always None. A tunnel must not expose the socket, because shutting it down would end all other tunnels."""

    def get_protocol(self) -> asyncio.Protocol:
        return self._protocol

    def set_protocol(self, protocol: asyncio.Protocol) -> None:
        self._protocol = protocol

    # Input.

    def data_arrived(self, data: bytes) -> None:
        if self._is_reading and not self._held:
            self._deliver(data)
            return
        if self._held_bytes <= MAX_HELD_BYTES < self._held_bytes + len(data):
            self._pipe.send(_PAUSE, self.number)
        self._held.append(data)
        self._held_bytes += len(data)

    def _deliver(self, data: bytes) -> None:
        if not self._is_closing:
            self._protocol.data_received(data)

    def is_reading(self) -> bool:
        return self._is_reading

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        if self._held:
            self._pipe.loop.call_soon(self._deliver_held)  # A protocol expects no data during this call.

    def _deliver_held(self) -> None:
        if not self._is_reading or not self._held:
            return
        if self._held_bytes > MAX_HELD_BYTES:
            self._pipe.send(_RESUME, self.number)
        data = b"".join(self._held)
        self._held = []
        self._held_bytes = 0
        try:
            self._deliver(data)
        except Exception as error:  # noqa: BLE001
            self._pipe.fail_tunnel(self.number, error)

    # Output.

    def write(self, data: bytes) -> None:
        if self._is_closing or not data:
            return
        if (
            len(data) <= MAX_PART_BYTES
            and not self._unsent
            and not self._is_paused_by_peer
            and self._pipe.has_capacity()
        ):
            self._pipe.send(_DATA, self.number, data)
            return
        self._unsent.append(memoryview(data))
        self._unsent_bytes += len(data)
        self._pipe.await_turn(self)
        if self._unsent_bytes > MAX_PART_BYTES and not self._has_paused_protocol:
            self._has_paused_protocol = True
            self._protocol.pause_writing()

    def send_part(self) -> None:
        """Send up to `MAX_PART_BYTES` of the waiting output, because it is this tunnel's turn."""
        if self._is_paused_by_peer or not self._unsent:
            return
        bytes_left = MAX_PART_BYTES
        while bytes_left and self._unsent:
            part = self._unsent.popleft()
            if len(part) > bytes_left:
                self._unsent.appendleft(part[bytes_left:])
                part = part[:bytes_left]
            bytes_left -= len(part)
            self._unsent_bytes -= len(part)
            self._pipe.send(_DATA, self.number, part)
        if self._unsent:
            self._pipe.await_turn(self)
        elif self._is_closing:
            self.end(None)
        elif self._has_paused_protocol:
            self._has_paused_protocol = False
            self._protocol.resume_writing()

    def set_paused_by_peer(self, is_paused: bool) -> None:
        self._is_paused_by_peer = is_paused
        if self._unsent and not is_paused:
            self._pipe.await_turn(self)

    def get_write_buffer_size(self) -> int:
        return self._unsent_bytes

    # Closing.

    def can_write_eof(self) -> bool:
        return False

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        """End this tunnel when its output is sent."""
        self._is_closing = True
        if not self._unsent:
            self.end(None)

    def abort(self) -> None:
        self.end(None)

    def end(self, error: Exception | None) -> None:
        """End this tunnel at once, and tell the other side."""
        if self.number in self._pipe.tunnels:
            self._pipe.send(_CLOSE, self.number)
            self._forget(error)

    def closed_by_peer(self) -> None:
        self._forget(ConnectionResetError("it has closed the connection"))

    def _forget(self, error: Exception | None) -> None:
        del self._pipe.tunnels[self.number]
        self._is_closing = True
        self._held = []
        self._unsent.clear()
        self._unsent_bytes = 0
        if self._on_opened is None:
            self._pipe.loop.call_soon(self._protocol.connection_lost, error)
        elif isinstance(error, OSError):  # Otherwise the caller itself has cancelled the opening.
            self._pipe.loop.call_soon(self._on_opened, error)
        # The protocol refers to this tunnel. With this cycle, only the garbage collector would free its buffers.
        self._protocol = _ENDED
        self._on_opened = None


_ENDED: Final = asyncio.Protocol()
