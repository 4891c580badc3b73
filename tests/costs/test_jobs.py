"""The bytes that backups, restores, snapshots and moves read and write, each at two sizes that are ten times apart."""

from collections import Counter

import pytest

from ostraka.backup.etcd_file.contents import open_backup
from ostraka.backup.restoring.restore import fill
from ostraka.backup.saving.export import backup, changes_since, state_at
from ostraka.backup.saving.export_keyspace import KeyspaceState, keyspace_changes
from ostraka.database.commands import Put, Range, Txn
from ostraka.database.rows.table import MvccTable
from ostraka.model.ids import SECOND
from ostraka.node.snapshots.transfer import HeldSnapshot
from ostraka.sharding.commands import BeginMove, Holding, ListHeldRanges, Split
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.transport.peers import wire
from tests.backup.random_databases import APPLIED
from tests.conftest import replaces_compiled_code
from tests.database.local_database import LocalDatabase
from tests.sharding.local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace
from tests.storage.table_steps import P

pytestmark = replaces_compiled_code

KEYS = 40
SMALL, LARGE = 100, 2000  # Sizes of values. In a `MemoryStore`, the second has stubs.
ROW_BYTES = 60  # At least the size of a row without its value.


@pytest.fixture
def work(monkeypatch):
    """The bytes of the rows that stores read and write."""
    counted = Counter()

    def note(row):
        counted["read"] += len(row or b"")
        return row

    def write(store, batch, write=MemoryStore.write):
        counted["written"] += sum(len(row or b"") for row in batch.values())
        write(store, batch)

    read, original, items = MemoryStore.read, MemoryStore.original, MemoryStore.items
    monkeypatch.setattr(MemoryStore, "read", lambda *arguments: note(read(*arguments)))
    monkeypatch.setattr(MemoryStore, "original", lambda *arguments: note(original(*arguments)))
    monkeypatch.setattr(MemoryStore, "items", lambda *arguments: ((key, note(row)) for key, row in items(*arguments)))
    monkeypatch.setattr(MemoryStore, "write", write)
    monkeypatch.setattr(MemoryStore, "live_size", lambda *_: 0)  # RocksDB knows it without reading rows.
    return counted


def writes(keys, versions, size):
    """Half of the keys belong to each group of a `LocalKeyspace`."""
    puts = [Put(b"%c%03d" % (b"ax"[number % 2], number), bytes(size)) for number in range(keys)]
    return [Txn((), tuple(puts[first : first + KEYS])) for first in range(0, keys, KEYS)] * versions


def new_store(commands=()):
    store = MemoryStore(lambda callback: callback())
    store.use_newest_format()
    table = MvccTable(store, P)
    for command in commands:
        LocalDatabase(table).do(command)
        table.commit()
    return store


def new_keyspace(commands):
    keyspace = LocalKeyspace()
    keyspace.host.store.use_newest_format()
    for command in commands:
        keyspace.run(keyspace.coordinator.execute(command))
    revision = keyspace.run(keyspace.coordinator.complete_snapshot()).timestamp
    keyspace.advance(SECOND)
    return keyspace, revision


def default_backup(commands, has_history=False):
    return backup(state_at(APPLIED, MvccTable(new_store(commands), P)), has_history=has_history)


def sharded_backup(commands):
    keyspace, revision = new_keyspace(commands)
    tables = {group.id: keyspace.host.store.table(group.snapshots.prefix) for group in keyspace.groups.values()}
    return KeyspaceState(tables.get, LEDGER, revision).file_without_history()


@pytest.mark.parametrize(("keys", "versions"), [(KEYS, 1), (KEYS, 10), (10 * KEYS, 1)])
@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize("begin", [default_backup, sharded_backup])
def test_a_scheduled_backup_reads_the_present_keys_once(work, begin, size, keys, versions):
    pieces = begin(writes(keys, versions, size))
    work.clear()
    assert len(b"".join(pieces)) > keys * size
    assert keys * size < work["read"] < keys * (1.05 * size + ROW_BYTES)


def default_increment(commands):
    state = state_at(APPLIED, MvccTable(new_store(commands), P))
    return lambda: changes_since(state, state.database.revision - 1)


def sharded_increment(commands):
    keyspace, revision = new_keyspace(commands)
    tables = {group.id: keyspace.host.store.table(group.snapshots.prefix) for group in keyspace.groups.values()}
    return lambda: keyspace_changes(KeyspaceState(tables.get, LEDGER, revision), revision - 1)


@pytest.mark.parametrize(("keys", "versions"), [(KEYS, 1), (KEYS, 10), (10 * KEYS, 1)])
@pytest.mark.parametrize("prepare", [default_increment, sharded_increment])
def test_an_incremental_backup_reads_and_sends_only_the_changes(work, prepare, keys, versions):
    save = prepare([*writes(keys, versions, LARGE), *writes(2, 1, LARGE)])
    work.clear()
    assert 2 * LARGE < len(b"".join(save())) < 2 * LARGE + 300
    assert 2 * LARGE < work["read"] < 2.3 * LARGE


@pytest.mark.parametrize("versions", [1, 10])
def test_a_backup_with_history_reads_it_twice(work, versions):
    pieces = default_backup(writes(KEYS, versions, LARGE), has_history=True)
    work.clear()
    list(pieces)
    assert 1 < work["read"] / (KEYS * versions * LARGE) < 2.1


@pytest.mark.parametrize("keys", [KEYS, 10 * KEYS])
def test_a_restore_writes_each_value_once_and_reads_none(work, keys, tmp_path):
    (tmp_path / "db").write_bytes(b"".join(default_backup(writes(keys, 1, LARGE))))
    table = MvccTable(new_store(), P, is_plain=True)
    work.clear()
    assert fill(table, table.commit, open_backup(tmp_path / "db"), None, True).keys == keys
    assert 1 < work["written"] / (keys * LARGE) < 1.1 and work["read"] < LARGE


@pytest.mark.parametrize("versions", [2, 10])
def test_a_restore_writes_no_replaced_value(work, versions, tmp_path, monkeypatch):
    monkeypatch.setattr("ostraka.backup.restoring.restore.COMMIT_CHANGES", KEYS)
    (tmp_path / "db").write_bytes(b"".join(default_backup(writes(KEYS, versions, LARGE), has_history=True)))
    table = MvccTable(new_store(), P, is_plain=True)
    work.clear()
    assert fill(table, table.commit, open_backup(tmp_path / "db"), None, True).keys == KEYS
    assert 1 < work["written"] / (KEYS * LARGE) < 1.1 and work["read"] < LARGE


@pytest.mark.parametrize("keys", [KEYS, 10 * KEYS])
def test_a_snapshot_for_a_new_member_reads_and_sends_each_value_once(work, keys):
    held = HeldSnapshot(APPLIED, new_store(writes(keys, 1, LARGE)).pin(P), 256 << 10, 0)
    work.clear()
    ask, sent = wire.ChunkRequest(1, 1, APPLIED.index, APPLIED.epoch, None, 16), 0
    while ask is not None:
        chunk, ask = held.chunk_and_rest(ask, 0)
        sent += len(chunk.pairs)
    assert chunk.last and 1 < sent / (keys * LARGE) < 1.1 and work["read"] < 1.1 * keys * LARGE


def test_a_move_of_one_key_costs_the_same_in_ten_times_larger_groups(work):
    def cost(keys):
        keyspace, revision = new_keyspace([Put(b"f", b"moved"), *writes(keys, 1, LARGE), Put(b"a")])
        coordinator, run = keyspace.coordinator, keyspace.run

        def settle():
            for _ in range(10):
                run(coordinator.tidy())
                keyspace.advance(SECOND)
            held = [keyspace.groups[group].query(ListHeldRanges()) for group in (LEFT, RIGHT)]
            assert not any(each.is_sweeping for each in held)
            return held[0].ranges

        run(coordinator.change_ranges(Split(b"c")))
        run(coordinator.compact(revision))
        settle()
        work.clear()
        run(coordinator.change_ranges(BeginMove(b"c", 1, RIGHT)))
        assert settle()[1].holding == Holding.LEFT
        assert run(coordinator.read(Range(b"f"), revision)).kvs[0].value == b"moved"
        return work.total()

    assert cost(10 * KEYS) < 1.2 * cost(KEYS) < KEYS * LARGE / 4
