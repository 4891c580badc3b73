"""Coordination of clients' requests: by this replica if it owns the key, otherwise by an owner.

An owner that is leaving prefers one that stays. A write that it has not completed at the end of the ring's change
would have an unknown outcome, and no retry could clear that up: see `handover`.

If no owner can be reached, and the bucket has sloppy quorums, another member stands in: see `stand_ins`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from ostraka.buckets.messages import Beat, Forward, Forwarded, Row
from ostraka.buckets.placement import PARTITIONS, Owners, partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import (
    BucketReply,
    BucketRequest,
    Change,
    Failed,
    Get,
    Scan,
    error,
    failed,
    quorum_sizes,
    received,
)
from ostraka.buckets.serving import reading, scanning, writing
from ostraka.buckets.serving.catching_up import when_caught_up
from ostraka.buckets.serving.fetching import when_fetched
from ostraka.buckets.serving.quorum_reads import SLOPPY_TIMEOUT
from ostraka.buckets.serving.rights import spends
from ostraka.buckets.serving.stand_ins import StandIn
from ostraka.buckets.state.client_requests import NO_CLIENT
from ostraka.buckets.state.data import MAX_ROW_BYTES
from ostraka.buckets.state.request_ids import request_key_of
from ostraka.buckets.tasks import MAX_TASKS, BucketTask
from ostraka.buckets.values.types import stored_size
from ostraka.buckets.values.write import RESTORE_FACTOR
from ostraka.errors import (
    MembersChanged,
    NotExecuted,
    OstrakaError,
    OutcomeUnknown,
    Overloaded,
    Refused,
    TooFewReplicas,
)
from ostraka.model.buckets import Bucket
from ostraka.model.events import Message
from ostraka.model.ids import MILLISECOND, SECOND, Count, Instant, NodeId, Token

REQUEST_TIMEOUT: Final = 5 * SECOND
"""The maximum time until a request is answered."""
ATTEMPT_TIMEOUT: Final = 1500 * MILLISECOND
"""The time after which a forwarded request is sent to another owner."""
BEAT_TIMEOUT: Final = 250 * MILLISECOND
"""The same for a change whose owner has never sent a `Beat`. It may still be opening its replica."""

MAX_SILENCE: Final = 50 * MILLISECOND
"""With sloppy quorums, an owner that was silent for longer must first send a `Beat`. If it were cut off and had got the
change, nobody else could execute it."""

Reply = Callable[[BucketReply | OstrakaError], None]


def handle(
    replica: BucketReplica,
    request: BucketRequest,
    wall_clock: int,
    reply: Reply,
    forwarded: Forward | None = None,
    token: Token = NO_CLIENT,
) -> None:
    """Answer a client's request. `forwarded`: its message, if another member has received it."""
    bucket = replica.buckets.get(request.bucket)
    if bucket is None:
        text = f"there is no bucket {request.bucket}: it was deleted, or this member does not know it yet"
        # A member that asks for a deleted bucket lags. Soon it knows if there is a new one with the same name.
        kind = MembersChanged if forwarded else TooFewReplicas if request.bucket in replica.data.deleted else Refused
        reply(kind(f"{text}; nothing was done"))
        return
    if (rejection := _rejection_reason(bucket, request)) is not None:
        reply(Refused(rejection))
        return
    if len(replica.tasks) >= MAX_TASKS:
        reply(Overloaded(f"this member has {MAX_TASKS} requests in progress; nothing was done; try again later"))
        return
    partition = request.partition if isinstance(request, Scan) else partition_of(request.key)
    owners = replica.owners(bucket, partition)
    if bucket.available and _needs_strict_quorum(bucket, request):
        bucket = bucket.with_strict_quorums()
    passes_on = not forwarded and _prefers_another_owner(replica, owners)
    if writing.may_coordinate(replica, bucket, partition, request) and not passes_on:
        if bucket.has_stand_ins and not isinstance(request, Scan):
            for hint in _hints_for(replica, request, forwarded):
                replica.data.absorb_hint(bucket.number, request.key, hint)
        if request.session is None:
            _coordinate(replica, bucket, request, wall_clock, reply, token, None)
        else:
            proceed = partial(_coordinate, replica, bucket, request, wall_clock, reply, token)
            when_caught_up(replica, bucket, partition, request.session, proceed)
    elif forwarded and forwarded.stands_in and replica.may_stand_in(bucket) and not isinstance(request, Scan):
        StandIn(replica, bucket, request, wall_clock, reply).begin()
    elif forwarded:
        reply(MembersChanged("this member does not have the key's data; nothing was done; ask another member"))
    elif not owners.coordinators:
        reply(TooFewReplicas("no member stores buckets; nothing was done; add members to the ring"))
    else:
        if isinstance(request, Change) and not request.request:  # The network may deliver the message twice.
            name = replica.rng.getrandbits(128).to_bytes(16, "big")
            request = msgspec.structs.replace(request, request=name)
        task = _Forwarding(replica, bucket, partition, request, wall_clock, reply, token)
        replica.tasks.begin(task, replica.now)


def _rank(replica: BucketReplica, owners: Owners, node: NodeId) -> tuple[bool, bool, bool, bool]:
    """Unreachable, stopping, degraded and leaving owners are asked last."""
    peers = replica.peers
    is_stopping = peers.incarnations.get(node) == 0
    return not replica.is_reachable(node), is_stopping, node in peers.avoided, node not in owners.now


def _prefers_another_owner(replica: BucketReplica, owners: Owners) -> bool:
    """True if this replica is leaving the owners, and one that stays is healthy."""
    return replica.id not in owners.now and not all(any(_rank(replica, owners, node)) for node in owners.before)


def _hints_for(replica: BucketReplica, request: Get | Change, forwarded: Forward | None) -> list[Row]:
    """The durable hints that a request must see: this member's, and that of the member which has received it."""
    hints = [replica.durable_hints.row(request.bucket, request.key), forwarded.hint if forwarded else None]
    return [hint for hint in hints if hint is not None]


def _needs_strict_quorum(bucket: Bucket, request: BucketRequest) -> bool:
    """True for backups, restores, and changes that need the rights of a bounded counter in a map."""
    if isinstance(request, Change):
        return request.restores or spends(bucket.type, request.operation)
    return isinstance(request, Scan) and request.waits


def _rejection_reason(bucket: Bucket, request: BucketRequest) -> str | None:
    """The reason why a request can never be executed; None: there is none."""
    if isinstance(request, Change):
        write, durable = quorum_sizes(bucket, request)
        if not 1 <= durable <= write <= bucket.replicas:
            return (
                f"W = {write} and durable W = {durable} are not possible: durable W is at least 1, W is at least "
                f"durable W, and bucket {bucket.name} has {bucket.replicas} replicas"
            )
        if stored_size(request.operation) > MAX_ROW_BYTES * (RESTORE_FACTOR if request.restores else 1):
            return (
                f"the change has more than {MAX_ROW_BYTES >> 20} MiB, because each element counts with the names of "
                "its fields: use shorter names, or several keys; nothing was done"
            )
        return None
    if isinstance(request, Scan) and not (0 <= request.partition < PARTITIONS and 1 <= request.limit <= 1000):
        return f"partitions are from 0 to {PARTITIONS - 1}, and limits from 1 to 1000"
    if not 0 <= request.read <= bucket.replicas:
        return f"R = {request.read} is not possible: bucket {bucket.name} has {bucket.replicas} replicas"
    return None


def _coordinate(
    replica: BucketReplica,
    bucket: Bucket,
    request: BucketRequest,
    wall_clock: int,
    reply: Reply,
    token: Token,
    refusal: OstrakaError | None,
) -> None:
    if refusal is not None:
        reply(refusal)
    elif isinstance(request, Scan):
        scanning.begin(replica, bucket, request, reply)
    elif isinstance(request, Get):
        reading.begin(replica, bucket, request, reply)
    else:
        _Changing(replica, bucket, request, wall_clock, reply, token).begin()


class _Changing:
    """Executes a change. If the own row rules it out, as a counter that is too low, it tries the others' rows."""

    def __init__(
        self, replica: BucketReplica, bucket: Bucket, request: Change, wall_clock: int, reply: Reply, token: Token
    ) -> None:
        self._token: Final = token
        self._replica: Final = replica
        self._bucket: Final = bucket
        self._request: Final = request
        self._wall_clock: Final = wall_clock
        self._reply: Final = reply
        self._was_refused = False

    def begin(self) -> None:
        _, durable_write = quorum_sizes(self._bucket, self._request)
        when_fetched(self._replica, self._bucket, self._request, durable_write, self._write, self._was_refused)

    def _write(self, refusal: OstrakaError | None) -> None:
        if refusal is not None:
            self._reply(refusal)
        else:
            writing.begin(self._replica, self._bucket, self._request, self._wall_clock, self._check, token=self._token)

    def _check(self, result: BucketReply | OstrakaError) -> None:
        if isinstance(result, Refused) and not self._was_refused:
            self._was_refused = True
            self.begin()
        else:
            self._reply(result)


def on_forward(replica: BucketReplica, sender: NodeId, message: Forward) -> None:
    """Coordinate a request that another member has received.

    If a message arrives twice, the second one is ignored, also after a restart. Otherwise, a refused request could be
    executed later.
    """
    if message.life == 0 and isinstance(message.request, Change):
        if not replica.is_stopping:
            replica.send_beat(sender, message.number)  # The sender repeats the request with `Beat.life`.
        return
    if message.life not in (0, replica.incarnation) or not replica.peers.is_first(sender, message.number):
        replica.discard(sender, "a forwarded request that arrives again")
        return

    def reply(result: BucketReply | OstrakaError) -> None:
        response = failed(result) if isinstance(result, OstrakaError) else result
        replica.send(sender, Forwarded(message.number, response))
        replica.when_saved(count_as_answered)

    def count_as_answered() -> None:
        replica.open_forwards -= 1

    replica.open_forwards += 1
    handle(replica, message.request, message.wall_clock, reply, message)


def _was_executed(replica: BucketReplica, request: Change) -> bool:
    """True if this member knows the request's write, as a former stand-in does. The owner must then ask it."""
    remembered = replica.requests.find(request_key_of(request.bucket, request.key, request.request))
    return remembered is not None and remembered.dot is not None


class _Forwarding(BucketTask):
    """Sends a request to one owner after another, until one answers.

    A change keeps its id. So the next owner first finds out if an earlier one has executed it.
    """

    def __init__(
        self,
        replica: BucketReplica,
        bucket: Bucket,
        partition: int,
        request: BucketRequest,
        wall_clock: int,
        reply: Reply,
        token: Token,
    ) -> None:
        self._token: Final = token
        self._replica: Final = replica
        self._request = request
        self._wall_clock: Final = wall_clock
        self._reply: Final = reply
        self._began: Final[Instant] = replica.now
        self._age: Final = request.age if isinstance(request, Change) else 0
        self._bucket: Final = bucket
        # A stand-in has too little data for a scan, and can't know which writes a session must see.
        self._needs_owner: Final = request.session is not None or isinstance(request, Scan)
        self._allows_stand_in: Final = bucket.works_without_owners and not self._needs_owner and not request.min_owners
        self._owners: Final = replica.owners(bucket, partition)
        self._candidates = sorted(
            [coordinator for coordinator in self._owners.coordinators if coordinator != replica.id],
            key=partial(_rank, replica, self._owners),
        )
        self._seeks_stand_in = False  # True once the candidates are stand-ins.
        self._sent = 0
        self._asked: NodeId = 0
        self._incarnation: Count = 0  # `Forward.life` in the last message.

    def on_due(self) -> None:
        """Try the next owner, or give up on the owners."""
        replica, request, waited = self._replica, self._request, self._replica.now - self._began
        while self._candidates and not replica.is_reachable(self._candidates[0]):
            del self._candidates[0]
        may_be_executed = self._sent > 0 and isinstance(request, Change)
        is_late = waited >= SLOPPY_TIMEOUT or not self._candidates
        if is_late and self._allows_stand_in and not may_be_executed and not self._seeks_stand_in:
            self._find_stand_in()
        elif waited >= REQUEST_TIMEOUT or not self._candidates:
            self._end(self._failure())
        else:
            self._ask(self._candidates.pop(0))

    def _find_stand_in(self) -> None:
        replica, request = self._replica, self._request
        if replica.may_stand_in(self._bucket) and not isinstance(request, Scan):
            replica.tasks.end(self)
            StandIn(replica, self._bucket, request, self._wall_clock, self._reply, self._token).begin()
            return
        self._seeks_stand_in = True
        self._candidates = [node for node in (*self._owners.fallbacks, *self._owners.now) if node != replica.id]
        replica.tasks.end(self)  # It needs a new number, since owners ignore a request that arrives again.
        replica.tasks.begin(self, replica.now)

    def _ask(self, node: NodeId) -> None:
        replica, waited = self._replica, self._replica.now - self._began
        if replica.client_requests.is_withdrawn(self._token):
            replica.tasks.end(self)
            return
        if isinstance(self._request, Change) and (self._sent or _was_executed(replica, self._request)):
            self._request = writing.repeated(self._request, self._age + waited)
        request = self._request
        is_doubtful = self._bucket.available and replica.peers.silence(node, replica.now) > MAX_SILENCE
        self._asked = node
        self._incarnation = 0 if is_doubtful else replica.peers.incarnations.get(node, 0)
        hint = None if isinstance(request, Scan) else replica.durable_hints.row(request.bucket, request.key)
        message = Forward(self.number, request, self._wall_clock, self._incarnation, hint, self._seeks_stand_in)
        if hint is None:
            replica.send_now(node, message)
        else:
            replica.send(node, message)
        if isinstance(request, Change) and not self._incarnation:  # This is no attempt: see `Forward.life`.
            self._candidates.append(node)
            replica.tasks.wake(self, replica.now + BEAT_TIMEOUT)
            return
        self._sent += 1
        replica.client_requests.note_sent(self._token)
        if isinstance(request, Change) and request.may_be_retry:  # The owner may be cut off before it tells anyone.
            request_key = request_key_of(request.bucket, request.key, request.request)
            if not replica.requests.was_retried(request_key):  # A claim would hide that the id is forgotten.
                replica.requests.claim(request_key, node, 0, replica.now)
                replica.requests.note_ageless(request_key)
        pause = ATTEMPT_TIMEOUT if self._candidates or self._allows_stand_in else REQUEST_TIMEOUT - waited
        if self._bucket.available and isinstance(request, Change):
            pause += 2 * SLOPPY_TIMEOUT  # The coordinator may wait for silent members before and after its write.
        replica.tasks.wake(self, replica.now + max(min(pause, REQUEST_TIMEOUT - waited), ATTEMPT_TIMEOUT))

    def on_response(self, sender: NodeId, message: Message) -> None:
        if isinstance(message, Beat) and sender in self._candidates and not self._incarnation:
            self._candidates.remove(sender)
            self._ask(sender)
        if not isinstance(message, Forwarded):
            return
        if not isinstance(message.reply, Failed):
            self._end(received(message.reply))
            return
        failure = error(message.reply)
        if isinstance(failure, MembersChanged) and self._sent:
            if sender == self._asked:
                self._sent, self._asked = self._sent - 1, 0  # It has not been executed there.
                self._replica.tasks.wake(self, self._replica.now)
        elif isinstance(failure, NotExecuted) and self._sent > 1 and isinstance(self._request, Change):
            self._end(OutcomeUnknown(f"an earlier attempt may have made this change; the last one failed: {failure}"))
        else:
            self._end(failure)

    def _failure(self) -> OstrakaError:
        if self._sent and isinstance(self._request, Change):
            return OutcomeUnknown(
                "no owner of the key has answered, so the change may have been made: repeat it only with the same "
                "request id"
            )
        if self._bucket.available and self._needs_owner:
            return TooFewReplicas(
                "scans and sessions need an owner of the key, and none can be reached; nothing was done: ask another "
                "member, or use single keys without a session"
            )
        return TooFewReplicas(
            "no owner of the key can be reached, or they are handing it over; nothing was done: ask another member"
        )

    def _end(self, result: BucketReply | OstrakaError) -> None:
        self._replica.tasks.end(self)
        self._reply(result)
