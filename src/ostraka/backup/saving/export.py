"""Converts the state of a member to a backup in etcd's format.

Follows:  etcd 3.5 to 3.7, `server/storage/schema` and `server/storage/mvcc`.
Departs:  the file has no members, since a restored cluster has new ones. It has no cluster version, so that every etcd
          from 3.5 on can restore it. It may have `own_buckets`.
Evidence: tests/backup/test_migration.py.

The server runs this module in a separate process (`python -m ostraka.backup.saving.export`), which reads the files
of the table. So a backup does not block the server's thread, even if the state is large.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from heapq import merge
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

import msgspec

from ostraka.backup.chains.stream import KEYS, Header, write_stream
from ostraka.backup.complete.moment import MOMENT_BUCKET, Moment
from ostraka.backup.etcd_file.bbolt import Buckets, Row, with_digest
from ostraka.backup.etcd_file.contents import lease_row, without_history
from ostraka.backup.etcd_file.history import History, last_changes
from ostraka.backup.etcd_file.own_buckets import OBJECTS, own_buckets
from ostraka.backup.etcd_file.users import auth_rows, role_rows, user_rows
from ostraka.backup.pages import received_pages
from ostraka.backup.saving.output import BLOCK_CACHE_BYTES, Write, exit_at_once, of_current_keys, since_in, write_out
from ostraka.database import layout, lease, mvcc
from ostraka.database.access.auth import AuthState
from ostraka.database.deletions.steps import Deletions
from ostraka.database.deletions.view import without_hidden
from ostraka.database.digest import TrackedTable
from ostraka.database.mirror.actions import Phase
from ostraka.database.mirror.steps import STILL_LOADING, stored_state
from ostraka.database.rows.table import MvccTable
from ostraka.database.state import STATE_KEY, DatabaseState, decode_state
from ostraka.errors import StorageError
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.machine import Table, TableView
from ostraka.model.requests import SnapshotMeta
from ostraka.node.basics.state_location import APPLIED, DESCRIPTORS, decode_meta, stored_descriptor
from ostraka.storage.index.key_index import INDEX_LOG
from ostraka.storage.stores import open_reader
from ostraka.storage.table.backing import successor

MAX_INDEX_BYTES = 64 << 20
"""Maximum size of the log of a key index that a backup loads, for about 1.5 million keys. With a larger one, the
process would double the member's memory. It then finds the current keys in the history."""


class MemberState(NamedTuple):
    """The state of a member at one position of its log."""

    applied: SnapshotMeta
    database: DatabaseState
    table: Table
    has_current_rows: bool = True  # If false, the rows `c` may be stubs or outdated.


def read_state(directory: Path, wants_current_rows: bool = False) -> MemberState:
    """The flushed state in the directory of a table. The server may be running. Raises StorageError."""
    store = open_reader(directory, cache_size=BLOCK_CACHE_BYTES)
    descriptor = stored_descriptor(store.table(DESCRIPTORS), DEFAULT_GROUP)
    table = store.table(descriptor.prefix(DEFAULT_GROUP))
    has_current_rows = bool(Deletions(TrackedTable(table)).pending) or (wants_current_rows and _has_small_index(table))
    if has_current_rows:
        table = MvccTable(store, descriptor.prefix(DEFAULT_GROUP))
    applied = table.get(APPLIED)
    if applied is None:
        raise StorageError(f"the table in {directory} is empty: this member has no data yet; ask another member")
    return state_at(decode_meta(applied), table)._replace(has_current_rows=has_current_rows)


def _has_small_index(table: TableView) -> bool:
    sizes = accumulate(len(record) for _, record in table.scan(INDEX_LOG, successor(INDEX_LOG)))
    return all(size <= MAX_INDEX_BYTES for size in sizes)


def state_at(applied: SnapshotMeta, table: Table) -> MemberState:
    row = table.get(STATE_KEY)
    return MemberState(applied, DatabaseState() if row is None else decode_state(row), table)


def backup(state: MemberState, moment: bytes = b"", has_history: bool = True) -> Iterator[bytes]:
    """The content of the backup, in chunks. Raises StorageError."""
    _require_loaded(state)
    more = [(MOMENT_BUCKET, [(b"moment", moment)])] if moment else []

    def buckets() -> Buckets:
        return sorted([*buckets_of(state), *more], key=lambda bucket: bucket[0])

    return with_digest(buckets) if has_history else _without_history(state, buckets, with_digest)


def changes_since(state: MemberState, since: int, moment: bytes = b"") -> Iterator[bytes]:
    """The `chains.stream` of the changes after a revision; 0: of the current keys. Raises StorageError."""
    _require_loaded(state)
    buckets = dict(buckets_of(state))
    header = Header(state.database.revision, state.database.compact_revision, moment, OBJECTS in buckets)
    if not since:
        return _without_history(state, partial(buckets_of, state), partial(write_stream, header))
    if not header.has_changes_since(since):
        return write_stream(header, tuple)
    buckets[KEYS] = last_changes(_changes(state.table, since + 1))
    return write_stream(header, buckets.items)


def _require_loaded(state: MemberState) -> None:
    if stored_state(state.table).phase is Phase.LOADING:  # The file would look complete, and might replace a good one.
        raise StorageError(STILL_LOADING.message.removeprefix("ostraka: "))


def _without_history(state: MemberState, buckets: Callable[[], Buckets], write: Write) -> Iterator[bytes]:
    if not state.has_current_rows:
        return write(partial(without_history, buckets, state.database.revision))
    visible = without_hidden(mvcc.without_values(state.table), Deletions(TrackedTable(state.table)).pending)
    current_rows = visible.scan(layout.CURRENT, layout.CURRENT_END)
    return of_current_keys(buckets, [(state.table, current_rows)], state.database.revision, write)


def _state_with_moment(directory: Path, wants_current_rows: bool) -> tuple[MemberState, bytes]:
    """Ask the server for moments until it has not flushed again before the table is open. Raises StorageError."""
    pages = received_pages(sys.stdin.buffer, sys.stdout.buffer, "moment")
    while True:
        page = next(pages)
        state = read_state(directory, wants_current_rows)
        limit = msgspec.msgpack.decode(page, type=Moment).applied
        if limit is None or state.applied.index <= limit:
            return state, page


def buckets_of(state: MemberState) -> Buckets:
    table = state.table
    users = AuthState(TrackedTable(table))
    return (
        (b"alarm", ()),
        (b"auth", auth_rows(users)),
        (b"authRoles", role_rows(users)),
        (b"authUsers", user_rows(users)),
        (b"cluster", ()),
        (b"key", History(partial(_changes, table), state.database.revision, state.database.compact_revision)),
        (b"lease", _leases(table)),
        (b"members", ()),
        (b"members_removed", ()),
        (b"meta", _meta(state.applied, state.database)),
        *own_buckets(table, users),
    )


def _changes(table: Table, first_revision: int = 0) -> Iterable[Row]:
    start = layout.HISTORY + mvcc.encode_change_id(first_revision, 0)
    stored, deletions = table.scan(start, layout.HISTORY_END), Deletions(TrackedTable(table))
    if all(deletion.revision < first_revision for deletion in deletions.pending):
        return stored
    return merge(stored, (row for row in deletions.missing_history() if row[0] >= start))


def _leases(table: TableView) -> Iterator[Row]:
    """All leases. Each gets its full TTL again when the backup is restored, so that its owner can renew it."""
    for name, row in table.scan(*layout.span(layout.LEASES)):
        number = int.from_bytes(name[1:], "big", signed=True)
        stored = lease.decode(row)
        yield lease_row(number, stored.ttl, bool(stored.key_ttl))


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
    return write_out(partial(_export, Path(sys.argv[1]), sys.argv[2:]))


def _export(directory: Path, flags: list[str]) -> Iterator[bytes]:
    has_history, since = "--without-history" not in flags, since_in(flags)
    wants_current_rows = not has_history and not since
    if "--with-moment" in flags:
        state, moment = _state_with_moment(directory, wants_current_rows)
    else:
        state, moment = read_state(directory, wants_current_rows), b""
    return backup(state, moment, has_history) if since is None else changes_since(state, since, moment)


if __name__ == "__main__":
    exit_at_once(main())
