"""Rights of bounded counters: a coordinator that lacks some gets them from other owners.

The holder transfers them by a write of its own. So a message that is lost or repeated never creates rights. If no owner
writes under the holder's actor any more, the first owner takes them over.

An actor ends when its partition moves, or its member is dropped or takes a new actor. A leaving owner spends no rights,
since its write could arrive after the takeover.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from ostraka.buckets.causality import Actor
from ostraka.buckets.messages import NewerRing, ReadDone, RightsRequest, RightsResponse
from ostraka.buckets.operations import Add, AnyOperation, ChangeMap, TakeOver, Transfer
from ostraka.buckets.placement import partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import Change
from ostraka.buckets.serving.actors import when_confirmed
from ostraka.buckets.serving.own_writes import change_own_row
from ostraka.buckets.serving.surveys import survey
from ostraka.buckets.tasks import BucketTask
from ostraka.buckets.values import rights
from ostraka.buckets.values.cells import EntryPath
from ostraka.errors import NotExecuted
from ostraka.model.buckets import Bucket, ValueType
from ostraka.model.events import Message
from ostraka.model.ids import MILLISECOND, SECOND, Instant, NodeId

RIGHTS_TIMEOUT: Final = 1 * SECOND
_RESEND_INTERVAL: Final = 250 * MILLISECOND


def spends(kind: ValueType, operation: AnyOperation) -> bool:
    """True if the operation needs rights.

    An owner that is leaving must not execute it. Its write could arrive after its rights were taken over.
    """
    if isinstance(operation, ChangeMap):
        return any(spends(field, change) for _, field, change in operation.update)
    return kind == ValueType.BOUNDED_COUNTER and not (isinstance(operation, Add) and operation.amount >= 0)


class Rights:
    """This replica's rights of one bounded counter."""

    def __init__(self, replica: BucketReplica, bucket: Bucket, key: bytes, path: EntryPath) -> None:
        """`path`: that of the counter in a map."""
        self.replica: Final = replica
        self.bucket: Final = bucket
        self.key: Final = key
        self.path: Final = path
        self.partition: Final = partition_of(key)

    def actor(self) -> Actor:
        return self.replica.actor(self.bucket.number, self.partition)

    def _holders(self) -> dict[Actor, int]:
        row = self.replica.data.row(self.bucket.number, self.key)
        return {} if row is None else rights(row.cell.below(self.path), self.path)

    def held(self) -> int:
        """The amount that this replica can subtract."""
        return self._holders().get(self.actor(), 0)

    def gather(self, amount: int, then: Callable[[], None]) -> None:
        """Try to get rights until this replica has this amount."""
        gathering = _Gathering(self, amount, partial(self.take_over, amount, then))
        self.replica.tasks.begin(gathering, self.replica.now)

    def take_over(self, amount: int, then: Callable[[], None]) -> None:
        """If the replica has less than this amount, take over the rights of actors that have ended.

        Only the first owner does, and only while the ring does not change. It first gets the rows of all owners. So it
        knows all that these actors have spent, and all that earlier first owners have taken over.
        """
        replica, epoch = self.replica, self.replica.epoch
        owners = replica.owners(self.bucket, self.partition)
        # An actor that appears during the survey may be newer than its owner's response. So the list is made before.
        holders = {actor for actor, held in self._holders().items() if held > 0}

        def decide(responses: list[ReadDone] | None) -> None:
            if (
                responses is not None
                and replica.epoch == epoch
                and all(response.newest is not None for response in responses)
            ):
                ended = holders - {self.actor(), *(response.actor for response in responses)}
                if ended:
                    self._write(TakeOver(tuple(sorted(ended))))
            then()

        if self.held() < amount and not owners.before and owners.now[:1] == (replica.id,):
            survey(replica, self.bucket, self.key, decide)
        else:
            then()

    def give(self, sender: NodeId, message: RightsRequest) -> None:
        """Transfer the requested amount and half of the rest, or all rights if there are too few."""
        replica, own = self.replica, self.held()
        given = min(own, message.amount + max(0, own - message.amount) // 2)
        if given > 0 and replica.id in replica.owners(self.bucket, self.partition).now:  # See `spends`.
            self._write(Transfer(given, message.actor))
        replica.send(sender, RightsResponse(message.number, replica.data.row(self.bucket.number, self.key)))

    def _write(self, operation: AnyOperation) -> None:
        for index in reversed(range(0, len(self.path), 2)):
            name, kind = map(bytes, self.path[index : index + 2])
            operation = ChangeMap(((name, ValueType(kind.decode()), operation),))
        replica = self.replica
        if self.bucket.number not in replica.buckets:
            return
        with suppress(NotExecuted):  # The value is at a limit. Then the rights stay where they are.
            request = Change(self.bucket.number, self.key, operation)
            change_own_row(replica, self.bucket, request, replica.peers.time_of_day(replica.now))


class _Gathering(BucketTask):
    """Asks one owner after the other, until the rights suffice."""

    def __init__(self, own: Rights, amount: int, then: Callable[[], None]) -> None:
        self._own: Final = own
        self._amount: Final = amount
        self._then: Final = then
        self._deadline: Final[Instant] = own.replica.now + RIGHTS_TIMEOUT
        self._purges: Final = own.replica.knowledge(own.bucket.number, own.partition).purges
        self._answered: Final[set[NodeId]] = {own.replica.id}

    def on_due(self) -> None:
        """Ask the next owner."""
        own, replica = self._own, self._own.replica
        owners = replica.owners(own.bucket, own.partition).everyone
        others = [owner for owner in owners if owner not in self._answered and replica.is_reachable(owner)]
        needed = self._amount - own.held()
        if needed <= 0 or not others or replica.now >= self._deadline:
            replica.tasks.end(self)
            self._then()
            return
        message = RightsRequest(self.number, replica.epoch, own.bucket.number, own.key, own.actor(), needed, own.path)
        replica.send(others[0], message)
        replica.tasks.wake(self, replica.now + _RESEND_INTERVAL)

    def on_response(self, sender: NodeId, message: Message) -> None:
        own, replica = self._own, self._own.replica
        if isinstance(message, RightsResponse):
            self._answered.add(sender)
            if message.row is not None:
                replica.data.absorb(own.bucket.number, own.key, message.row, self._purges)
        if isinstance(message, RightsResponse | NewerRing):
            replica.tasks.wake(self, replica.now)


def on_rights_request(replica: BucketReplica, sender: NodeId, message: RightsRequest) -> None:
    """Transfer rights to another owner."""
    bucket = replica.buckets.get(message.bucket)
    if bucket is not None and message.amount > 0:
        own = Rights(replica, bucket, message.key, message.place)
        give = partial(own.give, sender, message)
        when_confirmed(replica, bucket, message.key, partial(own.take_over, message.amount, give))
