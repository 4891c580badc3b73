"""Changes of the ring: its new owners fetch all data before the earlier ones may leave.

A change takes two steps. First the ring has its new members, and `Ring.before` has the earlier ones. Each new owner
compares its data with all earlier owners. When all have done so, the default group empties `Ring.before`.

A replica refuses requests with an older epoch. So when a new owner has compared its data with an earlier owner, both
know the new ring. From then on, the earlier owner accepts only writes that the new owner also gets.

An earlier owner that misses the end of the change may still execute a write, but can't complete it. The new owners may
execute its retry without asking that member. So a former owner passes on no rows: by no write, read, delivery or hint.

A leaving owner forwards requests to a healthy owner that stays, and other members ask that one first. Otherwise the
change could end during a write. Its coordinator would have to give it up, and the new owners could not retry it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.buckets.placement import PARTITIONS
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import Configure
from ostraka.buckets.state.merkle import root_of
from ostraka.buckets.state.store import span
from ostraka.buckets.tasks import BucketTask
from ostraka.model.buckets import Bucket, Ring
from ostraka.model.ids import MILLISECOND, Count

DROP_ROWS = 500
"""The number of rows that are removed in one step after a partition has moved away."""
_DROP_INTERVAL: Final = 10 * MILLISECOND


def on_configure(replica: BucketReplica, event: Configure) -> None:
    """Adopt the newest ring and buckets."""
    ring_members = {member.member for member in (*event.ring.members, *event.ring.before)}
    if ring_members - set(event.members) - replica.handover.gone:
        replica.requests.lose(replica.now)
    replica.handover.set_members(ring_members, set(event.members))
    replica.data.stores_deltas = event.stores_deltas
    replica.is_upgraded = event.is_upgraded
    replica.records_lifetimes = event.records_lifetimes
    replica.data.keeps_purged_marks = not event.is_upgraded
    adopt_buckets(replica, event.buckets)
    if event.ring.epoch == replica.epoch:
        _adopt_settings(replica, event.buckets)
    adopt_ring(replica, event.ring, event.buckets)
    replica.handover.complete_alone()


def adopt_buckets(replica: BucketReplica, buckets: tuple[Bucket, ...]) -> None:
    """Open new buckets, and remove the data of deleted ones."""
    data, numbers = replica.data, replica.data.store.numbers
    for bucket in buckets:
        if bucket.number in replica.buckets or bucket.number in data.deleted:
            continue
        is_new = bucket.number > numbers.bucket
        replica.buckets[bucket.number] = replica.settings.get(bucket.number, bucket)
        data.open(bucket.number, is_new)
        if replica.has_empty_disk:  # The bucket may be older than the disk.
            _mark_incomplete(replica, bucket.number)
    for number in sorted(replica.buckets.keys() - {kept.number for kept in buckets}):
        delete_bucket(replica, number)
    replica.has_empty_disk = False
    numbers.bucket = max([numbers.bucket, *(kept.number for kept in buckets)])
    data.store.save_numbers()


def on_data_lost(replica: BucketReplica) -> None:
    """Take no part in reads until all data is compared with the other owners."""
    for number in replica.buckets:
        _mark_incomplete(replica, number)
    replica.handover.begin_epoch(replica.now)
    replica.handover.complete_alone()


def _mark_incomplete(replica: BucketReplica, bucket: Count) -> None:
    for partition in range(PARTITIONS):
        replica.knowledge(bucket, partition).whole = False
        replica.data.changed(bucket, partition)


def delete_bucket(replica: BucketReplica, number: Count) -> None:
    """Stop to serve a bucket for ever, and remove its data in steps."""
    replica.buckets.pop(number, None)
    replica.data.close(number)
    for partition in range(PARTITIONS):
        _forget(replica, number, partition)  # The rows count no more for the reads of members that lag.
    replica.tasks.begin(_Dropping(replica, number, range(PARTITIONS)), replica.now)


def continue_deletions(replica: BucketReplica) -> None:
    """After a start, remove the remaining rows of deleted buckets."""
    for number in unfinished_deletions(replica):
        delete_bucket(replica, number)


def unfinished_deletions(replica: BucketReplica) -> list[Count]:
    """The deleted buckets that still have rows."""
    store = replica.data.store
    return [number for number in sorted(replica.data.deleted) if next(store.scan(*span(number, 0, 0)), None)]


def _adopt_settings(replica: BucketReplica, buckets: tuple[Bucket, ...]) -> None:
    replica.settings = {bucket.number: bucket for bucket in buckets}
    replica.buckets.update({bucket.number: bucket for bucket in buckets if bucket.number in replica.buckets})


def adopt_ring(replica: BucketReplica, ring: Ring, buckets: tuple[Bucket, ...]) -> None:
    """Adopt a newer ring with its settings. The replica begins without data in the partitions that it joins."""
    if ring.epoch <= replica.epoch:
        return
    if replica.placement is not None and replica.placement.ring.before:  # The earlier owners leave.
        replica.requests.lose(replica.now)
    replica.set_ring(ring)
    _adopt_settings(replica, buckets)
    replica.handover.begin_epoch(replica.now)
    numbers = replica.data.store.numbers
    if ring.epoch == numbers.epoch:
        _continue_dropping(replica)
    if ring.epoch <= numbers.epoch:
        return  # The replica has restarted.
    for bucket in replica.buckets.values():
        if bucket.has_stand_ins and not replica.may_stand_in(bucket):
            replica.durable_hints.refuse_before(ring.epoch)
        left = []
        for partition in range(PARTITIONS):
            owners = replica.owners(bucket, partition)
            if replica.id not in owners.everyone:
                left.append(partition)
            elif owners.before and replica.id not in owners.before:
                begin_without_data(replica, bucket, partition)
        if numbers.epoch:
            replica.tasks.begin(_Dropping(replica, bucket.number, left), replica.now)
    numbers.epoch = ring.epoch
    replica.data.store.save_numbers()


def _continue_dropping(replica: BucketReplica) -> None:
    """After a start, remove the remaining rows of partitions that have moved away."""
    for bucket in replica.buckets.values():
        left = [
            partition for partition in range(PARTITIONS) if replica.id not in replica.owners(bucket, partition).everyone
        ]
        if _has_rows(replica, bucket.number, left):
            replica.tasks.begin(_Dropping(replica, bucket.number, left), replica.now)


def _has_rows(replica: BucketReplica, bucket: Count, partitions: Sequence[int]) -> bool:
    return any(next(replica.data.below(bucket, root_of(partition)), None) for partition in partitions)


def begin_without_data(replica: BucketReplica, bucket: Bucket, partition: int) -> None:
    """Prepare a partition that this replica joins. Rows from an earlier time may have been deleted meanwhile."""
    data = replica.data
    while not data.drop(bucket.number, partition, DROP_ROWS):
        pass
    _forget(replica, bucket.number, partition)
    for request_key, _ in replica.requests.executed(bucket.number, partition):
        # The request's write is dropped. Perhaps no other owner has it.
        replica.requests.remember(request_key, None, replica.now)
        if bucket.has_stand_ins:  # The write may live on in a hint.
            replica.requests.lose(replica.now)


def _forget(replica: BucketReplica, bucket: Count, partition: int) -> None:
    """Reset the knowledge of a partition without rows. If it had seen writes, the replica takes a new actor id."""
    knowledge = replica.data.knowledge(bucket, partition)
    if knowledge.seen or knowledge.beyond:
        replica.data.forget(bucket, partition, replica.new_actor())
    elif knowledge.whole:
        knowledge.whole = False
        replica.data.changed(bucket, partition)


class _Dropping(BucketTask):
    """Removes the data of partitions that this replica no longer owns, in steps."""

    def __init__(self, replica: BucketReplica, bucket: Count, partitions: Sequence[int]) -> None:
        self._replica: Final = replica
        self._bucket: Final = bucket
        self._partitions: Final = list(partitions)
        replica.droppings += 1
        replica.needs_compaction = replica.needs_compaction or _has_rows(replica, bucket, partitions)

    def on_due(self) -> None:
        replica = self._replica
        bucket = replica.buckets.get(self._bucket)
        while self._partitions:
            partition = self._partitions[-1]
            is_owned = bucket is not None and replica.id in replica.owners(bucket, partition).everyone
            if not is_owned:
                if not replica.data.drop(self._bucket, partition, DROP_ROWS):
                    replica.tasks.wake(self, replica.now + _DROP_INTERVAL)
                    return
                _forget(replica, self._bucket, partition)
            self._partitions.pop()
        replica.droppings -= 1
        replica.tasks.end(self)
