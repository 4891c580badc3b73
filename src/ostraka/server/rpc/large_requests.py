"""Limits the size of the large requests that a member handles at a time, for instance puts of large values.

Further large requests wait, and connections that are sending one are not read meanwhile. Otherwise, many clients could
fill the queue of undecided requests, and some would be refused. Small requests never wait here.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from ostraka.model.engine import Settings
from ostraka.transport.http2.frames import DEFAULT_FRAME_SIZE
from ostraka.transport.http2.server import ServerCall

if TYPE_CHECKING:
    from ostraka.server.rpc.member import Member

MAX_LARGE_REQUEST_BYTES = 8 << 20
"""Total size in bytes of the large requests in progress. When it is reached, further ones wait."""
assert Settings().max_uncommitted >= 8 * MAX_LARGE_REQUEST_BYTES, "the leader also gets the other members' requests"


class Reader(Protocol):
    """A connection that can stop reading its input."""

    def continue_reading(self) -> None: ...


class LargeRequests:
    """The large requests of all connections: those in progress, and those that wait, in order of arrival."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self.scale = 1.0  # Factor for the limit. Below 1 on small volumes, which large requests could fill.
        self._size = 0  # Bytes of the requests in progress.
        self._waiting: deque[tuple[ServerCall, bytes]] = deque()
        self._readers: dict[Reader, None] = {}  # Connections that are not read while requests wait.

    def handle(self, call: ServerCall, message: bytes) -> None:
        """Handle this request now, or later if it is large and too many bytes are in progress."""
        if len(message) <= DEFAULT_FRAME_SIZE:  # Some clients end each request with a frame of its own.
            call.handle(message)
        elif self._waiting or self._is_full():
            self._waiting.append((call, message))
        else:
            self._begin(call, message)

    def must_wait(self, reader: Reader) -> bool:
        """True if a connection with an incomplete request must not be read now.

        Its `continue_reading` is called when no requests wait.
        """
        if self._waiting:
            self._readers[reader] = None
        return bool(self._waiting)

    def forget(self, reader: Reader) -> None:
        """Forget a connection that has ended."""
        self._readers.pop(reader, None)

    def _is_full(self) -> bool:
        """True if a further request must wait. Without any leader, none waits, since each is refused."""
        if self._size < MAX_LARGE_REQUEST_BYTES * self.scale:
            return False
        return self._member.has_leader or any(each.has_leader() for each in self._member.served.all())

    def _begin(self, call: ServerCall, message: bytes) -> None:
        self._size += len(message)
        call.open_inbox().on_answered = partial(self._end, len(message))
        call.connection.now = self._member.host.clock.now()  # The request may have waited. Its timeout begins now.
        call.handle(message)

    def _end(self, size: int) -> None:
        self._size -= size
        if self._waiting:
            self._member.host.clock.call_soon(self._continue)

    def _continue(self) -> None:
        while self._waiting and not self._is_full():
            call, message = self._waiting.popleft()
            if not call.over:
                self._begin(call, message)
        if not self._waiting:
            readers, self._readers = self._readers, {}
            for reader in readers:
                reader.continue_reading()
