"""The second check of a call that was refused by the state of this member, which may lag behind.

For example, the client has just got its token from another member, or has created a keyspace there.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.server.rpc.calls import PendingCall, Tally
from ostraka.server.rpc.member import Member
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Receiver, ServerCall, StreamHandler


class SecondCheck(PendingCall):
    """A refused call, which is checked again after a read index."""

    __slots__ = ("check", "pass_on")

    def __init__(
        self,
        member: Member,
        tally: Tally,
        call: ServerCall,
        check: Callable[[], Refusal | None],
        pass_on: Callable[[], None],
    ) -> None:
        """`check` returns the reason to refuse the call, or None. Then `pass_on` gives the call to its service."""
        super().__init__(member, tally, call)
        self.check = check
        self.pass_on = pass_on

    def begin(self) -> None:
        """Wait for the read index."""
        self.tally.started += 1
        self.member.group.read_index(self.ready)

    def read(self) -> None:
        refusal = self.check()
        if refusal is not None:
            self.refuse(refusal)
        elif self.call.over:
            self.tally.handled[Status.CANCELLED] += 1
        else:
            self.tally.started -= 1  # The service counts the call, too.
            self.pass_on()


class WaitingStream:
    """A stream that waits for its second check. Then the service's own receiver gets all events."""

    def __init__(self, call: ServerCall, handler: StreamHandler) -> None:
        self._call: Final = call
        self._handler: Final = handler
        self._receiver: Receiver | None = None
        call.pause()

    def begin(self) -> None:
        """Pass the stream to its handler."""
        self._receiver = self._handler(self._call)
        if not isinstance(self._receiver, WaitingStream):  # Otherwise the stream waits again.
            self._call.resume()

    def on_message(self, message: bytes) -> None:
        assert self._receiver is not None, "the call is paused until then"
        self._receiver.on_message(message)

    def on_half_close(self) -> None:
        assert self._receiver is not None, "the call is paused until then"
        self._receiver.on_half_close()

    def on_cancel(self) -> None:
        if self._receiver is not None:
            self._receiver.on_cancel()

    def on_drained(self) -> None:
        if self._receiver is not None:
            self._receiver.on_drained()
