"""Ostraka's Signed service, for clients that trust no single member.

Such a client sends the same request to several members, and accepts a reply that f + 1 of them give (OSDI '99 §4.1).
One member proposes the request unchanged, with the client's signature, and each one signs the reply. If several members
propose it, the session makes sure that it is executed once.

The events of a watch are final, so they are not ordered again. Each member signs the events that it sends.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final, cast

import msgspec

from ostraka.api import etcd
from ostraka.api.services import SIGNED_CHECKPOINT, SIGNED_EXECUTE, SIGNED_MEMBERS, SIGNED_WATCH
from ostraka.database.access.signed_commands import CommandBatch
from ostraka.database.commands import (
    BatchDone,
    Command,
    CommitTransaction,
    Deleting,
    Put,
    PutDone,
    ReserveKeys,
    Txn,
    decode_reply,
    encode,
)
from ostraka.database.commits import needs_space
from ostraka.database.error_messages import PERMISSION_DENIED, USER_EMPTY
from ostraka.database.execution.signed import commands_in, decode_signed
from ostraka.database.txn import has_puts, txn_error
from ostraka.database.watches.watch import ChangeBatch, Watcher
from ostraka.model.requests import KEY_BYTES, Request, claim_of
from ostraka.model.signing import Transcript, members_to_sign, reply_to_sign
from ostraka.node.group_parts.open_requests import ReplyCallback
from ostraka.node.sharding.reservations import Reservations
from ostraka.server.auth.access import refusal_of
from ostraka.server.rpc.calls import Rpc, malformed
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, ReadIndex, Result, Steps, StopTimeout, Wait
from ostraka.server.services.checkpoints import send_checkpoint
from ostraka.server.services.cluster.service import known_members
from ostraka.server.services.kv.deletions import when_counted
from ostraka.server.services.signed_replies import RecentReplies
from ostraka.server.services.watch.service import Watch, WatchStream
from ostraka.translation.refusals import NO_SPACE, TOO_LARGE, Refusal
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
_FORGED: Final[Refusal] = (Status.PERMISSION_DENIED, "ostraka: the request's signature does not hold; nothing was done")
_DELETING: Final = encode(Deleting(0, PutDone(0), ()))[:2]  # Replies without these bytes need not be decoded.
_DENIED: Final = encode(PERMISSION_DENIED)
_decode = msgspec.msgpack.Decoder(Request).decode


class Signed:
    """The Signed service of one member."""

    def __init__(self, member: Member, watches: Watch, reservations: Reservations) -> None:
        self._reservations: Final = reservations
        self.member: Final = member
        self._watches: Final = watches
        self._recent: Final = RecentReplies(member.host.clock)
        if member.group.byzantine:
            member.group.observers.append(self._recent.applied)

    def register(self, methods: Methods) -> None:
        methods.unary(SIGNED_EXECUTE, self.execute, parse=_parse_request)
        methods.unary(SIGNED_MEMBERS, self.members, ServedBy.ALL)
        methods.unary(SIGNED_CHECKPOINT, send_checkpoint)
        methods.stream(SIGNED_WATCH, self.watch)

    def watch(self, rpc: Rpc) -> WatchStream:
        """Serve a stream with one watch, whose messages are signed."""
        if not self.member.group.meta.members.keys:
            raise CallRefused(_NOTHING_SIGNED)
        return self._watches.begin(SignedStream(self._watches, rpc.call))

    def members(self, rpc: Rpc, request: etcd.SignedRequest) -> Result:
        """Describe the members, with the certificates of all changes: see `client.bft.trusted_members`."""
        member, group = self.member, self.member.group
        if not group.meta.members.keys:
            return _NOTHING_SIGNED
        voters = [info for info in known_members(member) or [] if not info.learner]
        urls = [next((url for url in voter.client_urls if url.startswith("http")), "") for voter in voters]
        changes = encode(group.certificates.first_states()[1:])
        body = etcd.MemberHistory(cluster_id=member.cluster_id, changes=changes, client_urls=urls).SerializeToString()
        return self._signed(body, members_to_sign(request.request, body))

    def execute(self, rpc: Rpc, message: tuple[Request, bool]) -> Steps[Result]:
        """Sign the encoded reply to a signed request. The client decodes it."""
        group, (request, only_waits) = self.member.group, message
        if not group.meta.members.keys:
            return _NOTHING_SIGNED
        if not request.signature:
            return _UNSIGNED
        if not (yield Wait(partial(group.signer.verify, (claim_of(request),)))):  # It would spoil its whole batch.
            return _FORGED
        if self._is_of_outsider(request):
            yield ReadIndex()  # This member may not know a new user yet.
            if self._is_of_outsider(request):
                return USER_EMPTY
        rpc.writes = True
        command = decode_signed(request.payload)
        reply = yield from self._reply(rpc, request, command, only_waits)
        if _DENIED in reply:
            self._count_denials(rpc, request, command, reply)
        if isinstance(command, ReserveKeys):
            yield Wait(partial(self._reservations.when_granted, command.id), has_timeout=False)
        if _DELETING in reply:
            yield StopTimeout()
            reply = yield from _with_counts(rpc, reply)
        return self._signed(reply, reply_to_sign(request, reply))

    def _count_denials(self, rpc: Rpc, request: Request, command: Command | None, reply: bytes) -> None:
        """The call succeeds, since a denial is signed like any reply. Its user is the owner of the signature."""
        done = decode_reply(reply)
        replies = done.replies if isinstance(done, BatchDone) else (reply,)
        caller = self.member.access.state.caller_with(request.signature[:KEY_BYTES])
        for part, result in zip(commands_in(command), replies, strict=False):
            if result == _DENIED:
                for count in self.member.on_refusal:
                    count(rpc.call, f"Signed/{type(part).__name__}", refusal_of(PERMISSION_DENIED), part, caller)

    def _is_of_outsider(self, request: Request) -> bool:
        """True for a request that would only fill the log. With an empty one, a deleted user learns an outcome."""
        access, key = self.member.access, request.signature[:KEY_BYTES]
        if not access.enabled or not request.payload or access.state.caller_with(key).user:
            return False
        return key not in dict(self.member.group.meta.members.keys).values()

    def _reply(self, rpc: Rpc, request: Request, command: Command | None, only_waits: bool) -> Steps[bytes]:
        if self._recent.get(request) is None:
            batch = commands_in(command)
            self._check(rpc, command.payloads if isinstance(command, CommandBatch) else (request.payload,), batch)
            if self._reservations.by_id and not only_waits:
                together = Txn((), cast(Any, tuple(batch))) if isinstance(command, CommandBatch) else command
                yield Wait(partial(self._reservations.when_free, together))
        waiting: list[ReplyCallback] = []

        def begin(on_reply: ReplyCallback) -> None:
            waiting.append(on_reply)
            self._recent.wait(request, on_reply)
            if not only_waits:
                self.member.group.propose(request, on_reply, rpc)

        try:
            return self._recent.get(request) or (yield Wait(begin))
        finally:
            for on_reply in waiting:
                self._recent.stop_waiting(request, on_reply)

    def _check(self, rpc: Rpc, payloads: tuple[bytes, ...], batch: list[Command | None]) -> None:
        """Apply the limits that depend on this member's flags, as for other clients. Raises CallRefused."""
        member = self.member
        if any(len(payload) > member.max_request_bytes for payload in payloads):
            raise CallRefused(TOO_LARGE, f"at most {member.max_request_bytes} bytes are allowed")
        for command in batch:
            if type(command) is Txn and (refused := txn_error(command, member.max_txn_ops)) is not None:
                raise CallRefused(refused.failure, refused.detail)
        space = member.space
        if space.may_lack_space() and any(map(_adds_data, batch)) and space.lacks_space(rpc.call, rpc.size):
            raise CallRefused(NO_SPACE)

    def _signed(self, reply: bytes, statement: bytes) -> bytes:
        group = self.member.group
        states = group.certificates.first_states()
        configured = states[-1].meta.index if len(states) > 1 else 0
        signed = etcd.SignedReply(reply=reply, signature=group.signer.sign(statement), configured=configured)
        return bytes(signed.SerializeToString())


def _adds_data(command: Command | None) -> bool:
    if isinstance(command, CommitTransaction):
        return needs_space(command)
    return has_puts(command) if isinstance(command, Txn) else isinstance(command, Put)


def _with_counts(rpc: Rpc, reply: bytes) -> Steps[bytes]:
    """The reply once the keys of its large deletions are counted."""
    done = decode_reply(reply)
    if isinstance(done, BatchDone):
        replies: list[bytes] = []
        for part in done.replies:
            counted = yield from _with_counts(rpc, part)
            replies.append(counted)
        return encode(BatchDone(tuple(replies)))
    return encode((yield from when_counted(rpc, done))) if isinstance(done, Deleting) else reply


def _parse_request(message: bytes) -> tuple[Request, bool]:
    request = etcd.SignedRequest.FromString(message)
    try:
        return _decode(request.request), request.only_waits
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

    def _create(self, request: etcd.WatchCreateRequest) -> None:
        if self._created:
            self.end(_ONE_WATCH)
        else:
            self._created = True
            super()._create(request)
