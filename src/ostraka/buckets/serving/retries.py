"""Retries: a change that is repeated under the same request id is counted once.

Each owner remembers the ids of the requests whose writes it has. A coordinator that gets a retry and does not know its
id asks all other owners. Those that do not know it either refuse all earlier attempts from then on. So an attempt that
is still on its way can't be executed later.

If an owner does not answer, the retry is not executed, whatever its operation. Even an assignment can't be made twice:
the other copy could arrive late, and undo later writes.

Some clients don't say which attempt is a retry. Their first attempts must work while an owner is away, so they can't
wait for all. Instead each attempt *claims* the id at a majority. Majorities overlap, so a retry learns of all earlier
claimants, and must hear from these. If a write needs no majority, its claim waits only briefly for one.

Without an age, a retry looks exactly like a first attempt to a member that has forgotten its id, or was cut off from
its claim. To refuse the retry, the member would have to refuse first attempts, too.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.buckets.causality import Dot
from ostraka.buckets.messages import NewerRing, RetryCheckRequest, RetryCheckResponse, Row
from ostraka.buckets.placement import partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import Change, quorum_sizes
from ostraka.buckets.state.request_ids import request_key_of
from ostraka.buckets.tasks import BucketTask
from ostraka.errors import OstrakaError, OutcomeUnknown, TooFewReplicas
from ostraka.model.buckets import Bucket
from ostraka.model.events import Message
from ostraka.model.ids import MILLISECOND, Duration, Instant, NodeId

RESPONSE_TIMEOUT: Final = 1000 * MILLISECOND
CLAIM_TIMEOUT: Final = 4000 * MILLISECOND  # As for a write: owners that are fast enough for one must get its claim.
CLAIM_GRACE: Final = 100 * MILLISECOND
"""The maximum wait of a claim for members that its write does not need."""
_RESEND_INTERVAL: Final = 250 * MILLISECOND

Then = Callable[[OstrakaError | Dot | None], None]
"""Is called with the write of an earlier attempt; None: the request is new; or the reason why that is unknown."""


def when_new(replica: BucketReplica, bucket: Bucket, request: Change, then: Then) -> None:
    """Find out if an earlier attempt has executed this request."""
    if not request.request:
        then(None)
        return
    request_key = request_key_of(bucket.number, request.key, request.request)
    remembered = replica.requests.find(request_key)
    is_forgotten = remembered is None and replica.requests.was_retried(request_key)
    if remembered is not None and remembered.dot is not None:
        then(remembered.dot)
    elif request.age:
        replica.requests.note_retry(request_key)
        replica.tasks.begin(_Inquiry(replica, bucket, request, then), replica.now)
    elif is_forgotten or (remembered is not None and not request.may_be_retry):
        then(OutcomeUnknown("a later attempt has replaced this one: use the reply to that attempt"))
    elif request.may_be_retry:
        replica.requests.note_ageless(request_key)
        replica.tasks.begin(_Claim(replica, bucket, request, then), replica.now)
    else:
        then(None)


def _may_have_forgotten(replica: BucketReplica, request_key: bytes, age: Duration) -> bool:
    """True if the replica may have forgotten an earlier attempt. `age`: the time since the first one; 0: unknown."""
    return replica.requests.has_lapsed(request_key) or (
        age > 0 and replica.requests.may_have_forgotten(replica.now - age)
    )


class _Inquiry(BucketTask):
    """Asks all other owners if they know a request."""

    def __init__(self, replica: BucketReplica, bucket: Bucket, request: Change, then: Then) -> None:
        self._replica: Final = replica
        self._bucket: Final = bucket
        self._request: Final = request
        self._then: Final = then
        self._began: Final[Instant] = replica.now
        self._attempt: Final = replica.rng.getrandbits(62) + 1
        self._unaware: Final[set[NodeId]] = {replica.id}
        self._request_key: Final = request_key_of(bucket.number, request.key, request.request)
        self._may_be_forgotten = _may_have_forgotten(replica, self._request_key, request.age)
        self._purges: Final = replica.knowledge(bucket.number, partition_of(request.key)).purges
        self._claimants: Final = set(replica.requests.claim(self._request_key, replica.id, self._attempt, replica.now))

    def on_due(self) -> None:
        """Ask those that have not answered."""
        replica = self._replica
        if replica.now - self._began >= self._timeout():
            self._stop_waiting()
            return
        request, number = self._request, self._bucket.number
        age = request.age + replica.now - self._began if request.age else 0
        message = RetryCheckRequest(
            self.number, replica.epoch, number, request.key, request.request, self._attempt, age
        )
        for owner in self._owners():
            if owner not in self._unaware:
                replica.send(owner, message)
        replica.tasks.wake(self, replica.now + _RESEND_INTERVAL)
        self._check()

    def _timeout(self) -> Duration:
        return RESPONSE_TIMEOUT

    def _stop_waiting(self) -> None:
        self._conclude(is_certain=False)

    def _owners(self) -> tuple[NodeId, ...]:
        """The members that may have executed an earlier attempt."""
        if self._replica.buckets.get(self._bucket.number, self._bucket).has_stand_ins:
            return tuple(self._replica.ring_members())
        return self._replica.owners(self._bucket, partition_of(self._request.key)).everyone

    def on_response(self, sender: NodeId, message: Message) -> None:
        if isinstance(message, NewerRing):
            self._replica.tasks.wake(self, self._replica.now)
        if not isinstance(message, RetryCheckResponse):
            return
        if message.dot is not None:
            if message.row is None or self._adopt(message.row):
                self._replica.requests.remember(self._request_key, message.dot, self._replica.now)
                self._end(message.dot)
            return
        self._unaware.add(sender)
        self._claimants.update(message.claimants)
        self._may_be_forgotten |= message.forgotten
        self._check()

    def _adopt(self, row: Row) -> bool:
        """Merge the row with the earlier attempt's write. Returns whether it was accepted."""
        replica, bucket, key = self._replica, self._bucket, self._request.key
        if replica.id not in replica.owners(bucket, partition_of(key)).everyone and replica.may_stand_in(bucket):
            replica.durable_hints.keep(bucket.number, key, row)
            return True
        return replica.data.absorb(bucket.number, key, row, self._purges)

    def _check(self) -> None:
        if self._unaware.issuperset(self._owners()):
            self._conclude(is_certain=not self._may_be_forgotten)

    def _conclude(self, is_certain: bool) -> None:
        """Execute the request if no earlier attempt has, and no other attempt can."""
        remembered = self._replica.requests.find(self._request_key)
        if remembered is not None and remembered.dot is not None:
            self._end(remembered.dot)
        elif remembered is not None and remembered.attempt != self._attempt:
            text = "another attempt of this request is in progress: repeat it later with the same request id"
            self._end(OutcomeUnknown(text))
        elif is_certain:
            self._end(None)
        else:
            self._end(
                OutcomeUnknown(
                    "an earlier attempt may have made this change, and an owner that could know it can't be reached, "
                    "or may have forgotten it: read the value, or repeat the change later with the same request id"
                )
            )

    def _end(self, result: OstrakaError | Dot | None) -> None:
        if self._replica.tasks.is_open(self):
            self._replica.tasks.end(self)
            self._then(result)


class _Claim(_Inquiry):
    """The inquiry for an attempt that may or may not be the first one."""

    def on_due(self) -> None:
        super().on_due()
        if self._replica.now == self._began and not self._needs_majority():
            self._replica.tasks.wake(self, self._began + CLAIM_GRACE)

    def _timeout(self) -> Duration:
        is_optional = self._claimants <= self._unaware and not self._needs_majority()
        return CLAIM_GRACE if is_optional else CLAIM_TIMEOUT

    def _owners(self) -> tuple[NodeId, ...]:
        """Stand-ins are asked only on a side that lacks a majority of the owners."""
        nodes = self._replica.owners(self._bucket, partition_of(self._request.key)).everyone
        if not self._are_majority({node for node in nodes if self._replica.is_reachable(node)}):
            nodes = super()._owners()
        return tuple(sorted(self._claimants.union(nodes)))

    def _check(self) -> None:
        awaited = [
            owner for owner in self._owners() if owner not in self._unaware and self._replica.is_reachable(owner)
        ]
        is_decided = self._claimants <= self._unaware and self._are_majority(self._unaware)
        if is_decided or not awaited:
            self._stop_waiting()

    def _stop_waiting(self) -> None:
        is_certain = self._claimants <= self._unaware and not self._may_be_forgotten
        if is_certain and self._needs_majority() and not self._are_majority(self._unaware):
            text = f"durable W = {self._durable_write()} can't be reached: too few of the key's owners answer"
            self._end(TooFewReplicas(f"{text}; nothing was written"))
        else:
            self._conclude(is_certain)

    def _durable_write(self) -> int:
        return quorum_sizes(self._bucket, self._request)[1]

    def _needs_majority(self) -> bool:
        owners = self._request.min_owners if self._bucket.has_stand_ins else self._durable_write()
        earlier = self._bucket.earlier
        return 2 * owners > max(self._bucket.replicas, 0 if earlier is None else earlier.replicas)

    def _are_majority(self, nodes: set[NodeId]) -> bool:
        owners = self._replica.owners(self._bucket, partition_of(self._request.key))
        is_majority_now = 2 * len(nodes.intersection(owners.now)) > len(owners.now)
        return is_majority_now and 2 * len(nodes.intersection(owners.coordinators)) > len(owners.coordinators)


def on_retry_check_request(replica: BucketReplica, sender: NodeId, message: RetryCheckRequest) -> None:
    """Tell another owner if this one knows a request. If not, refuse all earlier attempts."""
    request_key = request_key_of(message.bucket, message.key, message.request)
    remembered = replica.requests.find(request_key)
    if not message.age:
        replica.requests.note_ageless(request_key)
    if remembered is not None and remembered.dot is not None:
        bucket = replica.buckets.get(message.bucket)
        row = None if bucket is None else replica.row_with_hint(bucket, message.key)
        replica.send(sender, RetryCheckResponse(message.number, remembered.dot, row, forgotten=False))
        return
    forgotten = _may_have_forgotten(replica, request_key, message.age)
    if message.age:
        replica.requests.note_retry(request_key)
    claimants = replica.requests.claim(request_key, sender, message.attempt, replica.now)
    replica.send(sender, RetryCheckResponse(message.number, None, None, forgotten, claimants))
