"""A member's responses to the calls of clients and of other workers: see `remote`."""

from __future__ import annotations

from functools import partial
from hmac import compare_digest
from typing import Final

import msgspec

from ostraka.api import etcd
from ostraka.database.access.users import NOBODY, Caller
from ostraka.database.call_journal import EXACT
from ostraka.database.commands import CallObjects, Failure, Range, RegisterSession, SessionBegun, decode_reply, encode
from ostraka.database.features import Feature
from ostraka.embed.calling.calls import CallQueue
from ostraka.embed.calling.relay import results_of
from ostraka.embed.classes.definition import Parameters
from ostraka.embed.replica.envelopes import Envelope, RawCall
from ostraka.embed.replica.results import Results
from ostraka.errors import ConfigurationError, NewerFormat, TimedOut
from ostraka.model import refusal_texts
from ostraka.model.consistency import Consistency, ReadLevel
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.model.requests import Request
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.steps import CallRefused, Propose, Result, Steps, Wait
from ostraka.translation.refusals import TIMED_OUT, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.values.shapes import Shape

PERMISSION_PREFIX: Final = "objects/"  # Permissions for this and an object's name, as a key, apply to the object.
MAX_WAIT: Final[Duration] = 2 * SECOND  # For results from other members. Then the client repeats its call.


class ObjectService:
    """Checks each call, and passes it to the log or to the objects."""

    def __init__(self, member: Member, queue: CallQueue, secret: bytes) -> None:
        self._member: Final = member
        self._queue: Final = queue
        self._secret: Final = secret

    def call(self, rpc: Rpc, request: etcd.ObjectCallRequest) -> Steps[Result]:
        member, access = self._member, self._member.access
        is_worker = bool(self._secret) and compare_digest(request.secret, self._secret)
        if not is_worker and access.enabled:
            _require(access.identity_refusal(rpc.call))
        if not self._queue.deploys.is_on:
            raise _not_executed(Feature.OBJECT_DEPLOYS.too_early().message.removeprefix("ostraka: "))
        rpc.check_size()
        reply = etcd.ObjectCallResponse(cluster_id=member.cluster_id)
        if request.call:
            envelope, name, level = self._parse(request)
            key = b"" if is_worker else (PERMISSION_PREFIX + name).encode()
            rpc.request = Range(key)  # A denial names this key.
            results = (
                yield from self._write(rpc, envelope, key) if request.client else self._read(rpc, envelope, key, level)
            )
            if self._queue.refusal is not None:  # The member has saved its last state, perhaps without this call.
                raise CallRefused(TIMED_OUT, str(self._queue.refusal))
            reply.results = b"" if results is None else encode(results)
        elif request.checks_rollout and is_worker:
            reply.load_failure = self._load_failure()
        elif not self._queue.deploys.is_ready():
            raise _not_executed(self._queue.deploys.blocker() or "this member is starting")
        else:
            begun: SessionBegun | Failure = yield Propose(RegisterSession(member.host.rng.getrandbits(62)))
            if isinstance(begun, Failure):
                return begun
            reply.client = begun.client
        reply.index = member.group.applied
        return reply.SerializeToString()

    def _load_failure(self) -> str:
        deploys = self._queue.deploys
        try:
            is_ready = deploys.may_continue_rollout()
        except (ConfigurationError, NewerFormat) as error:
            return str(error).encode(errors="backslashreplace").decode()
        if not is_ready:
            raise _not_executed(deploys.blocker() or "this member is starting")
        return ""

    def _parse(self, request: etcd.ObjectCallRequest) -> tuple[Envelope, str, ReadLevel]:
        """The call, the name of its object, and its level. Every member must be able to open the envelope."""
        has_types = Feature.TYPED_CALLS.works_with(self._member.group.byzantine)
        is_plain = self._queue.application.executor.has_plain_calls or not has_types
        encoded = request.call
        try:
            call = msgspec.msgpack.decode(encoded, type=RawCall)
            for part in (encoded, call.corrections or encode(None)):
                Shape(msgspec.msgpack.decode(part))  # It limits the depth, so that no member's stack does.
            parameters = msgspec.msgpack.decode(request.parameters, type=Parameters)
            level = msgspec.msgpack.decode(request.level, type=ReadLevel) if request.level else None
        except (ValueError, TypeError, RecursionError) as error:
            raise CallRefused((Status.INVALID_ARGUMENT, "ostraka: the call can't be decoded"), str(error)) from None
        if (request.plain_call and is_plain) or (call.corrections and request.client and not has_types):
            # As in `CallQueue._fitted`.
            raise CallRefused((Status.INVALID_ARGUMENT, f"ostraka: {refusal_texts.CHANGED_ARGUMENT}"))
        calls = EXACT + encode([msgspec.Raw(encoded)])
        envelope = Envelope(calls, {call.key: parameters}, "", True, request.client, request.number, request.acked)
        return envelope, call.key.rpartition(".")[0], level or ReadLevel(Consistency.LINEARIZABLE)

    def _read(self, rpc: Rpc, envelope: Envelope, key: bytes, level: ReadLevel) -> Steps[Results | None]:
        deploys = self._queue.deploys
        yield Wait(partial(self._queue.leveled_reads.wait, level))
        if key:
            _require(self._member.access.read_refusal(rpc.call, key))
        if level.consistency is Consistency.LINEARIZABLE and not deploys.is_announced():
            raise _not_executed("this member is starting")
        try:
            return (yield from self._queue.relay.results(self._deadline(), reads=envelope))
        except TimedOut as error:
            raise _not_executed(str(error)) from None

    def _write(self, rpc: Rpc, envelope: Envelope, key: bytes) -> Steps[Results | None]:
        member, queue = self._member, self._queue
        if not queue.relay.may_propose():
            raise _not_executed(queue.deploys.blocker() or "this member is starting")
        objects = queue.application
        if objects.storing.refusal:
            raise CallRefused((Status.FAILED_PRECONDITION, f"ostraka: {objects.storing.refusal}"))
        caller = member.access.identify(rpc.call) if key and member.access.enabled else NOBODY
        if not isinstance(caller, Caller):
            raise CallRefused(caller)
        # A call that doesn't fit is proposed, too: the earlier code may have executed its first attempt.
        is_permitted = not key or member.access.read_refusal(rpc.call, key) is None
        if is_permitted and objects.executor.can_decode(envelope):
            envelope.code = queue.deploys.own_code()
        command = CallObjects(envelope.packed())
        if key:
            command = CallObjects(command.payload, caller.user, caller.revision, key)
        request = Request(encode(command), envelope.client, envelope.number, envelope.acked)
        rpc.writes = True
        done = decode_reply((yield Wait(partial(member.group.propose, request, requester=rpc))))
        if isinstance(done, Failure):
            raise CallRefused(done)
        try:
            results = yield from queue.relay.results(self._deadline(), envelope.client, envelope.number)
        except TimedOut as error:
            raise CallRefused(TIMED_OUT, str(error)) from None
        return results_of(envelope, results)

    def _deadline(self) -> Instant:
        return self._member.host.clock.now() + MAX_WAIT


def _require(refusal: Refusal | Failure | None) -> None:
    if refusal is not None:
        raise CallRefused(refusal)


def _not_executed(reason: str) -> CallRefused:
    """A refusal after which the client tries again."""
    return CallRefused((Status.UNAVAILABLE, refusal_texts.NOT_EXECUTED + reason))
