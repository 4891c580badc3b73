"""Conversion of a sharded keyspace to a backup in etcd's format, with the keys of all its groups at one revision.

The history of the keyspace is spread over its data groups, and a group may have copies of ranges that belong to others.
So the histories are merged, and each range is read from the group that owned it at the revision of the backup.

The compacted versions of a moved key may have gaps until a sweep has passed them. etcd would count these versions to
number the key's next version, so a backup file leaves them out.

A node that lacks replicas reads the history from other nodes instead.

Like `export`, this module runs in a separate process.
"""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from heapq import merge
from pathlib import Path
from typing import Final

import msgspec

from ostraka.backup.chains.stream import KEYS, Header, write_stream
from ostraka.backup.etcd_file.bbolt import Buckets, Row, with_digest
from ostraka.backup.etcd_file.contents import lease_row, without_history, without_obsolete
from ostraka.backup.etcd_file.history import History, change_row, last_changes, of_ranges, up_to
from ostraka.backup.low_priority import paced
from ostraka.backup.pages import received_pages
from ostraka.backup.saving.current_keys import rows_at
from ostraka.backup.saving.output import BLOCK_CACHE_BYTES, Write, exit_at_once, of_current_keys, since_in, write_out
from ostraka.database import layout, lease, mvcc
from ostraka.database.commands import KeyValue
from ostraka.errors import StorageError
from ostraka.model.ids import GroupId
from ostraka.model.machine import TableView
from ostraka.node.basics.state_location import DESCRIPTORS, stored_descriptor
from ostraka.sharding.commands import LeaseState, OwnedRange, Timestamp
from ostraka.sharding.groups import group_layout
from ostraka.sharding.groups.rows import ShardState, saved_compaction
from ostraka.sharding.routing import owner_at
from ostraka.storage.stores import open_reader

_BUCKETS: Final = (b"alarm", b"auth", b"authRoles", b"authUsers", b"cluster")
_LATER_BUCKETS: Final = (b"members", b"members_removed")
_decode_page: Final = msgspec.msgpack.Decoder(dict[int, LeaseState] | list[tuple[KeyValue, int]] | int).decode


class KeyspaceState:
    """The state of a keyspace, which has all versions up to a timestamp."""

    def __init__(
        self,
        table_of: Callable[[GroupId], TableView],
        ledger: GroupId,
        timestamp: Timestamp,
        ranges: Sequence[OwnedRange] = (),
        complete: Timestamp = 0,
    ) -> None:
        """`table_of` returns the table of a group. `ranges` replace the ledger's range map. Raises StorageError.

        `complete`: a later timestamp of which the tables have all versions. Earlier owners may have dropped theirs.
        """
        self._table: Final = table_of
        self._timestamp: Final = timestamp
        rows = self._table(ledger).scan
        range_span = layout.span(group_layout.LEDGER + group_layout.RANGES)
        ranges = ranges or [msgspec.msgpack.decode(row, type=OwnedRange) for _, row in rows(*range_span)]
        if not ranges and timestamp > 1:
            raise StorageError("the keyspace was deleted while the backup began")
        lease_rows = rows(*layout.span(group_layout.LEDGER + layout.LEASES))
        leases = {int.from_bytes(name[2:], "big", signed=True): lease.decode(row) for name, row in lease_rows}
        self._leases: Final = [lease_row(number, stored.ttl, bool(stored.key_ttl)) for number, stored in leases.items()]
        self._starts: Final = [owned.start for owned in ranges]
        self._owners: Final = [owner_at(owned, complete or timestamp) for owned in ranges]
        states = [self._state_of(group) for group in set(self._owners)]
        limits = [saved_compaction(state.compacted, state.retained, timestamp) for state in states]
        self._compacted: Final = max(limits, default=0)
        self._is_swept: Final = all(state.sweep_from is None and state.kept_from is None for state in states)
        if self._compacted > timestamp:
            raise StorageError("the keyspace was compacted while the backup began: try again")

    def buckets(self) -> Buckets:
        groups = sorted(set(self._owners))
        history = History(lambda: merge(*map(self._changes, groups)), self._timestamp, self._compacted)
        return keyspace_buckets(self._compacted, history, self._leases)

    def file_without_history(self, write: Write = with_digest) -> Iterator[bytes]:
        return of_current_keys(self.buckets, map(self._current_rows, sorted(set(self._owners))), self._timestamp, write)

    def header(self) -> Header:
        return Header(self._timestamp, self._compacted)

    def changes_after(self, revision: int) -> Iterable[Row]:
        return last_changes(merge(*[self._changes(group, revision + 1) for group in sorted(set(self._owners))]))

    def with_history(self) -> Buckets:
        """The buckets for a backup with history. Compacted versions are left out if they may have gaps."""
        return (
            self.buckets() if self._is_swept or not self._compacted else without_obsolete(self.buckets, self._compacted)
        )

    def _state_of(self, group: GroupId) -> ShardState:
        row = self._table(group).get(group_layout.SHARD_STATE)
        if row is None:
            raise StorageError(f"this node has no state of the group {group} at the moment: try again")
        return msgspec.msgpack.decode(row, type=ShardState)

    def _changes(self, group: GroupId, first_revision: int = 0) -> Iterator[Row]:
        """The history of the ranges that this group owned."""
        start = layout.HISTORY + mvcc.encode_change_id(first_revision, 0)
        end = layout.HISTORY + mvcc.encode_change_id(self._timestamp + 1, 0)
        return of_ranges(self._table(group).scan(start, end), self._starts, self._is_owned(group))

    def _current_rows(self, group: GroupId) -> tuple[TableView, Iterator[Row]]:
        table = self._table(group)
        return table, rows_at(table, self._starts, self._is_owned(group), self._timestamp)

    def _is_owned(self, group: GroupId) -> list[bool]:
        return [owner == group for owner in self._owners]


class ReceivedHistory:
    """The history of a keyspace up to a timestamp. It arrives in any order, so a temporary file sorts it."""

    def __init__(self, pages: Iterable[bytes], timestamp: Timestamp) -> None:
        """`pages`: see `keyspace_backup.BackupPages`. Raises StorageError."""
        self._timestamp: Final = timestamp
        self._compacted: Timestamp = 0
        self._leases: list[Row] = []
        self._file: Final = sqlite3.connect("")  # The file has no name, so it vanishes with the process.
        try:
            self._file.execute("CREATE TABLE changes (name BLOB, row BLOB)")
            for page in map(_decode_page, pages):
                if isinstance(page, dict):
                    self._leases = [lease_row(number, state.ttl, state.is_ttl_lease) for number, state in page.items()]
                elif isinstance(page, int):
                    self._compacted = page
                else:
                    rows = [change_row(mvcc.encode_change_id(pair.mod_revision, sub), pair) for pair, sub in page]
                    self._file.executemany("INSERT INTO changes VALUES (?, ?)", rows)
            self._file.execute("CREATE INDEX by_name ON changes (name)")
        except sqlite3.Error as error:
            raise StorageError(f"no temporary copy of the keys: {error}; set TMPDIR to a directory with room") from None
        if self._compacted > timestamp:
            raise StorageError("the backup's revision was compacted meanwhile: try again")

    def buckets(self) -> Buckets:
        changes = self._file.execute("SELECT * FROM changes ORDER BY name")
        return keyspace_buckets(self._compacted, paced(up_to(self._timestamp, self._compacted, changes)), self._leases)

    def file_without_history(self, write: Write = with_digest) -> Iterator[bytes]:
        return write(partial(without_history, self.buckets, self._timestamp))

    def header(self) -> Header:
        return Header(self._timestamp, self._compacted)

    def changes_after(self, revision: int) -> Iterable[Row]:
        first = (revision + 1).to_bytes(8, "big")
        return paced(self._file.execute("SELECT * FROM changes WHERE name >= ? ORDER BY name", [first]))

    def with_history(self) -> Buckets:
        return without_obsolete(self.buckets, self._compacted) if self._compacted else self.buckets()


def keyspace_buckets(compacted: Timestamp, changes: Iterable[Row], leases: Iterable[Row]) -> Buckets:
    """`leases`: their rows a moment after the backup's timestamp."""
    meta = [(b"consistent_index", (1).to_bytes(8, "big"))]
    if compacted:  # etcd completes an unfinished compaction when it starts.
        meta.append((b"scheduledCompactRev", compacted.to_bytes(8, "big") + b"_" + bytes(8)))
    meta.append((b"term", (1).to_bytes(8, "big")))
    return (
        *[(name, ()) for name in _BUCKETS],
        (b"key", changes),
        (b"lease", sorted(leases)),
        *[(name, ()) for name in _LATER_BUCKETS],
        (b"meta", meta),
    )


def keyspace_changes(state: KeyspaceState | ReceivedHistory, since: int) -> Iterator[bytes]:
    """As `export.changes_since`, but only the keys: a backup's moment has the leases."""
    header = state.header()
    if not since:
        return state.file_without_history(lambda buckets: _key_stream(header, dict(buckets())[KEYS]))
    return _key_stream(header, state.changes_after(since) if header.has_changes_since(since) else ())


def _key_stream(header: Header, rows: Iterable[Row]) -> Iterator[bytes]:
    return write_stream(header, lambda: [(KEYS, rows)])


def keyspace_backup(
    directory: Path,
    ledger: GroupId,
    timestamp: Timestamp,
    complete: Timestamp = 0,
    *,
    has_history: bool = True,
    since: int | None = None,
) -> Iterator[bytes]:
    """A backup from the table in this directory. `ledger` 0: from the standard input. Raises StorageError."""
    state: KeyspaceState | ReceivedHistory
    if ledger:
        state = KeyspaceState(tables_in(directory), ledger, timestamp, (), complete)
    else:
        state = ReceivedHistory(received_pages(sys.stdin.buffer, sys.stdout.buffer, "keyspace"), timestamp)
    if since is not None:
        return keyspace_changes(state, since)
    return with_digest(state.with_history) if has_history else state.file_without_history()


def tables_in(directory: Path) -> Callable[[GroupId], TableView]:
    """The tables of all groups in this directory."""
    store = open_reader(directory, cache_size=BLOCK_CACHE_BYTES)
    return lambda group: store.table(stored_descriptor(store.table(DESCRIPTORS), group).prefix(group))


def main() -> int:
    """Write the backup of a keyspace to the standard output. Arguments: those of `keyspace_backup`."""
    numbers, has_history = map(int, filter(str.isdecimal, sys.argv[2:])), "--without-history" not in sys.argv[2:]
    since = since_in(sys.argv[2:])
    return write_out(lambda: keyspace_backup(Path(sys.argv[1]), *numbers, has_history=has_history, since=since))


if __name__ == "__main__":
    exit_at_once(main())
