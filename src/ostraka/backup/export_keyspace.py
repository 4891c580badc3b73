"""Conversion of a sharded keyspace to a backup in etcd's format, with the keys of all its groups at one revision.

The history of the keyspace is spread over its data groups, and a group may have copies of ranges that belong to others.
So the histories are merged, and each range is read from the group that owned it at the revision of the backup.

A node that lacks replicas reads the keys from other nodes instead. Its backup has no older versions.

Like `export`, this module runs in a separate process.
"""

from __future__ import annotations

import sqlite3
import sys
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

import msgspec

from ostraka.backup.bbolt import Buckets, Row
from ostraka.backup.export import change_row, lease_row, up_to, with_digest, write_out
from ostraka.backup.low_priority import paced
from ostraka.backup.pages import received_pages
from ostraka.database import lease, mvcc
from ostraka.database.commands import KeyValue, encode
from ostraka.errors import StorageError
from ostraka.model.ids import GroupId
from ostraka.model.machine import TableView
from ostraka.node.snapshots.state_location import DESCRIPTORS, stored_descriptor
from ostraka.sharding.commands import LeaseState, OwnedRange, Timestamp
from ostraka.sharding.groups.rows import ShardState
from ostraka.sharding.routing import owner_at
from ostraka.storage.read_only import ReadOnlyStore

_BUCKETS: Final = (b"alarm", b"auth", b"authRoles", b"authUsers", b"cluster")
_LATER_BUCKETS: Final = (b"members", b"members_removed")


class KeyspaceState:
    """The state of a keyspace, which has all versions up to a timestamp."""

    def __init__(self, table_of: Callable[[GroupId], TableView], ledger: GroupId, timestamp: Timestamp) -> None:
        """`table_of` returns the table of a group. Raises StorageError."""
        self._table: Final = table_of
        self._timestamp: Final = timestamp
        rows = self._table(ledger).scan
        ranges = [*rows(b"lo", b"lp")]  # The range map of a `LedgerShard`.
        if not ranges and timestamp > 1:
            raise StorageError("the keyspace was deleted while the backup began")
        self._ranges: Final = [msgspec.msgpack.decode(row, type=OwnedRange) for _, row in ranges]
        self._ttls: Final = {
            int.from_bytes(name[2:], "big", signed=True): lease.decode(row).ttl for name, row in rows(b"ll", b"lm")
        }
        self._starts: Final = [owned.start for owned in self._ranges]
        self._owners: Final = [owner_at(owned, timestamp) for owned in self._ranges]
        self._compacted: Final = max([self._compacted_in(group) for group in set(self._owners)], default=0)
        if self._compacted > timestamp:
            raise StorageError("the keyspace was compacted while the backup began: try again")

    def buckets(self) -> Buckets:
        changes = merge(*[self._changes(group) for group in sorted(set(self._owners))])
        return _buckets(self._timestamp, self._compacted, changes, self._ttls)

    def _compacted_in(self, group: GroupId) -> Timestamp:
        row = self._table(group).get(b"z")
        if row is None:
            raise StorageError(f"this node has no state of the group {group} at the moment: try again")
        return msgspec.msgpack.decode(row, type=ShardState).compacted

    def _changes(self, group: GroupId) -> Iterator[Row]:
        """The history of the ranges that this group owned."""
        end = b"h" + mvcc.encode_change_id(self._timestamp + 1, 0)
        for name, row in self._table(group).scan(b"h", end):
            pair = mvcc.decode_pair(row)
            if self._owners[bisect_right(self._starts, pair.key) - 1] == group:
                yield change_row(name[1:], pair)


class ReceivedKeys:
    """The keys of a keyspace at a timestamp. A backup has them in the order of revisions, so a temporary file sorts."""

    def __init__(self, pages: Iterable[bytes], timestamp: Timestamp) -> None:
        """`pages`: the encoded leases, and lists of pairs. Raises StorageError."""
        self._timestamp: Final = timestamp
        self._ttls: dict[int, int] = {}
        self._file: Final = sqlite3.connect("")  # The file has no name, so it vanishes with the process.
        try:
            self._file.execute("CREATE TABLE pairs (revision INTEGER, pair BLOB)")
            for page in pages:
                pairs = msgspec.msgpack.decode(page, type=list[KeyValue] | dict[int, LeaseState])
                if isinstance(pairs, dict):
                    self._ttls = {number: each.ttl for number, each in pairs.items()}
                    continue
                self._file.executemany(
                    "INSERT INTO pairs VALUES (?, ?)", [(each.mod_revision, encode(each)) for each in pairs]
                )
            self._file.execute("CREATE INDEX by_revision ON pairs (revision)")
        except sqlite3.Error as error:
            raise StorageError(f"no temporary copy of the keys: {error}; set TMPDIR to a directory with room") from None

    def buckets(self) -> Buckets:
        return _buckets(self._timestamp, self._timestamp, self._changes(), self._ttls)

    def _changes(self) -> Iterator[Row]:
        decode = msgspec.msgpack.Decoder(KeyValue).decode
        for revision, rows in groupby(
            self._file.execute("SELECT * FROM pairs ORDER BY revision, rowid"), itemgetter(0)
        ):
            for sub, (_, pair) in enumerate(rows):
                yield change_row(mvcc.encode_change_id(revision, sub), decode(pair))


def _buckets(timestamp: Timestamp, compacted: Timestamp, changes: Iterator[Row], ttls: dict[int, int]) -> Buckets:
    """`ttls`: those of the leases a moment after the timestamp."""
    meta = [(b"consistent_index", (1).to_bytes(8, "big"))]
    if compacted:  # etcd completes an unfinished compaction when it starts.
        meta.append((b"scheduledCompactRev", compacted.to_bytes(8, "big") + b"_" + bytes(8)))
    meta.append((b"term", (1).to_bytes(8, "big")))
    return (
        *[(name, ()) for name in _BUCKETS],
        (b"key", paced(up_to(timestamp, compacted, changes))),
        (b"lease", sorted([lease_row(*each) for each in ttls.items()])),
        *[(name, ()) for name in _LATER_BUCKETS],
        (b"meta", meta),
    )


def keyspace_backup(directory: Path, ledger: GroupId, timestamp: Timestamp) -> Iterator[bytes]:
    """A backup from the table in this directory. `ledger` 0: from the standard input. Raises StorageError."""
    if ledger:
        return with_digest(KeyspaceState(tables_in(directory), ledger, timestamp).buckets)
    return with_digest(ReceivedKeys(received_pages(sys.stdin.buffer, sys.stdout.buffer, "keyspace"), timestamp).buckets)


def tables_in(directory: Path) -> Callable[[GroupId], TableView]:
    """The tables of all groups in this directory."""
    store = ReadOnlyStore(directory)
    return lambda group: store.table(stored_descriptor(store.table(DESCRIPTORS), group).prefix(group))


def main() -> int:
    """Write the backup of a keyspace to the standard output. Arguments: the table's directory, ledger, timestamp."""
    directory, ledger, timestamp = Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
    return write_out(lambda: keyspace_backup(directory, ledger, timestamp))


if __name__ == "__main__":
    sys.exit(main())
