"""Coordination of clients' requests: by this replica if it owns the key, otherwise by an owner.

Only owners coordinate. So the coordinator's disk is always the first one that has a write.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from ostraka.buckets.messages import Beat, Forward, Forwarded
from ostraka.buckets.placement import PARTITIONS, partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import BucketReply, BucketRequest, Change, Failed, Get, Scan, error, failed, received
from ostraka.buckets.serving import reading, scanning, writing
from ostraka.buckets.serving.catching_up import when_caught_up
from ostraka.buckets.serving.fetching import when_fetched
from ostraka.buckets.state.data import MAX_ROW_BYTES
from ostraka.buckets.tasks import MAX_TASKS, Task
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
from ostraka.model.ids import MILLISECOND, SECOND, Count, Instant, NodeId

REQUEST_TIMEOUT: Final = 5 * SECOND
"""The maximum time until a request is answered."""
ATTEMPT_TIMEOUT: Final = 1500 * MILLISECOND
"""The time after which a forwarded request is sent to another owner."""
BEAT_TIMEOUT: Final = 250 * MILLISECOND
"""The same for a change whose owner has never sent a `Beat`. It may still be opening its replica."""

Reply = Callable[[BucketReply | OstrakaError], None]


def handle(replica: BucketReplica, request: BucketRequest, wall_clock: int, reply: Reply, forwarded: bool) -> None:
    """Answer a client's request. `forwarded`: another member has received it."""
    bucket = replica.buckets.get(request.bucket)
    if bucket is None:
        text = f"there is no bucket {request.bucket}: it was deleted, or this member does not know it yet"
        # A member that asks for a deleted bucket lags. Soon it knows if there is a new one with the same name.
        kind = MembersChanged if forwarded else TooFewReplicas if request.bucket in replica.data.deleted else Refused
        reply(kind(f"{text}; nothing was done"))
        return
    if (objection := _objection(bucket, request)) is not None:
        reply(Refused(objection))
        return
    if len(replica.tasks) >= MAX_TASKS:
        reply(Overloaded(f"this member has {MAX_TASKS} requests in progress; nothing was done; try again later"))
        return
    partition = request.partition if isinstance(request, Scan) else partition_of(request.key)
    owners = replica.owners(bucket, partition)
    if writing.may_coordinate(replica, bucket, partition, request):
        _coordinate(replica, bucket, partition, request, wall_clock, reply)
    elif forwarded:
        reply(MembersChanged("this member does not have the key's data; nothing was done; ask another member"))
    elif not owners.coordinators:
        reply(TooFewReplicas("no member stores buckets; nothing was done; add members to the ring"))
    else:
        if isinstance(request, Change) and not request.request:  # The network may deliver the message twice.
            name = replica.dice.getrandbits(128).to_bytes(16, "big")
            request = msgspec.structs.replace(request, request=name)
        task = _Forwarding(replica, bucket, partition, request, wall_clock, reply)
        replica.tasks.begin(task, replica.now)


def _objection(bucket: Bucket, request: BucketRequest) -> str | None:
    """The reason why a request can never be executed; None: there is none."""
    if isinstance(request, Change):
        write, durable = writing.quorum_sizes(bucket, request)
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
    replica: BucketReplica, bucket: Bucket, partition: int, request: BucketRequest, wall_clock: int, reply: Reply
) -> None:
    def proceed(refusal: OstrakaError | None) -> None:
        if refusal is not None:
            reply(refusal)
        elif isinstance(request, Scan):
            scanning.begin(replica, bucket, request, reply)
        elif isinstance(request, Get):
            reading.begin(replica, bucket, request, reply)
        else:
            _change(replica, bucket, request, wall_clock, reply)

    when_caught_up(replica, bucket, partition, request.session, proceed)


def _change(
    replica: BucketReplica, bucket: Bucket, request: Change, wall_clock: int, reply: Reply, was_refused: bool = False
) -> None:
    """Execute a change. If the own row rules it out, as a counter that is too low, try again with the others' rows."""

    def write(refusal: OstrakaError | None) -> None:
        if refusal is not None:
            reply(refusal)
        else:
            writing.begin(replica, bucket, request, wall_clock, reply if was_refused else check)

    def check(result: BucketReply | OstrakaError) -> None:
        if isinstance(result, Refused):
            _change(replica, bucket, request, wall_clock, reply, was_refused=True)
        else:
            reply(result)

    _, durable_write = writing.quorum_sizes(bucket, request)
    when_fetched(replica, bucket, request, durable_write, write, was_refused)


def on_forward(replica: BucketReplica, sender: NodeId, message: Forward) -> None:
    """Coordinate a request that another member has received.

    If a message arrives twice, the second one is ignored, also after a restart. Otherwise, a refused request could be
    executed later.
    """
    if message.life == 0 and isinstance(message.request, Change):
        replica.send_beat(sender, message.number)  # The sender repeats the request with `Beat.life`.
        return
    if message.life not in (0, replica.life) or not replica.peers.is_first(sender, message.number):
        replica.discard(sender, "a forwarded request that arrives again")
        return

    def reply(result: BucketReply | OstrakaError) -> None:
        answer = failed(result) if isinstance(result, OstrakaError) else result
        replica.send(sender, Forwarded(message.number, answer))

    handle(replica, message.request, message.wall_clock, reply, forwarded=True)


class _Forwarding(Task):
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
    ) -> None:
        self._replica: Final = replica
        self._request = request
        self._wall_clock: Final = wall_clock
        self._reply: Final = reply
        self._began: Final[Instant] = replica.now
        self._age: Final = request.age if isinstance(request, Change) else 0
        owners = replica.owners(bucket, partition).coordinators
        candidates = [each for each in owners if each != replica.id]
        avoided = replica.peers.avoided
        self._candidates = sorted(candidates, key=lambda each: (not replica.is_reachable(each), each in avoided))
        self._sent = 0
        self._asked: NodeId = 0
        self._life: Count = 0  # `Forward.life` in the last message.

    def on_due(self) -> None:
        """Try the next owner."""
        replica, waited = self._replica, self._replica.now - self._began
        if waited >= REQUEST_TIMEOUT or not self._candidates:
            self._end(self._failure())
            return
        self._asked = self._candidates.pop(0)
        if not replica.is_reachable(self._asked):
            self.on_due()
            return
        if isinstance(self._request, Change) and self._sent:
            self._request = writing.repeated(self._request, self._age + waited)
        self._life = replica.peers.lives.get(self._asked, 0)
        replica.send_now(self._asked, Forward(self.number, self._request, self._wall_clock, self._life))
        if isinstance(self._request, Change) and not self._life:  # This is no attempt: see `Forward.life`.
            self._candidates.append(self._asked)
            replica.tasks.wake(self, replica.now + BEAT_TIMEOUT)
            return
        self._sent += 1
        pause = ATTEMPT_TIMEOUT if self._candidates else REQUEST_TIMEOUT - waited
        replica.tasks.wake(self, replica.now + max(pause, ATTEMPT_TIMEOUT))

    def on_answer(self, sender: NodeId, message: Message) -> None:
        if isinstance(message, Beat) and sender == self._asked and not self._life:
            self._candidates.sort(key=lambda each: each != sender)
            self.on_due()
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
        return TooFewReplicas(
            "no owner of the key can be reached, or they are handing it over; nothing was done: ask another member"
        )

    def _end(self, result: BucketReply | OstrakaError) -> None:
        self._replica.tasks.end(self)
        self._reply(result)
