"""The records of buckets in the write-ahead log.

The replica saves `Rows`. Such a record repeats writes to the table, so it can be replayed any number of times. The
replica writes to the table only after the record is durable. So the table is never ahead of the log.
"""

from __future__ import annotations

from typing import Any, Final

from ostraka.buckets.causality import Actor
from ostraka.model.effects import Record
from ostraka.model.ids import Count, Index


class Rows(Record, frozen=True, gc=False, tag=1):
    """Rows of the table that one turn has changed."""

    number: Count  # Counts this replica's records, from 1.
    rows: tuple[tuple[bytes, bytes | None], ...]  # Keys and values; None: the row is deleted.

    def mark(self) -> Index:
        """The record's number. The log may release it once the table is flushed: see `BucketEngine.written`."""
        return self.number


class OwnActor(Record, frozen=True, gc=False, tag=100):
    """The actor under which this member writes, if it is not the id of the data directory. The node saves it."""

    actor: Actor


AnyRecord = Rows
"""All records of the replica."""

BUCKET_RECORDS: Final[Any] = AnyRecord | OwnActor
"""All records, for `msgspec.msgpack.Decoder`."""
