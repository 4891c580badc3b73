"""Removal of tombstones: when all owners have the same one on disk, they remove it. Its age does not matter.

The first owner of a partition asks the others. `Knowledge.purged` then contains the key's writes, so that late messages
don't bring the key back: see `Data.absorb`.
"""

from __future__ import annotations

from typing import Final

from ostraka.buckets.background.handover import delete_bucket
from ostraka.buckets.causality import joined
from ostraka.buckets.messages import AskDeleted, Deleted, Purge
from ostraka.buckets.placement import partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.state.data import digest_of
from ostraka.buckets.tasks import Task
from ostraka.buckets.values import is_deleted
from ostraka.model.buckets import Bucket
from ostraka.model.events import Message
from ostraka.model.ids import SECOND, Count, NodeId

MAX_ROWS: Final = 500
"""The maximum number of tombstones in one question."""
_TIMEOUT: Final = 2 * SECOND


def collect(replica: BucketReplica) -> None:
    """Ask for the next tombstones of each bucket."""
    for bucket in replica.buckets.values():
        after = replica.last_tombstones.get(bucket.number, b"")
        found, is_last = replica.data.tombstones_of(bucket.number, after, MAX_ROWS)
        replica.last_tombstones[bucket.number] = b"" if is_last else found[-1][0]
        questions: dict[tuple[NodeId, ...], dict[bytes, int]] = {}
        for key, row in found:
            owners = replica.owners(bucket, partition_of(key))
            if owners.now[:1] == (replica.id,) and not owners.before:
                questions.setdefault(owners.now, {})[key] = digest_of(bucket.number, key, row)
        for owners_now, rows in questions.items():
            if all(replica.is_reachable(each) for each in owners_now):
                replica.tasks.begin(_Collection(replica, bucket, owners_now, rows), replica.now)


class _Collection(Task):
    """Asks all owners if they have the same tombstones."""

    def __init__(
        self, replica: BucketReplica, bucket: Bucket, owners: tuple[NodeId, ...], rows: dict[bytes, int]
    ) -> None:
        self._replica: Final = replica
        self._bucket: Final = bucket
        self._epoch: Final = replica.epoch
        self._owners: Final = owners
        self._rows: Final = rows
        self._confirmed: Final[dict[NodeId, set[bytes]]] = {}

    def on_due(self) -> None:
        """Ask once. If an owner does not answer, the next collection asks again."""
        replica = self._replica
        if self._confirmed:
            replica.tasks.end(self)
            return
        self._confirmed[replica.id] = set(self._rows)
        question = AskDeleted(self.number, self._epoch, self._bucket.number, tuple(self._rows.items()))
        for owner in self._owners:
            if owner != replica.id:
                replica.send(owner, question)
        replica.tasks.wake(self, replica.now + _TIMEOUT)
        self._check()

    def on_answer(self, sender: NodeId, message: Message) -> None:
        if isinstance(message, Deleted):
            self._confirmed[sender] = set(message.keys)
            self._check()

    def _check(self) -> None:
        """Remove the tombstones that all owners have confirmed."""
        replica = self._replica
        if not self._confirmed.keys() >= set(self._owners) or self._epoch != replica.epoch:
            return
        replica.tasks.end(self)
        keys = sorted(set.intersection(*self._confirmed.values()))
        if not keys or self._bucket.number not in replica.buckets:
            return
        rows = tuple((key, self._rows[key]) for key in keys)
        for owner in self._owners:
            if owner != replica.id:
                replica.send(owner, Purge(self._epoch, self._bucket.number, rows))
        purge(replica, self._bucket.number, rows)


def on_ask_deleted(replica: BucketReplica, sender: NodeId, message: AskDeleted) -> None:
    """Confirm the tombstones that this replica has, too. The answer waits until they are on disk."""
    if message.is_whole_bucket:
        delete_bucket(replica, message.bucket)
    keys = [key for key, digest in message.rows if _has(replica, message.bucket, key, digest)]
    replica.send(sender, Deleted(message.number, tuple(keys)))


def _has(replica: BucketReplica, bucket: Count, key: bytes, digest: int) -> bool:
    """True if the replica has this tombstone, and all data of its partition."""
    row = replica.data.row(bucket, key)
    if row is None or not is_deleted(row.cell) or not replica.data.knowledge(bucket, partition_of(key)).whole:
        return False
    return digest_of(bucket, key, row) == digest


def purge(replica: BucketReplica, bucket: Count, rows: tuple[tuple[bytes, int], ...]) -> None:
    """Remove tombstones that all owners have confirmed, unless the key was changed since."""
    data = replica.data
    for key, digest in rows:
        row = data.row(bucket, key)
        if row is not None and digest_of(bucket, key, row) == digest:
            known = data.knowledge(bucket, partition_of(key))
            known.purged = joined(known.purged, row.cell.context)
            known.purges += 1
            data.put(bucket, key, None)
            data.changed(bucket, partition_of(key))
