"""Ostraka's Signed service, for clients that trust no single member.

Such a client sends the same request to several members, and accepts a reply that f + 1 of them give (OSDI '99 §4.1). A
member proposes the request unchanged, with the client's signature, and signs the reply. The session makes sure that the
request is executed once, although several members propose it.

The events of a watch are final, so they are not ordered again. Each member signs the events that it sends.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import msgspec

from ostraka.api import etcd
from ostraka.api.services import SIGNED_EXECUTE, SIGNED_WATCH
from ostraka.database.commands import Command, ReserveKeys, decode_command
from ostraka.database.watches.watch import ChangeBatch, Watcher
from ostraka.errors import PermissionDenied
from ostraka.model.requests import Request
from ostraka.model.signing import Transcript, reply_to_sign
from ostraka.node.group import propose_signed
from ostraka.node.keyspaces.reservations import Reservations
from ostraka.server.rpc.calls import Rpc, malformed
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.router import Methods
from ostraka.server.rpc.steps import CallRefused, Result, Steps, Wait
from ostraka.server.services.watch.service import Watch, WatchStream
from ostraka.translation.refusals import TOO_LARGE, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import ServerCall

SIGNING_COST_BYTES: Final = 64 << 10
"""The bytes that could be sent in the time of making one signature.

They count towards the bytes that a turn may send to watches, so that signatures don't make turns longer."""

_NOTHING_SIGNED: Final[Refusal] = (
    Status.UNIMPLEMENTED,
    "ostraka: members sign nothing with this consensus: clients that trust no single member need --consensus pbft",
)
_ONE_WATCH: Final[Refusal] = (Status.INVALID_ARGUMENT, "ostraka: a signed stream has one watch")
_UNSIGNED: Final[Refusal] = (Status.INVALID_ARGUMENT, "ostraka: the request is not signed; nothing was done")
_decode = msgspec.msgpack.Decoder(Request).decode


class Signed:
    """The Signed service of one member."""

    def __init__(self, member: Member, watches: Watch, reservations: Reservations) -> None:
        self._reservations: Final = reservations
        self.member: Final = member
        self._watches: Final = watches

    def register(self, methods: Methods) -> None:
        methods.unary(SIGNED_EXECUTE, self.execute, parse=_parse_request)
        methods.stream(SIGNED_WATCH, self.watch)

    def watch(self, rpc: Rpc) -> WatchStream:
        """Serve a stream with one watch, whose messages are signed."""
        if not self.member.group.meta.members.keys:
            raise CallRefused(_NOTHING_SIGNED)
        return self._watches.begin(SignedStream(self._watches, rpc.call))

    def execute(self, rpc: Rpc, request: Request) -> Steps[Result]:
        """Propose a signed request, and sign the encoded reply, which the client decodes itself."""
        group = self.member.group
        if not group.meta.members.keys:
            return _NOTHING_SIGNED
        if not request.signature:
            return _UNSIGNED
        if len(request.payload) > self.member.max_request_bytes:
            return TOO_LARGE
        reservations = self._reservations
        if reservations.by_id:
            yield Wait(partial(reservations.when_free, _command_in(request)))
        rpc.writes = True
        try:
            reply = yield Wait(partial(propose_signed, group, request))
        except PermissionDenied as error:
            return Status.PERMISSION_DENIED, f"ostraka: {error}; nothing was done"
        if reservations.by_id and isinstance(command := _command_in(request), ReserveKeys):
            yield Wait(partial(reservations.when_granted, command.id), has_timeout=False)
        signature = group.signer.sign(reply_to_sign(request, reply))
        return bytes(etcd.SignedReply(reply=reply, signature=signature).SerializeToString())


def _command_in(request: Request) -> Command | None:
    try:
        return decode_command(request.payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None


def _parse_request(message: bytes) -> Request:
    try:
        return _decode(etcd.SignedRequest.FromString(message).request)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CallRefused(malformed(error)) from None


class SignedStream(WatchStream):
    """A stream with one watch, whose messages are signed. Each signature covers all messages so far."""

    def __init__(self, service: Watch, call: ServerCall) -> None:
        super().__init__(service, call)
        self._transcript: Final = Transcript()
        self._begun = self._created = False

    def on_message(self, message: bytes) -> None:
        """Handle a request. The signatures cover the first one, too."""
        if not self._begun:
            self._begun = True
            self._transcript.add(message)
        super().on_message(message)

    def wrap(self, message: bytes) -> bytes:
        """Add the signature to a message."""
        signature = self._member.group.signer.sign(self._transcript.add(message))
        return bytes(etcd.SignedReply(reply=message, signature=signature).SerializeToString())

    def deliver(self, watcher: Watcher, batch: ChangeBatch) -> int | None:
        """Send changes to the watch. The returned size includes the cost of the signature."""
        size = super().deliver(watcher, batch)
        return size + SIGNING_COST_BYTES if size else size

    def _create(self, ask: Any) -> None:
        if self._created:
            self.end(_ONE_WATCH)
        else:
            self._created = True
            super()._create(ask)
