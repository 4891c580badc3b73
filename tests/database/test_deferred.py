"""Deferred copies: a key that changes often is written to the store once, and readers see no difference."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ostraka.database.mvcc import decode_pair
from ostraka.database.rows import deferred
from ostraka.database.rows.deferred import FIRST_ORIGINAL
from ostraka.database.rows.table import MvccTable
from ostraka.storage.read_only import ReadOnlyStore
from ostraka.storage.table import rocks_store
from ostraka.storage.table.backing import Batch
from tests.database.table_histories import (
    CACHE_BYTES,
    KEYS,
    WEIGHTS,
    Deferring,
    DeferringInMemory,
    History,
    unneeded_originals,
)
from tests.storage.table_model import PREFIXES, SEEDS, between, rows_of
from tests.storage.table_steps import LOOPS, P, flush


@pytest.fixture(params=["rocksdb", "memory"])
def history(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[History]:
    made = History(tmp_path if request.param == "rocksdb" else None)
    made.store.use_newest_format()
    yield made
    made.store.close()
    LOOPS.clear()


def test_a_key_is_written_once_for_many_changes(history: History, monkeypatch: pytest.MonkeyPatch) -> None:
    written: list[bytes] = []
    write = history.store.write

    def record(batch: Batch) -> None:
        written.extend(batch)
        write(batch)

    monkeypatch.setattr(history.store, "write", record)
    history.table = MvccTable(history.store, P, CACHE_BYTES)
    history.change([b"c1"], b"first")
    written.clear()
    for number in range(50):
        history.change([b"c1"], b"%d" % number)
    assert P + b"c1" not in written and history.has_extra_row()
    history.table.commit_all()
    assert written.count(P + b"c1") == 1 and history.outdated() == [] and not history.has_extra_row()


def test_a_copy_that_was_not_read_is_written_at_once(history: History) -> None:
    history.change([b"c1"], b"old")
    history.reopen()
    history.put(b"c1", b"new", reads=False)
    history.table.commit()
    assert history.outdated() == [] and not history.has_extra_row()


@pytest.mark.parametrize(("cache_size", "is_plain"), [(0, False), (CACHE_BYTES, True)])
def test_a_plain_table_and_one_without_a_cache_defer_nothing(history: History, cache_size: int, is_plain: bool) -> None:
    history.table = MvccTable(history.store, P, cache_size, is_plain)
    for value in (b"1", b"2", b"3"):
        history.change([b"c1"], value)
        assert history.outdated() == [] and not history.has_extra_row()


def test_a_copy_is_deferred_only_if_the_old_and_the_new_row_are_small(history: History) -> None:
    """The stored copy of a large row refers to its original, which a compaction may remove after the next change."""
    large = history.large_value()
    history.defer([b"c1"])
    for value, is_deferred in ((large[1:], True), (b"", True), (large, False), (large, False), (b"", False)):
        history.change([b"c1"], value)
        assert history.outdated() == ([b"c1"] if is_deferred else [])
    history.reopen()
    history.check()


def test_reads_show_deferred_copies(history: History) -> None:
    history.defer(KEYS)
    history.delete(b"c2")
    history.put(b"c3", b"pending")
    assert history.table.count(b"c", b"d", 100) == (len(KEYS) - 1, b"d")
    for start, stop in ((b"c", None), (b"c1", b"c4"), (b"a", b"c1"), (b"c6", b"h"), (b"c4", b"c4")):
        for reverse in (False, True):
            assert list(history.table.scan(start, stop, reverse)) == between(history.rows, start, stop, reverse)
    history.check()
    history.table.commit()
    history.check()


@pytest.mark.parametrize("reverse", [False, True])
def test_a_scan_shows_the_rows_at_the_time_of_its_call(history: History, reverse: bool) -> None:
    history.defer(KEYS)
    scan, expected = history.table.scan(b"c", b"d", reverse), between(history.rows, b"c", b"d", reverse)
    history.delete(b"c2")
    history.change([b"c0", b"c6"], b"later")
    history.table.commit_all()
    assert list(scan) == expected


@pytest.mark.parametrize("cause", ["size", "scan", "request", "reopening"])
def test_each_commit_writes_some_deferred_copies(history: History, cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deferred, "ROWS_PER_COMMIT", 2)
    history.defer(KEYS)
    assert not history.table._strategy.is_writing()
    match cause:
        case "size":
            monkeypatch.setattr(deferred, "MAX_DEFERRED_BYTES", 10)
            history.change(KEYS, b"newer")
            monkeypatch.setattr(deferred, "MAX_DEFERRED_BYTES", 1 << 20)
        case "scan":
            list(history.table.scan(b"c3", b"c4"))
            history.table.commit()
        case "request":
            history.table.prepare_flush()
        case "reopening":
            history.reopen()
    left = len(history.outdated())
    assert left >= len(KEYS) - 2
    while left:
        assert history.table._strategy.is_writing() and history.has_extra_row()
        history.table.commit()
        left = max(0, left - 2)
        assert len(history.outdated()) == left
    assert not history.table._strategy.is_writing() and not history.has_extra_row()


def test_each_scan_shows_the_changes_since_the_last_one(history: History) -> None:
    """Scans share a snapshot of the deferred rows."""
    history.defer(KEYS[:3])
    history.change(KEYS[3:], b"old")
    history.check()
    history.put(b"c0", b"replaced")
    history.check()
    history.put(b"c4", b"added")
    history.check()
    history.put(b"c1", bytes(history.store.min_referred_bytes))
    history.check()
    history.table.commit()
    history.check()


def test_other_reads_do_not_begin_the_writing(history: History) -> None:
    history.defer(KEYS)
    history.table.get(b"c1")
    list(history.table.scan(b"a", b"c"))
    list(history.table.scan(b"d", None))
    history.table.commit()
    assert history.outdated() == KEYS and not history.table._strategy.is_writing()


def test_commit_all_writes_all_copies(history: History, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deferred, "ROWS_PER_COMMIT", 1)
    history.defer(KEYS)
    history.table.prepare_flush()
    history.change([b"c5"], b"newer")
    history.put(b"c6", b"pending")
    history.table.commit_all()
    pinned = history.store.pin(P)
    assert dict(pinned.scan(b"", None)) == history.rows and not history.table._strategy.is_writing()
    pinned.release()


def test_reopening_finds_changed_deleted_and_recreated_keys(history: History) -> None:
    history.defer(KEYS)
    history.delete(b"c1")
    history.delete(b"c2")
    history.change([b"c3"], bytes(history.store.min_referred_bytes))
    history.change([b"c2", b"c4"], b"again")
    for _ in range(2):
        history.reopen()
        assert history.table.count(b"c", b"d", 100) == (len(KEYS) - 1, b"d")
        history.check()
    history.table.commit_all()
    assert history.outdated() == []


def test_reopening_does_not_defer_a_large_row(history: History) -> None:
    history.defer(KEYS)
    history.change([b"c1"], bytes(history.store.min_referred_bytes))
    history.reopen()
    history.put(b"c1", b"small")
    assert len(history.table._pending) == 2, "the next commit writes the original, and replaces the reference"


def test_reopening_loses_uncommitted_changes(history: History) -> None:
    history.defer(KEYS)
    committed = dict(history.rows)
    history.put(b"c1", b"lost")
    history.delete(b"c2")
    history.reopen()
    assert rows_of(history.table) == committed


def test_reopening_finds_the_copies_after_a_compaction(history: History) -> None:
    """The compaction removes the first deferred change, a deletion, and a large row that a copy has referred to."""
    history.defer(KEYS)
    history.change([b"c2"], bytes(history.store.min_referred_bytes))
    history.delete(b"c1")
    history.change([b"c0", b"c2"], b"newer")
    for key in unneeded_originals(history.rows):
        history.table.delete(key)
        del history.rows[key]
    history.table.commit()
    history.reopen()
    history.check()


@pytest.mark.parametrize("commits", [1, 3, 7])
def test_changes_during_the_writing_survive(history: History, commits: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deferred, "ROWS_PER_COMMIT", 1)
    history.defer(KEYS)
    history.table.prepare_flush()
    history.table.commit()
    history.put(b"c0", b"newer")
    history.put(b"c5", b"newer")
    history.delete(b"c6")
    for _ in range(commits):
        history.table.commit()
    history.reopen()
    history.check()


def test_a_read_only_store_finds_deferred_copies(tmp_path: Path) -> None:
    history = History(tmp_path)
    with closing(history.store):
        history.store.use_newest_format()
        history.defer(KEYS)
        history.delete(b"c1")
        history.table.commit()
        flush(history.store)
        with closing(ReadOnlyStore(tmp_path)) as reader:
            assert decode_pair(reader.table(P).get(b"c0")).value == b"old"
            history.table = MvccTable(reader, P)
            history.check()


@pytest.mark.parametrize("number", [2, 4])
def test_older_formats_defer_no_copies(tmp_path: Path, number: int) -> None:
    history = History(tmp_path)
    history.use_format(number)
    history.reopen()
    with closing(history.store):
        for value in (b"1", b"2", b"3"):
            history.change(KEYS, value)
            assert history.outdated() == [] and not history.has_extra_row()
        assert history.store.read(b"\0format") == b"%d" % number
        history.store.use_newest_format()
        assert history.store.read(b"\0format") == b"%d" % rocks_store.NEWEST_FORMAT
        history.defer(KEYS)


@pytest.mark.parametrize(
    ("kind", "seed"),
    [*((Deferring, seed) for seed in range(SEEDS // 3)), *((DeferringInMemory, seed) for seed in range(SEEDS * 4))],
)
def test_tables_that_defer_copies_do_the_same_as_sorted_maps(
    kind: type[Deferring], seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance = random.Random(seed)
    monkeypatch.setattr(deferred, "ROWS_PER_COMMIT", chance.choice([1, 2, 100]))
    monkeypatch.setattr(deferred, "MAX_DEFERRED_BYTES", chance.choice([800, 1 << 20]))
    compared = kind(tmp_path, chance)
    compared.store.use_newest_format()
    has_deferred = False
    for step in chance.choices(list(WEIGHTS), list(WEIGHTS.values()), k=500):
        prefix = chance.choice(PREFIXES[:2])
        step(compared, prefix)
        has_deferred |= compared.store.read(prefix + FIRST_ORIGINAL) is not None
    compared.reopen(PREFIXES[0])
    compared.store.close()
    assert has_deferred
