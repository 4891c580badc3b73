"""Databases with random histories, their backups, and the answers that a restore must keep."""

from __future__ import annotations

from pathlib import Path
from random import Random

from ostraka.backup.etcd_file import bbolt
from ostraka.backup.etcd_file.contents import open_backup
from ostraka.backup.restoring.restore import fill
from ostraka.backup.saving.export import MemberState, backup
from ostraka.database.commands import (
    Compact,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    Put,
    ReadStatus,
    Txn,
)
from ostraka.database.state import STATE_KEY, decode_state
from ostraka.model.requests import Members, SnapshotMeta
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
APPLIED = SnapshotMeta(3, 700, 0, Members((1,)))


def random_database(rng: Random) -> LocalDatabase:
    """A database after some hundred random commands. Its last compaction may not be finished."""
    database = LocalDatabase(DictTable())
    for _ in range(rng.randrange(400)):
        key, other = (b"k%02d" % rng.randrange(20) for _ in range(2))
        put = Put(key, rng.randbytes(rng.randrange(20)), lease=rng.choice((0, 0, 1, 2)))
        revision = database.read(**EVERYTHING).revision
        database.do(
            rng.choice(
                (
                    put,
                    put,
                    put,
                    DeleteRange(min(key, other), max(key, other)),
                    Txn(success=(Put(b"a", b""), put, DeleteRange(b"b"), Put(b"z", b""))),
                    LeaseGrant(rng.choice((1, 2)), 60),
                    LeaseRevoke(rng.choice((1, 2))) if rng.random() < 0.2 else put,
                    Compact(revision - rng.randrange(50)) if rng.random() < 0.2 else put,
                )
            )
        )
    return database


def saved(database: LocalDatabase, path: Path) -> bbolt.BboltFile:
    row = database.table.get(STATE_KEY)
    assert row is not None, "the database is empty"
    path.write_bytes(b"".join(backup(MemberState(APPLIED, decode_state(row), database.table))))
    return open_backup(path)


def restored(file: bbolt.BboltFile, bump: int | None = 0, mark_compacted: bool = False) -> LocalDatabase:
    table = DictTable()
    fill(table, lambda: None, file, bump, mark_compacted)
    return LocalDatabase(table)


def answers(database: LocalDatabase) -> list[object]:
    """All keys at each revision that can be read, and the leases with their keys."""
    status = database.database.read(ReadStatus(), database.table)
    found: list[object] = [status.revision, status.compact_revision]
    found += [database.read(**EVERYTHING, revision=each) for each in range(1, status.revision + 1)]
    return [*found, *(database.do(LeaseTimeToLive(lease, True)) for lease in (1, 2))]
