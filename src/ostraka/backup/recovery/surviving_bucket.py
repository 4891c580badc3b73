"""Computes the values of buckets from the data directories of the survivors: the rows of all owners, merged."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.backup.recovery.survivors import Survivor, shows_loss
from ostraka.buckets.contexts import includes
from ostraka.buckets.expiry import live_cell
from ostraka.buckets.messages import Row
from ostraka.buckets.placement import PARTITIONS, Placement
from ostraka.buckets.records import BUCKET_RECORDS, Rows
from ostraka.buckets.state.clocks import Knowledge
from ostraka.buckets.state.data import Data, decoded, merged
from ostraka.buckets.state.durable_hints import DurableHints
from ostraka.buckets.state.merkle import root_of, rows_of
from ostraka.buckets.state.replica_layout import ROW, TOMBSTONE
from ostraka.buckets.state.store import Store, key_in, span
from ostraka.buckets.values import is_deleted, value
from ostraka.database.commands import KnownBuckets
from ostraka.model.buckets import Bucket
from ostraka.model.ids import BUCKETS, NodeId
from ostraka.node.basics.state_location import Descriptor, record_decoder
from ostraka.storage.log.segment import Record
from ostraka.translation.buckets import bucket_message, value_message

_PREFIX: Final = Descriptor().prefix(BUCKETS)


class SurvivingBuckets:
    """The data of all buckets on the survivors."""

    def __init__(self, survivors: Sequence[Survivor], known: KnownBuckets) -> None:
        """Raises StorageError."""
        assert known.ring is not None, "the first bucket creates the ring"
        self._placement: Final = Placement(known.ring)
        self._losses: Final = [survivor.losses_of(BUCKETS) for survivor in survivors]
        self._shows_loss: Final = shows_loss(survivors)
        self._data: Final[dict[NodeId, Data]] = {}
        self._set_aside: Final[dict[NodeId, Data]] = {}
        for survivor in survivors:
            if survivor.store is not None:
                # The changes stay in memory, since the tables are never committed.
                table = survivor.store.table(_PREFIX)
                # A damaged log may lack records that the table has. Its earlier ones would then undo those.
                flushed = Store(table, ()).written
                newer = [record for record in _rows_in(survivor.records) if record.number > flushed]
                self._data[survivor.identity.member] = Data(table, newer)
                # The replica has gone on without these records, perhaps for months. So they count only as hints.
                if records := _rows_in(survivor.set_aside):
                    self._set_aside[survivor.identity.member] = Data(survivor.store.table(_PREFIX), records)
        members = {owner.member for owner in (*known.ring.members, *known.ring.before)} - {*known.ring.lost}
        undamaged = {survivor.identity.member for survivor in survivors if survivor.has_whole_log} & self._data.keys()
        self.missing: Final = len(members - undamaged)  # The number of members whose data is not complete.

    def may_lack_writes(self, bucket: Bucket) -> bool:
        """True if the missing members may have had writes that no survivor has."""
        return self.missing >= bucket.fewest_copies

    def is_partial(self, bucket: Bucket) -> bool:
        """True if rows or writes are lost that may be this bucket's. Rows are in no order of their keys."""
        if self._shows_loss:
            return True
        first, last = span(bucket.number, 0, 0)
        # The rows after those of the keys belong to all buckets.
        return any(losses.settings for losses in self._losses) or any(
            not end or end > TOMBSTONE or (start < last and first < end)
            for losses in self._losses
            for start, end in losses.keys
        )

    def backup(self, bucket: Bucket) -> Iterator[bytes]:
        """A backup of a bucket, in chunks, for `ostraka bucket restore`. Raises Corruption."""
        return bucket_file.lines(bucket_message(bucket), self._pairs(bucket))

    def _pairs(self, bucket: Bucket) -> Iterator[Any]:
        hints = [DurableHints(data.store) for data in (*self._data.values(), *self._set_aside.values())]
        for partition in range(PARTITIONS):
            start, stop = rows_of(bucket.number, root_of(partition))
            # Others may still have rows that the owners have deleted.
            owners = [member for member in self._placement.layout(bucket)[partition].everyone if member in self._data]
            scans = [self._data[owner].store.scan(start, stop) for owner in owners]
            clocks = [self._data[owner].knowledge(bucket.number, partition) for owner in owners]
            scans += [_new_hints(hint.scan(bucket.number, partition), clocks) for hint in hints]
            earlier = [self._set_aside[owner] for owner in owners if owner in self._set_aside]
            scans += [_new_hints(data.store.scan(start, stop), clocks) for data in earlier]
            for stored_key, copies in groupby(merge(*scans, key=itemgetter(0)), itemgetter(0)):
                cell = live_cell(bucket, _merged(copies), time.time_ns())
                if not is_deleted(cell):
                    yield etcd.BucketPair(
                        key=key_in(stored_key), value=value_message(bucket.type, value(bucket.type, cell))
                    )


def _rows_in(runs: list[list[Record]]) -> list[Rows]:
    decode = record_decoder(BUCKET_RECORDS)
    records = [decode(payload) for run in runs for group, payload, _ in run if group == BUCKETS]
    return [record for record in records if isinstance(record, Rows)]


def _new_hints(hints: Iterable[tuple[bytes, bytes]], clocks: Sequence[Knowledge]) -> Iterator[tuple[bytes, bytes]]:
    """The hints, keyed like their rows. Those that an owner has had are left out: it may have deleted the key."""
    for stored_key, hint in hints:
        if not any(clock.whole and includes(clock.seen, decoded(hint).cell.context) for clock in clocks):
            yield ROW + stored_key[1:], hint


def _merged(rows: Iterable[tuple[bytes, bytes]]) -> Row:
    result: Row | None = None
    for _, row in rows:
        result = merged(result, decoded(row))
    assert result is not None, "each key has at least one row"
    return result
