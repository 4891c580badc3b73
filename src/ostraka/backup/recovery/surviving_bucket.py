"""Computes the values of buckets from the data directories of the survivors: the rows of all owners, merged."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.backup.recovery.survivors import Survivor
from ostraka.buckets.messages import Row
from ostraka.buckets.placement import PARTITIONS, Placement
from ostraka.buckets.records import BUCKET_RECORDS, OwnActor
from ostraka.buckets.state.data import Data, decoded, merged
from ostraka.buckets.state.merkle import root_of, rows_of
from ostraka.buckets.state.store import Store, key_in
from ostraka.buckets.values import is_deleted, value
from ostraka.database.commands import KnownBuckets
from ostraka.model.buckets import Bucket
from ostraka.model.ids import BUCKETS, NodeId
from ostraka.node.snapshots.state_location import Descriptor, record_decoder
from ostraka.translation.buckets import bucket_message, value_message


class SurvivingBuckets:
    """The data of all buckets on the survivors."""

    def __init__(self, survivors: Sequence[Survivor], known: KnownBuckets) -> None:
        """Raises StorageError."""
        assert known.ring is not None, "the first bucket creates the ring"
        self._placement: Final = Placement(known.ring)
        self._stores: Final[dict[NodeId, Store]] = {}
        decode = record_decoder(BUCKET_RECORDS)
        for each in survivors:
            if each.store is not None:
                records = [decode(payload) for run in each.records for group, payload, _ in run if group == BUCKETS]
                rows = [record for record in records if not isinstance(record, OwnActor)]
                # The changes stay in memory, since the table is never committed.
                self._stores[each.identity.member] = Data(each.store.table(Descriptor().prefix(BUCKETS)), rows).store
        members = {each.member for each in (*known.ring.members, *known.ring.before)} - {*known.ring.lost}
        undamaged = {each.identity.member for each in survivors if not each.log_damage} & self._stores.keys()
        self.missing: Final = len(members - undamaged)  # The number of members whose data is not complete.

    def may_lack_writes(self, bucket: Bucket) -> bool:
        """True if the missing members may have had writes that no survivor has."""
        return self.missing >= bucket.durable_write

    def backup(self, bucket: Bucket) -> Iterator[bytes]:
        """A backup of a bucket, in pieces, for `ostraka bucket restore`. Raises Corruption."""
        return bucket_file.lines(bucket_message(bucket), self._pairs(bucket))

    def _pairs(self, bucket: Bucket) -> Iterator[Any]:
        for partition in range(PARTITIONS):
            start, stop = rows_of(bucket.number, root_of(partition))
            # Others may still have rows that the owners have deleted.
            owners = [
                each for each in self._placement.owners(partition, bucket.replicas).everyone if each in self._stores
            ]
            rows = merge(*[self._stores[each].scan(start, stop) for each in owners], key=itemgetter(0))
            for place, found in groupby(rows, itemgetter(0)):
                cell = _merged(found).cell
                if not is_deleted(cell):
                    yield etcd.BucketPair(key=key_in(place), value=value_message(bucket.type, value(bucket.type, cell)))


def _merged(rows: Iterable[tuple[bytes, bytes]]) -> Row:
    found: Row | None = None
    for _, row in rows:
        found = merged(found, decoded(row))
    assert found is not None, "each key has at least one row"
    return found
