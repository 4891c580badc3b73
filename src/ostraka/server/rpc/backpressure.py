"""Backpressure: limits on the replies that clients leave unread, for each client and for all together.

The server waits for a client that reads slowly. When memory gets scarce, it disconnects clients that read almost
nothing, the one with the most unread bytes first.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, Generic, TypeVar

from ostraka.transport.http2.connection import Connection
from ostraka.transport.http2.server import ServerCall

SMALL_REPLY_BYTES: Final = 4 << 10  # Smaller replies are counted as unread only if they have to wait.
LARGE_REPLY_BYTES: Final = 64 << 10  # Larger replies wait until the client has read earlier ones.
CLIENT_BYTES_PER_TURN: Final = 1 << 20  # Bytes of long replies to one client in one turn, roughly.
MAX_UNREAD_PER_CONNECTION: Final = 64 << 20  # Bytes of large replies that one connection may leave unread.
MAX_UNREAD_TOTAL = 256 << 20  # Bytes of replies that all connections together may leave unread.
DISCONNECT_THRESHOLD_BYTES = 24 << 20  # With more unread replies, clients that read nothing are disconnected.
MAX_PAUSED_COUNTS = 300  # Calls of `update` (0.1 s apart) during which a client may read nothing.
MAX_STALLED_COUNTS = 10  # The same while memory is short.
MAX_READ_COUNTS: Final = 600  # Calls of `update` (one minute) in which a client must read all its replies.

Client = TypeVar("Client")


class UnreadReplies(Generic[Client]):
    """Counts the bytes of unread replies. `update` counts them exactly, and new replies are added in between."""

    __slots__ = ("_clients", "_total_at_update", "_waiting", "measure", "total")

    def __init__(self) -> None:
        self.total = self._total_at_update = 0  # `total`: unread bytes now, estimated.
        self.measure: Callable[[], Mapping[Client, int]] = dict  # Counts the unread bytes of each client.
        # For each client: the bytes that it has read, and the calls of `update` by which its reading is behind.
        self._clients: dict[Client, tuple[int, int]] = {}
        self._waiting: dict[ServerCall, Callable[[], None]] = {}  # Streams that wait for capacity.

    def update(self, held: Mapping[Client, int], read: Mapping[Client, int], reads_wait: bool = False) -> list[Client]:
        """Update the counts. `held`: the unread bytes of each client. `read`: the bytes that it has read, if known.

        `reads_wait`: reads wait for the memory of earlier ones. Returns the clients to disconnect.
        """
        last, self._clients = self._clients, {}
        for client, size in held.items():
            now = read.get(client, -size)
            before, behind = last.get(client, (now, -1))
            progress = max(now - before, 0)  # A new reply lowers `now`, which is no fault of the client.
            if size > SMALL_REPLY_BYTES:  # A busy connection always has a few bytes on their way.
                self._clients[client] = now, behind + 1 - progress * MAX_READ_COUNTS // size
        self._sum_up(held)
        gone = []
        for client in sorted(self._clients, key=held.__getitem__, reverse=True):
            patience = MAX_STALLED_COUNTS if reads_wait or self.total > MAX_UNREAD_TOTAL // 2 else MAX_PAUSED_COUNTS
            if self.total > DISCONNECT_THRESHOLD_BYTES and self._clients[client][1] >= patience:
                self.total -= min(held[client], MAX_UNREAD_PER_CONNECTION)
                gone.append(client)
        return gone

    def _sum_up(self, held: Mapping[Client, int]) -> None:
        self.total = self._total_at_update = sum([min(size, MAX_UNREAD_PER_CONNECTION) for size in held.values()])

    def has_capacity(self, call: ServerCall, size: int, had_slot: bool = False) -> bool:
        """True if a reply of this size may be sent now. Above `MAX_UNREAD_TOTAL`, large replies are refused.

        `had_slot`: it began when its client had read all earlier replies, so the connection's limit does not apply.
        """
        if self.total + size > MAX_UNREAD_TOTAL and self.total - self._total_at_update > MAX_UNREAD_TOTAL // 4:
            self._sum_up(self.measure())  # Clients may have read much since the last exact count.
        scarce = self.total > 0 and self.total + size > MAX_UNREAD_TOTAL
        unread = unread_bytes(call.connection) if scarce or size > LARGE_REPLY_BYTES else 0
        if scarce and (unread or size > LARGE_REPLY_BYTES):
            return False
        return had_slot or not unread or unread + size <= MAX_UNREAD_PER_CONNECTION

    def admit_message(self, call: ServerCall, size: int, retry: Callable[[], None]) -> bool:
        """True if a stream may send a message of this size now. Otherwise `retry_streams` calls `retry`.

        One change may be sent to thousands of streams, so a limit for each stream is not enough.
        """
        if size <= SMALL_REPLY_BYTES or self.has_capacity(call, size):
            return True
        self._waiting[call] = retry
        return False

    def retry_streams(self) -> None:
        """Let the streams that found no capacity try again. Call this regularly."""
        waiting, self._waiting = self._waiting, {}
        for call, retry in waiting.items():
            if not call.over:
                call.attempt(retry)


def unread_bytes(connection: Connection[ServerCall]) -> int:
    """Bytes of replies that wait until the client of this connection reads."""
    return sum(map(len, connection.out)) + sum([stream.unsent for stream in connection.streams.values()])


def note_long_reply(call: ServerCall) -> None:
    """Record that the client has not read this long reply yet. It gets no other long reply until it has.

    A program may make other calls before it reads on in a stream. So a stream does not count.
    """
    if call.unsent and not is_stream(call):
        call.connection.last_large_reply = call


def has_unread_reply(connection: Connection[ServerCall]) -> bool:
    """True if the client must read earlier replies before it gets another long one."""
    before = connection.last_large_reply
    return (before is not None and before.unsent > 0) or sum(map(len, connection.out)) > CLIENT_BYTES_PER_TURN


def must_read_first(call: ServerCall) -> bool:
    """True if a read must wait for its client. Unread streams delay only other streams."""
    if is_stream(call) and unread_bytes(call.connection) > MAX_UNREAD_PER_CONNECTION // 2:
        return True
    return has_unread_reply(call.connection)


def is_stream(call: ServerCall) -> bool:
    return call.head.path.endswith("/RangeStream")
