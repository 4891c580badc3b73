"""Indexed copies: a change in a large table leaves the stored copy outdated, and readers see no difference."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from itertools import islice, product
from pathlib import Path
from types import SimpleNamespace

import pytest

from ostraka.database.mvcc import decode_pair, history_key, summarize
from ostraka.database.rows import indexed
from ostraka.database.rows.indexed import FIRST_UNINDEXED, INDEX_SETTINGS
from ostraka.database.rows.table import MvccTable
from ostraka.errors import Corruption, StorageError
from ostraka.storage.index.key_index import INDEX_LOG
from ostraka.storage.rocks import store as rocks_store
from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.stores import open_reader
from ostraka.storage.table.backing import Batch, successor
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.storage.table.table import Table
from tests.database.rows.change_rows import change_row, original_of
from tests.database.rows.indexed_histories import MISSES, OTHER_KEYS, IndexedHistory, visible_rows
from tests.database.rows.table_histories import (
    CACHE_BYTES,
    KEYS,
    WEIGHTS,
    Changing,
    ChangingInMemory,
    is_copy,
)
from tests.storage.table_model import PREFIXES, SEEDS, between
from tests.storage.table_steps import LOOPS, P, flush
from tests.stores import needs_rocksdb


@pytest.fixture(autouse=True)
def small_indexes(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(rocks_store, "MISSES_BEFORE_INDEX", MISSES)
    monkeypatch.setattr(rocks_store, "INDEX_PAGES", 3)
    yield
    LOOPS.clear()


@pytest.fixture(params=[pytest.param("rocksdb", marks=needs_rocksdb), "memory", "memory, puts without summaries"])
def history(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[IndexedHistory]:
    """A history without a cache, so that each read needs the index or the store."""
    made = IndexedHistory(tmp_path if request.param == "rocksdb" else None)
    made.passes_summaries = request.param != "memory, puts without summaries"
    made.store.use_newest_format()
    yield made
    made.store.close()


@pytest.fixture
def cached(history: IndexedHistory) -> IndexedHistory:
    """The same with a cache."""
    history.cache_size = CACHE_BYTES
    history.open_table()
    return history


# The beginning of an index.


def test_an_index_begins_after_enough_misses(cached: IndexedHistory) -> None:
    cached.create([b"c1", *OTHER_KEYS])
    for _ in range(3):
        cached.change(OTHER_KEYS[: MISSES - 1], b"")
        cached.table.commit()
    assert not cached.has_index()
    cached.change([b"c1"], b"")
    cached.table.commit()
    assert cached.has_index()


def test_new_keys_begin_no_index(cached: IndexedHistory) -> None:
    cached.change(OTHER_KEYS, b"")
    assert not cached.has_index()


def test_keys_that_are_read_before_their_put_begin_no_index(cached: IndexedHistory) -> None:
    cached.create(OTHER_KEYS)
    for key in OTHER_KEYS:
        cached.put(key, b"", reads=True)
        cached.table.commit()
    assert not cached.has_index()


def test_changes_of_large_rows_begin_no_index(history: IndexedHistory) -> None:
    for _ in range(2 * MISSES):
        history.change([b"c1"], history.large_value())
    assert not history.has_index()


def test_a_plain_table_begins_no_index(history: IndexedHistory) -> None:
    history.table = MvccTable(history.store, P, is_plain=True)
    history.create(OTHER_KEYS)
    history.change(OTHER_KEYS, b"")
    assert not history.has_index()


@pytest.mark.parametrize("number", [2, 4])
@needs_rocksdb
def test_older_formats_begin_no_index(tmp_path: Path, number: int) -> None:
    history = IndexedHistory(tmp_path, CACHE_BYTES)
    history.use_format(number)
    history.reopen()
    with closing(history.store):
        history.create(OTHER_KEYS)
        for value in (b"1", b"2", b"3"):
            history.change([*KEYS, *OTHER_KEYS], value)
        assert history.store.read(b"\0format") == b"%d" % number and not history.has_index()
        assert history.outdated() == []
        history.store.use_newest_format()
        history.table.commit()
        assert history.store.read(b"\0format") == b"8" and history.has_index()
        history.check()


@pytest.mark.parametrize("crashes", [False, True])
def test_commits_add_the_stored_copies_to_a_new_index(
    history: IndexedHistory, crashes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(indexed, "FILLED_ROWS", 4)
    history.change([b"c0"], history.large_value())
    history.create([*KEYS[1:], *OTHER_KEYS])
    history.change(OTHER_KEYS[:MISSES], b"")
    assert history.table._strategy._is_filling and history.table.summary(b"cY") == history.rows[b"cY"]
    for value in (b"first", b"second"):  # This key enters the index before its turn, and its copy becomes outdated.
        history.change([b"cZ"], value)
    if crashes:
        history.reopen()
        history.table.put(b"a", b"")
        history.rows[b"a"] = b""
        history.table.commit()
    while history.table._strategy._is_filling:
        history.check()
        history.table.commit()
    history.reopen()
    small = [*KEYS[1:], *OTHER_KEYS]
    assert [history.table.summary(key) for key in small] == [summarize(history.rows[key]) for key in small]
    assert history.table._strategy.summary(P + b"c0") is None and history.table.get(FIRST_UNINDEXED) is None
    history.check()


@needs_rocksdb
def test_filling_an_index_evicts_cached_blocks_and_keeps_the_capacity(tmp_path: Path) -> None:
    history = IndexedHistory(tmp_path)
    with closing(history.store) as store:
        store.use_newest_format()
        history.create([b"c%05d" % number for number in range(4000)])
        flush(store)

        def cached_after_reading_the_history() -> int:
            assert len(list(history.table.scan(b"h", b"i"))) >= 4000
            return store._cache.get_usage()

        full = cached_after_reading_the_history()
        history.change([b"c%05d" % number for number in range(MISSES)], b"")
        while history.table._strategy._is_filling:
            history.table.commit()
        drained = store._cache.get_usage()
        assert history.has_index() and drained < full <= cached_after_reading_the_history()


def test_a_completed_index_empties_the_cache_of_rows_once(cached: IndexedHistory) -> None:
    cached.create([b"c1", *OTHER_KEYS])
    cached.table.get(b"c1")
    cached.change(OTHER_KEYS, b"")
    cached.table.commit()
    assert cached.has_index() and not cached.table._cache._hot and not cached.table._cache._warm
    cached.table.get(b"c1")
    cached.change(OTHER_KEYS, b"")
    assert P + b"c1" in cached.table._cache._hot


def test_an_index_is_filled_only_with_spare_room(history: IndexedHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    history.create([*KEYS, *OTHER_KEYS])
    with monkeypatch.context() as full:
        full.setattr(history.store, "has_spare_space", lambda: False)
        history.change(OTHER_KEYS, b"")
        assert history.has_index() and not history.table._strategy._is_filling
        assert history.table.summary(b"c1") == history.rows[b"c1"]
    history.reopen()
    history.change([b"c2"], b"")
    assert history.table.summary(b"c1") == summarize(history.rows[b"c1"])


# Changes and reads.


def test_an_overwrite_reads_nothing_and_writes_no_copy(
    history: IndexedHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    history.outdate()
    reads: list[str] = []
    written: list[bytes] = []

    def record(name: str) -> None:
        method = getattr(history.store, name)

        def recorded(*arguments):
            if name == "write":
                written.extend(key for batch in arguments for key in batch)
            else:
                reads.append(name)
            return method(*arguments)

        monkeypatch.setattr(history.store, name, recorded)

    for name in ("read", "items", "keys", "view", "write"):
        record(name)
    history.open_table()
    reads.clear()
    for number in range(20):
        history.change(KEYS, b"%d" % number)
    assert reads == []
    assert sum(key.startswith(P + b"h") for key in written) == 20 * len(KEYS)
    assert all(key.startswith((P + b"h", P + INDEX_LOG)) for key in written)
    records = list(history.store.keys(P + INDEX_LOG, successor(P + INDEX_LOG), 100))
    assert len(records) < 10, "old records are deleted"


def test_the_summary_of_a_pending_change_is_the_newest(history: IndexedHistory) -> None:
    history.outdate()
    history.put(b"c1", b"pending")
    history.delete(b"c2")
    assert history.table.summary(b"c1") in (history.rows[b"c1"], summarize(history.rows[b"c1"]))
    assert history.table.summary(b"c2") is None


@pytest.mark.medium
def test_a_large_row_is_not_indexed(history: IndexedHistory) -> None:
    """The stored copy of a large row refers to its original, which a compaction removes after the next change."""
    history.outdate()
    large = history.large_value()
    for value, is_outdated in ((large[1:], True), (large, False), (large, False), (b"", False), (b"", True)):
        history.change([b"c1"], value)
        history.compact()
        assert (b"c1" in history.outdated()) == is_outdated
        history.check()
        history.reopen()
        history.check()


def test_reopening_finds_changed_deleted_and_recreated_keys(history: IndexedHistory) -> None:
    history.outdate()
    history.delete(b"c1")
    history.delete(b"c2")
    history.table.commit()
    history.delete(b"c3")
    history.change([b"c2", b"c3"], b"again")
    history.compact()
    committed = dict(history.rows)
    history.put(b"c4", b"lost")
    history.delete(b"c5")
    history.rows = committed
    history.reopen()
    history.check()


def test_scans_and_pins_show_the_rows_at_the_time_of_their_call(history: IndexedHistory) -> None:
    history.outdate()
    expected, pinned = between(history.rows, b"c", b"d"), history.table.pin()
    forward, backward = history.table.scan(b"c", b"d"), history.table.scan(b"c", b"d", True)
    assert next(forward) == expected[0]
    history.delete(b"c1")
    history.change([b"c2"], history.large_value())
    for value in (b"later", b"last"):
        history.change([b"c3", b"c7"], value)
    history.compact()
    assert list(forward) == expected[1:] and list(backward) == expected[::-1]
    assert list(pinned.scan(b"c", b"d")) == expected
    pinned.release()


# Overwrites before their commit.


@pytest.mark.parametrize("before", ["its lookup", "no lookup", "another lookup", "a pending put", "a pending deletion"])
def test_a_summary_is_used_only_after_the_lookup_of_a_copy_without_pending_writes(before: str) -> None:
    history = IndexedHistory(None)
    history.outdate()
    if before != "no lookup":
        history.table.summary(b"c1")
    match before:
        case "another lookup":
            history.table.summary(b"c2")
        case "a pending put":
            history.put_without_lookup(b"c1", history.large_value())
        case "a pending deletion":
            history.delete(b"c1")
    history.put_without_lookup(b"c1", b"newer")
    # The original rows are pending in all cases. The copy is pending unless its summary was replaced.
    assert len(history.table._pending) == {"its lookup": 1, "no lookup": 2, "another lookup": 2}.get(before, 3)
    history.check()
    history.compact()
    history.reopen()
    history.check()


@pytest.mark.parametrize("cache_size", [0, 600, CACHE_BYTES])
def test_reads_show_uncommitted_overwrites(cache_size: int) -> None:
    """In the small cache, the read of another key may move the old row to the older half."""
    history = IndexedHistory(None, cache_size)
    history.outdate()
    for value in (b"first", b"second"):
        for key in KEYS:
            for other in KEYS:
                history.table.get(key)
                history.table.get(other)
                history.put(key, value)
                assert history.table.get(key) == history.table.peek(key) == history.rows[key]
            history.check()
        history.table.commit()


@pytest.mark.parametrize("reverse", [False, True])
def test_scans_between_uncommitted_overwrites_show_the_rows_of_their_call(
    history: IndexedHistory, reverse: bool
) -> None:
    """The store never has the original rows of the first values, because their own commit deletes them."""
    history.outdate()
    pinned, at_the_pin, scans = history.table.pin(), dict(history.rows), []
    for value in (b"first", b"second", b"third"):
        scans.append((history.table.scan(b"c", b"d", reverse), between(history.rows, b"c", b"d", reverse)))
        for key in (b"c1", b"c5"):
            history.put(key, value)
    scans.append((history.table.scan(b"c", b"d", reverse), between(history.rows, b"c", b"d", reverse)))
    history.compact()
    history.change(KEYS, b"last")
    history.compact()
    for found, expected in scans:
        assert list(found) == expected
    assert dict(pinned.scan(b"\1", None)) == at_the_pin
    pinned.release()
    history.table.commit()
    history.check()


def test_a_pin_has_the_uncommitted_overwrites_before_it(history: IndexedHistory) -> None:
    history.outdate()
    history.put(b"c1", b"before")
    pinned, expected = history.table.pin(), dict(history.rows)
    history.put(b"c1", b"after")
    assert dict(pinned.scan(b"\1", None)) == expected
    pinned.release()


@pytest.mark.parametrize("scans", [False, True], ids=["no scan", "a scan after each change"])
def test_one_commit_can_overwrite_delete_and_enlarge_a_key(scans: bool) -> None:
    """Tries all sequences of three changes."""
    for changes in product(["small", "large", "delete"], repeat=3):
        history = IndexedHistory(None)
        history.outdate()
        for change in changes:
            if change != "delete":
                history.put(b"c1", history.large_value() if change == "large" else b"small")
            elif b"c1" in history.rows:
                history.delete(b"c1")
            if scans:
                history.check()
        history.compact()
        history.check()
        history.reopen()
        history.check()


def test_a_crash_loses_uncommitted_overwrites_entirely(history: IndexedHistory) -> None:
    history.outdate()
    committed = dict(history.rows)
    for key in KEYS:
        history.put(key, b"lost")
    history.check()
    history.rows = committed
    history.reopen()
    assert [history.table.summary(key) for key in KEYS] == [summarize(committed[key]) for key in KEYS]
    history.check()


# Refreshing.


def test_the_commit_after_a_scan_refreshes_the_scanned_copies(history: IndexedHistory) -> None:
    history.outdate()
    history.table.get(b"c1")
    list(history.table.scan(b"h", None))
    assert not history.table._strategy._refreshed
    list(history.table.scan(b"c2", b"c5"))
    assert history.table._strategy._refreshed and history.outdated() == KEYS
    history.table.commit()
    assert history.outdated() == [b"c0", b"c1", b"c5", b"c6"]
    list(history.table.scan(b"c2", b"c5"))
    assert not history.table._strategy._refreshed


def test_a_commit_refreshes_a_limited_number_of_bytes(history: IndexedHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    history.outdate()
    monkeypatch.setattr(indexed, "MAX_REFRESHED_BYTES", 3 * len(history.rows[b"c0"]))
    for refreshed in (3, 6, 7):
        history.scan_copies()
        history.table.commit()
        assert history.outdated() == KEYS[refreshed:]


def test_nothing_is_refreshed_without_spare_room(history: IndexedHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    history.outdate()
    monkeypatch.setattr(history.store, "has_spare_space", lambda: False)
    history.scan_copies()
    history.table.commit()
    assert history.outdated() == KEYS and not history.table._strategy._refreshed
    history.check()


@pytest.mark.parametrize("order", ["scan, change", "change, scan"])
def test_a_refresh_restores_no_deleted_key_and_replaces_no_large_row(history: IndexedHistory, order: str) -> None:
    """A scan that began before the changes finds the earlier rows, also after the changes were committed."""
    history.outdate()
    scan = history.table.scan(b"c", b"d")
    if order == "scan, change":
        list(scan)
    history.delete(b"c1")
    history.put(b"c2", history.large_value())
    history.change([b"c3"], b"newer")
    list(scan)
    history.table.commit()
    assert history.outdated() == [b"c3"]
    history.reopen()
    history.check()


@pytest.mark.parametrize("limit", ["rows", "bytes"])
def test_refresh_copies_removes_all_old_values(
    history: IndexedHistory, limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    history.outdate()
    history.compact()
    if limit == "rows":
        monkeypatch.setattr(indexed, "ROWS_PER_REFRESH", 2)
    else:
        monkeypatch.setattr(indexed, "MAX_REFRESHED_BYTES", 2 * len(history.rows[b"c0"]))
    left = len(KEYS)
    for _ in history.table.refresh_copies():
        history.table.commit()
        assert len(history.outdated()) >= left - 2
        left = len(history.outdated())
    assert [row for _, row in history.store.items(P, successor(P), False) if b"old" in row] == []
    assert history.outdated() == []


# Failures.


@pytest.mark.parametrize("is_written", [False, True])
def test_a_failed_commit_causes_no_corruption_and_no_half_state(
    history: IndexedHistory, is_written: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`is_written`: the store has the batch, although it reports an error."""
    history.outdate()
    before, pinned, write = dict(history.rows), history.table.pin(), history.store.write

    def fail(batch: Batch) -> None:
        if is_written:
            write(batch)
        raise StorageError("the disk is full")

    history.delete(b"c1")
    history.put(b"c2", b"failed")
    history.put(b"c7", b"failed")
    with monkeypatch.context() as full:
        full.setattr(history.store, "write", fail)
        with pytest.raises(StorageError, match="the disk is full"):
            history.table.commit()
    assert dict(pinned.scan(b"\1", None)) == before
    pinned.release()
    for use in (history.check, history.scan_copies, history.table.commit, history.table.pin):
        with pytest.raises(StorageError, match="interrupted a commit") as raised:
            use()
        assert not isinstance(raised.value, Corruption)
    del raised  # Its traceback may refer to iterators of the store.
    history.rows = history.rows if is_written else before
    history.reopen()
    history.check()


@pytest.mark.parametrize("read", ["get", "scan", "pin"])
@needs_rocksdb
def test_a_missing_original_row_is_corruption(tmp_path: Path, read: str) -> None:
    history = IndexedHistory(tmp_path)
    with closing(history.store):
        history.store.use_newest_format()
        history.outdate()
        history.store.write({P + history_key(history.rows[b"c1"]): None})
        reads = {
            "get": lambda: history.table.get(b"c1"),
            "scan": history.scan_copies,
            "pin": lambda: list(history.table.pin().scan(b"c", b"d")),
        }
        with pytest.raises(Corruption, match="is missing"):
            reads[read]()


@needs_rocksdb
def test_a_read_only_store_loads_the_index(tmp_path: Path) -> None:
    history = IndexedHistory(tmp_path)
    with closing(history.store):
        history.store.use_newest_format()
        history.outdate()
        history.delete(b"c1")
        history.change([b"c2"], history.large_value())
        history.compact()
        flush(history.store)
        with closing(open_reader(tmp_path)) as reader:
            assert decode_pair(reader.table(P).get(b"c0")).value == b"old"
            history.table = MvccTable(reader, P)
            history.check()


# Random steps.


class Indexing(Changing):
    """A store whose tables begin an index, and the rows that they must show."""

    def table(self, prefix: bytes) -> Table:
        return MvccTable(self.store, prefix, self.chance.choice([0, 1500, CACHE_BYTES]))

    def change(self, prefix: bytes) -> None:
        self.revision += 1
        table, rows = self.tables[prefix], self.rows[prefix]
        key, original = self.chance.choice(KEYS), original_of(self.revision)
        lookups = self.chance.choices([[key], [key, self.chance.choice(KEYS)], []], [8, 1, 1])[0]
        for each in lookups:
            assert table.summary(each) in (rows.get(each), rows.get(each) and summarize(rows[each]))
        if key in rows and self.chance.random() < 0.12:
            table.delete(key)
            rows[original] = change_row(key, self.revision, None)[1]
            table.put(original, rows[original])
            del rows[key]
        else:
            size = self.store.large_row_bytes if self.chance.random() < 0.1 else self.chance.randrange(20)
            rows[original] = rows[key] = change_row(key, self.revision, self.chance.randbytes(size))[1]
            summary = summarize(rows[key]) if self.chance.random() < 0.85 else None
            table.append_with_copy(original, key, rows[key], summary)

    def commit(self, prefix: bytes) -> None:
        super().commit(prefix)
        stored = [key.removeprefix(prefix) for key in self.store.keys(prefix, prefix + b"d", 1000)]
        assert [key for key in stored if key in KEYS] == [key for key in KEYS if key in self.rows[prefix]]

    def hold_scan(self, prefix: bytes) -> None:
        """Begin a scan of the copies, and leave its rest for later."""
        reverse, first = self.chance.random() < 0.5, self.chance.randrange(3)
        found, expected = self.tables[prefix].scan(b"c", b"d", reverse), between(self.rows[prefix], b"c", b"d", reverse)
        assert list(islice(found, first)) == expected[:first]
        self.scans.append((found, expected[first:]))

    def refresh(self, prefix: bytes) -> None:
        self.commit(prefix)
        for _ in self.tables[prefix].refresh_copies():
            self.commit(prefix)
        assert not self.has_outdated_indexed_copy(prefix)

    def reopen(self, prefix: bytes) -> None:
        self.end_scans(prefix)
        self.release(prefix)
        self.store.close()
        self.open()
        found = {prefix: visible_rows(self.tables[prefix]) for prefix in PREFIXES}
        assert found in self.commits
        self.rows = {prefix: dict(rows) for prefix, rows in found.items()}
        self.commits = [found]

    def has_outdated_indexed_copy(self, prefix: bytes) -> bool:
        read, committed = self.store.read, self.commits[-1][prefix]
        return bool(read(prefix + INDEX_SETTINGS)) and any(
            not is_copy(read(prefix + key), committed.get(key)) for key in KEYS
        )


class IndexingInMemory(Indexing, ChangingInMemory):
    """The same in memory, where `close` is a crash."""

    def __init__(self, path: Path, chance: random.Random) -> None:
        self.memory = MemoryStore(self.post, rocks_store.MISSES_BEFORE_INDEX)
        Changing.__init__(self, path, chance)


STEP_WEIGHTS = {step.__name__: weight for step, weight in WEIGHTS.items()} | {
    "hold_scan": 3,
    "scan_pins": 2,
    "refresh": 1,
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "seed"),
    [
        *(pytest.param(Indexing, seed, marks=needs_rocksdb) for seed in range(SEEDS // 3)),
        *((IndexingInMemory, seed) for seed in range(SEEDS * 4)),
    ],
)
def test_tables_with_an_index_do_the_same_as_sorted_maps(
    kind: type[Indexing], seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance = random.Random(seed)
    monkeypatch.setattr(indexed, "MAX_REFRESHED_BYTES", chance.choice([30, 1 << 20]))
    monkeypatch.setattr(rocks_store, "MISSES_BEFORE_INDEX", chance.choice([1, 4, 6]))
    compared = kind(tmp_path, chance)
    compared.store.use_newest_format()
    was_outdated = False
    for step in chance.choices(list(STEP_WEIGHTS), list(STEP_WEIGHTS.values()), k=500):
        prefix = chance.choice(PREFIXES[:2])
        getattr(compared, step)(prefix)
        was_outdated = was_outdated or compared.has_outdated_indexed_copy(prefix)
    compared.reopen(PREFIXES[0])
    compared.store.close()
    assert was_outdated


def test_an_earlier_scan_writes_no_old_value_back() -> None:
    history = IndexedHistory(None)
    history.outdate()
    scan = history.table.scan(b"c", b"d")
    history.change([b"c1"], b"newer")
    history.compact()
    for _ in history.table.refresh_copies():
        history.table.commit()
    list(scan)
    history.table.commit()
    assert history.outdated() == []


def test_a_missing_original_row_is_corruption_also_in_memory() -> None:
    history = IndexedHistory(None)
    history.outdate()
    history.store.write({P + history_key(history.rows[b"c1"]): None})
    with pytest.raises(Corruption):
        history.table.get(b"c1")


@pytest.mark.parametrize(("free_mib", "has_space"), [(120, True), (8, False)])
@needs_rocksdb
def test_spare_room_depends_on_the_size_of_the_disk(
    tmp_path: Path, free_mib: int, has_space: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(RocksStore(tmp_path, lambda callback: None)) as store:
        monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(total=160 << 20, free=free_mib << 20))
        assert store.has_spare_space() == has_space
