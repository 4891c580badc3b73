"""Methods that are not implemented. Their calls are refused by name."""

from __future__ import annotations

from typing import Final

from ostraka.server.rpc.member import Member
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import ServerCall


class UnimplementedMethod:
    """Refuses the calls of a method that is not implemented, without waiting for their requests."""

    def __init__(self, member: Member, path: str, reason: str = "") -> None:
        """`reason`: the text of the error; empty: it only says that the method is not implemented."""
        self._tally: Final = member.tally(path)
        self._text: Final = reason or f"ostraka: {path} is not implemented; nothing was done"

    def refuse_unary(self, call: ServerCall, message: bytes) -> None:
        """Refuse a unary call."""
        self.refuse(call)

    def refuse(self, call: ServerCall) -> UnimplementedMethod:
        """Refuse a stream. Returns its receiver."""
        self._tally.started += 1
        self._tally.handled[Status.UNIMPLEMENTED] += 1
        call.fail(Status.UNIMPLEMENTED, self._text)
        return self

    def on_message(self, message: bytes) -> None:
        """Do nothing: the call was refused already."""

    def on_half_close(self) -> None:
        """Do nothing: the call was refused already."""

    def on_cancel(self) -> None:
        """Do nothing: the call was refused already."""

    def on_drained(self) -> None:
        """Do nothing: the call was refused already."""
