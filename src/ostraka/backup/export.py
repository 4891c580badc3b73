"""Converts the state of a member to a backup in etcd's format.

Follows:  etcd 3.5 to 3.7, `server/storage/schema` and `server/storage/mvcc`.
Departs:  the file has no members, since a restored cluster has new ones. It has no cluster version, so that every etcd
          from 3.5 on can restore it. It may have `own_buckets`.
Evidence: tests/backup/test_migration.py.

The server runs this module in a separate process (`python -m ostraka.backup.export`), which reads the files of the
table. So a backup does not block the server's thread, even if the state is large.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from functools import partial
from hashlib import sha256
from heapq import merge
from pathlib import Path
from typing import NamedTuple

import msgspec

from ostraka.api.packing import varint
from ostraka.backup import bbolt
from ostraka.backup.bbolt import Buckets, Row
from ostraka.backup.contents import without_history
from ostraka.backup.history import change_rows, up_to
from ostraka.backup.low_priority import lower_priority, paced
from ostraka.backup.own_buckets import own_buckets
from ostraka.backup.pages import received_pages
from ostraka.backup.users import auth_rows, role_rows, user_rows
from ostraka.backup.whole.moment import MOMENT_BUCKET, Moment
from ostraka.database import lease
from ostraka.database.access.auth import AuthState
from ostraka.database.deletions.steps import Deletions
from ostraka.database.digest import TrackedTable
from ostraka.database.mirror.actions import Phase
from ostraka.database.mirror.steps import STILL_LOADING, stored_state
from ostraka.database.rows.table import MvccTable
from ostraka.database.state import STATE_KEY, DatabaseState, decode_state
from ostraka.errors import StorageError
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.machine import Table, TableView
from ostraka.model.requests import SnapshotMeta
from ostraka.node.snapshots.state_location import APPLIED, DESCRIPTORS, decode_meta, stored_descriptor
from ostraka.storage.read_only import ReadOnlyStore


class MemberState(NamedTuple):
    """The state of a member at one position of its log."""

    applied: SnapshotMeta
    database: DatabaseState
    table: Table  # Its rows `c` may be stubs or outdated, unless it has hidden keys. Only then a backup needs them.


def read_state(directory: Path) -> MemberState:
    """The flushed state in the directory of a table. The server may be running. Raises StorageError."""
    store = ReadOnlyStore(directory)
    descriptor = stored_descriptor(store.table(DESCRIPTORS), DEFAULT_GROUP)
    table = store.table(descriptor.prefix(DEFAULT_GROUP))
    if Deletions(TrackedTable(table)).pending:
        table = MvccTable(store, descriptor.prefix(DEFAULT_GROUP))
    applied = table.get(APPLIED)
    if applied is None:
        raise StorageError(f"the table in {directory} is empty: this member has no data yet; ask another member")
    return state_at(decode_meta(applied), table)


def state_at(applied: SnapshotMeta, table: Table) -> MemberState:
    row = table.get(STATE_KEY)
    return MemberState(applied, DatabaseState() if row is None else decode_state(row), table)


def backup(state: MemberState, moment: bytes = b"", has_history: bool = True) -> Iterator[bytes]:
    """The content of the backup, in pieces. Raises StorageError."""
    if stored_state(state.table).phase is Phase.LOADING:  # The file would look complete, and might replace a good one.
        raise StorageError(STILL_LOADING.message.removeprefix("ostraka: "))
    more = [(MOMENT_BUCKET, [(b"moment", moment)])] if moment else []
    compacted_at = 0 if has_history else state.database.revision
    return with_digest(lambda: sorted([*buckets_of(state), *more], key=lambda bucket: bucket[0]), compacted_at)


def backup_with_moment(directory: Path, has_history: bool) -> Iterator[bytes]:
    """Ask the server for moments until it has not flushed again before the table is open. Raises StorageError."""
    pages = received_pages(sys.stdin.buffer, sys.stdout.buffer, "moment")
    while True:
        page = next(pages)
        state, limit = read_state(directory), msgspec.msgpack.decode(page, type=Moment).applied
        if limit is None or state.applied.index <= limit:
            return backup(state, page, has_history)


def with_digest(buckets: Callable[[], Buckets], compacted_at: int = 0) -> Iterator[bytes]:
    """A file of bbolt, and its SHA-256. `buckets`: see `bbolt.write`.

    `compacted_at`: their revision, for a file with only the present keys; 0: with their history.
    """
    digest = sha256()
    for piece in bbolt.write(partial(without_history, buckets, compacted_at) if compacted_at else buckets):
        digest.update(piece)
        yield piece
    yield digest.digest()


def buckets_of(state: MemberState) -> Buckets:
    table = state.table
    users = AuthState(TrackedTable(table))
    return (
        (b"alarm", ()),
        (b"auth", auth_rows(users)),
        (b"authRoles", role_rows(users)),
        (b"authUsers", user_rows(users)),
        (b"cluster", ()),
        (b"key", paced(up_to(state.database.revision, state.database.compact_revision, _changes(table)))),
        (b"lease", _leases(table)),
        (b"members", ()),
        (b"members_removed", ()),
        (b"meta", _meta(state.applied, state.database)),
        *own_buckets(table, users),
    )


def _changes(table: Table) -> Iterator[Row]:
    return change_rows(merge(table.scan(b"h", b"i"), Deletions(TrackedTable(table)).missing_history()))


def _leases(table: TableView) -> Iterator[Row]:
    """All leases. Each gets its full TTL again when the backup is restored, so that its owner can renew it."""
    for name, row in table.scan(b"l", b"m"):
        number = int.from_bytes(name[1:], "big", signed=True)
        yield lease_row(number, lease.decode(row).ttl)


def lease_row(number: int, ttl: int) -> Row:
    """A row of the bucket `lease`."""
    return lease.row_key(number)[1:], b"\x08" + varint(number) + b"\x10" + varint(ttl)


def _meta(applied: SnapshotMeta, database: DatabaseState) -> Iterator[Row]:
    compacted = max(database.compact_revision, 0).to_bytes(8, "big") + b"_" + bytes(8)
    yield b"consistent_index", applied.index.to_bytes(8, "big")
    if database.compact_revision >= 0 and database.sweep_from is None:
        yield b"finishedCompactRev", compacted
    if database.compact_revision >= 0:  # etcd completes an unfinished compaction when it starts.
        yield b"scheduledCompactRev", compacted
    yield b"term", max(applied.epoch, 1).to_bytes(8, "big")


def main() -> int:
    """Write the backup of the table in the given directory to the standard output."""
    directory, has_history = Path(sys.argv[1]), "--without-history" not in sys.argv[2:]
    if "--with-moment" in sys.argv[2:]:
        return write_out(lambda: backup_with_moment(directory, has_history))
    return write_out(lambda: backup(read_state(directory), has_history=has_history))


def write_out(content: Callable[[], Iterator[bytes]]) -> int:
    """Write a backup to the standard output, with a low priority. Returns the exit code."""
    lower_priority()
    try:
        with open(1, "wb", buffering=0, closefd=False) as out:
            for piece in content():
                view = memoryview(piece)
                while view:
                    view = view[out.write(view) :]
            if os.path.isfile("/dev/fd/1"):
                os.fsync(1)
    except (StorageError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
