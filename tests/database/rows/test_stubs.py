"""A large value is stored once, and no reply, digest or row shows a difference."""

from random import Random

import msgspec
import pytest

from ostraka.database import commands as c
from ostraka.database import mvcc, results
from ostraka.database.deletions import steps
from ostraka.database.rows.table import MvccTable
from ostraka.errors import Corruption
from ostraka.storage.rocks import store as rocks_store
from ostraka.storage.table.memory_store import UNLIMITED, MemoryStore
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.database.rows.change_rows import original_of
from tests.database.rows.indexed_histories import MISSES, IndexedHistory
from tests.database.rows.table_histories import KEYS, WEIGHTS, Changing, ChangingInMemory
from tests.storage.table_model import PREFIXES, SEEDS, between
from tests.storage.table_steps import LOOPS, P
from tests.stores import needs_rocksdb

LARGE = bytes(10_000)


@pytest.fixture
def history(tmp_path, monkeypatch):
    """A table during a held upgrade."""
    monkeypatch.setattr(rocks_store, "MISSES_BEFORE_INDEX", MISSES)
    monkeypatch.setattr(rocks_store, "INDEX_PAGES", 3)
    made = IndexedHistory(tmp_path)
    made.store.use_newest_format(with_stubs=False)
    yield made
    made.store.close()
    LOOPS.clear()


def stubs(history):
    return [key for key in KEYS if mvcc.is_stub(history.store.read(P + key) or b"")]


@pytest.mark.parametrize("lease", [0, 0xC1, -0x3F, int.from_bytes(b"\xc1" * 8, signed=True)])
@pytest.mark.parametrize("size", [1, 300, 70_000])
def test_no_client_can_write_a_row_that_looks_like_a_stub(lease, size):
    pair = c.KeyValue(b"\xc1" * size, 2, 3, 4, b"\xc1" * size, lease)
    row = mvcc.next_header(None, mvcc.encode_change_id(3, 0)) + msgspec.msgpack.encode(pair)
    stub = mvcc.stub_of(row)
    assert mvcc.is_stub(stub) and not mvcc.is_stub(row)
    assert mvcc.decode_metadata(stub) == msgspec.structs.replace(pair, value=b"")
    for part in (mvcc.key_of, mvcc.version_of, mvcc.full_size, mvcc.row_cost, mvcc.summarize):
        assert part(stub) == part(row)
    with pytest.raises(msgspec.DecodeError):
        mvcc.decode_pair(stub)


@needs_rocksdb
def test_a_held_upgrade_stores_rows_as_earlier_releases_do(history):
    history.change([b"c1"], LARGE)
    history.change([b"c2"], 2 * LARGE)
    history.reopen()
    stored = history.store._families.common
    assert stored[b"\0format"] == b"7" and stored[P + b"c1"] == history.rows[b"c1"]
    assert stored[P + b"c2"] == history.store.reference(P + original_of(2))


def test_a_refresh_turns_older_copies_and_references_into_stubs(history):
    for key, value in zip(KEYS, (LARGE, 2 * LARGE, b"small"), strict=False):
        history.change([key], value)
    history.store.use_newest_format()
    for _ in history.table.refresh_copies():
        history.table.commit()
    history.reopen()
    assert stubs(history) == KEYS[:2]
    history.check()


@needs_rocksdb
def test_large_rows_leave_the_index_of_an_earlier_release(history, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(rocks_store, "LARGE_ROW_BYTES", rocks_store.MIN_REFERRED_BYTES)
        history.reopen()
        history.outdate()
        history.change(KEYS, LARGE)
    history.reopen()
    history.store.use_newest_format()
    assert history.outdated() == KEYS
    history.check()
    history.change(KEYS[:2], LARGE)
    history.change(KEYS[1:3], b"small")
    history.compact()
    history.reopen()
    assert stubs(history) == KEYS[:1]
    history.check()


def test_scans_and_pins_keep_the_values_that_a_compaction_removes(history):
    history.store.use_newest_format()
    history.change(KEYS, LARGE)
    expected, scan, pinned = between(history.rows, b"c", b"d"), history.table.scan(b"c", b"d"), history.table.pin()
    history.change(KEYS, b"later")
    history.compact()
    assert list(scan) == list(pinned.scan(b"c", b"d")) == expected


def test_a_missing_original_is_corruption(history):
    history.store.use_newest_format()
    history.change([b"c1"], LARGE)
    history.store.write({P + original_of(1): None})
    with pytest.raises(Corruption):
        history.table.get(b"c1")
    with pytest.raises(Corruption):
        list(history.table.scan(b"c", b"d"))


def test_the_rows_of_another_machine_stay_whole(history):
    history.store.use_newest_format()
    history.table.put(b"counter", LARGE)
    history.table.commit()
    assert history.store.read(P + b"counter") == LARGE


def random_command(chance, revision):
    key, end = sorted([b"%x" % each for each in chance.sample(range(16), 2)])
    value, lease = chance.randbytes(chance.choice([1, 300, 5000, 13_000])), chance.choice([0, 0, 1])
    past = chance.randint(max(1, revision - 15), revision)
    only = chance.choice([{}, {"keys_only": True}, {"keys_only": True}, {"count_only": True}])
    options = {"limit": chance.choice([0, 2]), "revision": chance.choice([0, past]), "sort_target": chance.randrange(5)}
    weights = {
        c.Put(chance.choice([key, end]), value, lease): 30,
        c.Put(key, value, lease, prev_kv=True): 2,
        c.Put(key, lease=lease, ignore_value=True): 2,
        c.Put(key, value, ignore_lease=True): 2,
        c.Range(key, chance.choice([b"", end, b"\0"]), **only, **options): 15,
        c.DeleteRange(key, end, prev_kv=chance.random() < 0.2): 3,
        c.LeaseGrant(1, 1000): 4,
        c.LeaseRevoke(1): 1,
        c.Compact(past): 2,
        c.Sweep(): 5,
    }
    return chance.choices(list(weights), list(weights.values()))[0]


@pytest.mark.medium
@pytest.mark.parametrize("misses", [UNLIMITED, 20], ids=["plain", "indexed"])
@pytest.mark.parametrize("seed", range(3))
def test_replicas_with_and_without_stubs_agree_after_each_command(seed, misses, monkeypatch):
    """The sizes of the values decide where a deletion pauses, and whether a read is refused."""
    for name in ("ROWS_PER_ENTRY", "MIN_ROWS", "ROWS_PER_STEP"):
        monkeypatch.setattr(steps, name, 3)
    monkeypatch.setattr(results, "MAX_READ_ROWS", 15)
    chance, store = Random(seed), MemoryStore(lambda callback: callback(), misses)
    new, old = LocalDatabase(MvccTable(store, P, seed * 5000)), LocalDatabase(DictTable())
    command, seen = c.ClusterVersion(c.COMMAND_VERSION), 0
    for number in range(400):
        assert new.do(command) == old.do(command)
        if isinstance(command, c.Range):
            assert new.database.read(command, new.table) == old.database.read(command, old.table)
        assert new.database.digest(new.table) == old.database.digest(old.table)
        store.use_newest_format(with_stubs=number > 50)
        if chance.random() < 0.7:
            assert list(new.table.pin().scan(b"c", None)) == list(old.table.scan(b"c", None))
        seen += any(mvcc.is_stub(row) for _, row in store.items(P + b"c", P + b"d", False))
        command = random_command(chance, old.read(key=b"a").revision)
    assert seen > 200


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "seed"),
    [*((Changing, seed) for seed in range(SEEDS // 3)), *((ChangingInMemory, seed) for seed in range(SEEDS))],
)
def test_tables_with_stubs_do_the_same_as_sorted_maps(kind, seed, tmp_path):
    chance = Random(seed)
    compared = kind(tmp_path, chance)
    for number, step in enumerate(chance.choices(list(WEIGHTS), list(WEIGHTS.values()), k=500)):
        compared.store.use_newest_format(with_stubs=number > 100)
        step(compared, chance.choice(PREFIXES[:2]))
    compared.reopen(PREFIXES[0])
    compared.store.close()
