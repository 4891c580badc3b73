"""The store on SQLite with damaged files, crashes, and a failing disk."""

from __future__ import annotations

import shutil
import sqlite3
import subprocess
import sys
import time
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import pytest

from ostraka.errors import Corruption, Overloaded, StorageError
from ostraka.storage.sqlite import file
from ostraka.storage.stores import open_reader, open_without_writing
from ostraka.storage.table.damage import marked_damage
from tests.seeds import IS_SOAK, share
from tests.storage.sqlite_disk import after_power_cut, watched_disk
from tests.storage.sqlite_files import FILE, WAL, change, flip, free_held_space, opened, rows_of
from tests.storage.table_steps import LOOPS, P, compact

pytestmark = pytest.mark.medium


def written(path: Path, flushes: int = 4) -> dict[bytes, bytes]:
    rows, rng = {}, Random(1)
    with closing(opened(path)) as store:
        for _ in range(flushes):
            change(store, rows, rng)
    return rows


def with_long_wal(path: Path) -> dict[bytes, bytes]:
    """The files after a crash during a backup: the last flushes are only in the WAL."""
    running = path.with_name("running")
    rows, rng = written(running), Random(2)
    with closing(opened(running)) as store, closing(open_reader(running)):
        for _ in range(3):
            change(store, rows, rng, count=30)
        store._writer._thread.submit(lambda: None).result()
        shutil.copytree(running, path)
    assert (path / WAL).stat().st_size > 100_000
    return rows


def is_noticed(path: Path, rows: dict[bytes, bytes]) -> bool:
    """Read all rows, write, and read them again. Returns False if all were right, and True after a Corruption."""
    rows = dict(rows)
    try:
        with closing(opened(path)) as store:
            assert rows_of(store) == rows
            store.write(dict.fromkeys([*rows][::3], b"new"))
            rows |= dict.fromkeys([*rows][::3], b"new")
            if failure := compact(store):
                raise failure
        with closing(opened(path)) as store:
            assert rows_of(store) == rows
    except Corruption:
        with pytest.raises(Corruption):  # So the next start replaces it.
            opened(path)
        return True
    return False


@pytest.mark.parametrize("target", ["anywhere", "the structure of pages", "the WAL"])
def test_a_flipped_bit_is_harmless_or_noticed(tmp_path, target):
    whole, copy, rng, outcomes = tmp_path / "whole", tmp_path / "copy", Random(3), Counter()
    rows, name = (with_long_wal(whole), WAL) if target == "the WAL" else (written(whole), FILE)
    size = (whole / name).stat().st_size
    for _ in range(1000 if IS_SOAK else 25):
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(whole, copy)
        offset = rng.randrange(size)
        if target == "the structure of pages":
            offset = rng.choice([rng.randrange(120), 4095 - rng.randrange(200), offset // 4096 * 4096 + offset % 14])
        flip(copy / name, offset, rng.randrange(8))
        outcomes[is_noticed(copy, rows)] += 1
    print(outcomes)
    assert outcomes[True] > 3


@pytest.mark.parametrize("place", ["write version", "column"])
def test_damage_that_only_a_write_meets_is_noticed_by_the_next_start(tmp_path, place):
    """SQLite's own check finds nothing wrong with these files."""
    rows = written(tmp_path)
    flip(tmp_path / FILE, (tmp_path / FILE).read_bytes().index(b"data blob") if place == "column" else 18, 2)
    assert is_noticed(tmp_path, rows)


def test_an_outdated_page_is_noticed(tmp_path):
    """The disk has lost a write, so the page is whole, and has an earlier node."""
    whole, rng = tmp_path / "whole", Random(4)
    rows, before = written(whole), (whole / FILE).read_bytes()
    with closing(opened(whole)) as store:
        rows |= {key: rng.randbytes(len(rows[key])) for key in [*rows][::50]}
        store.write(dict(rows))
    after = (whole / FILE).read_bytes()
    changed = [at for at in range(0, len(before), 4096) if before[at : at + 4096] != after[at : at + 4096]]
    noticed = 0
    for at in changed[:: 1 if IS_SOAK else 4]:
        copy = shutil.copytree(whole, tmp_path / str(at))
        (copy / FILE).write_bytes(after[:at] + before[at : at + 4096] + after[at + 4096 :])
        noticed += is_noticed(copy, rows)
    assert noticed > 3


def test_a_whole_node_in_the_place_of_another_is_noticed(tmp_path):
    rows = written(tmp_path)
    with closing(sqlite3.connect(tmp_path / FILE, isolation_level=None)) as db:
        db.execute("update records set data = (select data from records where id = 4) where id = 5")
    assert is_noticed(tmp_path, rows)


@pytest.mark.parametrize("loss", ["WAL", "end of the WAL", "main file", "content of the main file", "all files"])
def test_lost_flushes_are_noticed_and_the_files_are_kept(tmp_path, loss):
    path = tmp_path / "table"
    with_long_wal(path)
    if loss == "end of the WAL":
        flip(path / WAL, (path / WAL).stat().st_size - 5000)
    elif loss == "content of the main file":
        (path / FILE).write_bytes(b"")
    else:
        for lost in path.glob({"WAL": WAL, "main file": FILE, "all files": f"{FILE}*"}[loss]):
            lost.unlink()
    before = {name: (path / name).read_bytes() for name in (FILE, WAL) if (path / name).exists()}
    for open_store in (open_without_writing, opened):
        with pytest.raises(Corruption if open_store is opened else StorageError):
            open_store(path)
    assert before == {name: (path / name).read_bytes() for name in before}


def test_a_store_is_kept_after_a_temporary_read_error(tmp_path):
    rows = written(tmp_path)
    with watched_disk() as disk, closing(opened(tmp_path)) as store:
        disk.fault = lambda operation, name: sqlite3.SQLITE_IOERR_READ if operation == "read" else 0
        with pytest.raises(Corruption):
            rows_of(store)
        disk.fault = lambda operation, name: 0
    assert marked_damage(tmp_path)
    assert not is_noticed(tmp_path, rows) and not marked_damage(tmp_path)


@pytest.mark.parametrize("seed", range(20 if IS_SOAK else 1))
def test_a_power_cut_leaves_the_last_flush_or_a_later_commit(tmp_path, seed, monkeypatch):
    running, rng = tmp_path / "running", Random(seed)
    rows, before = written(running), (running / FILE).read_bytes()
    states, mark_flush = [dict(rows)], file.mark_flush
    with watched_disk() as disk, monkeypatch.context() as patch:
        # A renaming may be durable at once.
        patch.setattr(file, "mark_flush", lambda *a: (disk.steps.append(("mark", "", a[1], b"")), mark_flush(*a)))
        with closing(opened(running, memtable=256 << 10)) as store:
            kept = []
            for turn in range(12):
                change(store, rows, rng, count=rng.choice([3, 100]))
                states.append(dict(rows))
                disk.steps.append(("flushed", "", len(states) - 1, b""))
                if turn in (2, 5):
                    kept.append(store.view() if turn == 2 else open_reader(running))
                elif turn == 7:
                    kept.pop().close()
                    kept.clear()
                elif turn == 9:
                    store.drop(P)
                    rows.clear()
                    states.append({})
                    assert compact(store) is None
    near_syncs = [at + side for at, step in enumerate(disk.steps) if step[0] != "write" for side in (0, 1)]
    for end in rng.sample(near_syncs, share(60)) + rng.sample(range(len(disk.steps)), share(30)):
        steps, copy = disk.steps[:end], tmp_path / "copy"
        shutil.rmtree(copy, ignore_errors=True)
        last = {operation: number for operation, _, number, _ in steps}
        (copy / file.FLUSH_MARKS).mkdir(parents=True)
        mark_flush(copy, last.get("mark", 0))
        (copy / FILE).write_bytes(after_power_cut(before, FILE, steps, rng))
        (copy / WAL).write_bytes(after_power_cut(b"", WAL, steps, rng))
        with closing(opened(copy)) as store:
            assert rows_of(store) in states[last.get("flushed", 0) :], end
            assert compact(store) is None


WRITER = """
import sys
from pathlib import Path
from random import Random
from ostraka.storage.sqlite.store import SqliteStore

store, rng = SqliteStore(Path(sys.argv[1]), lambda callback: callback(), memtable=1 << 20), Random()
first = int(store.read(b"number") or 0)
for number in range(first + 1, first + 5000):
    rows = {b"k%d" % key: b"%d " % number * 100 for key in range(number % 7, 700, 7)}
    store.write(rows | {b"number": b"%d" % number})
    if rng.random() < 0.3:
        rng.choice([store.flush, store.compact])(lambda failure, number=number: failure or print(number, flush=True))
"""


@pytest.mark.real("kill -9")
def test_a_killed_process_leaves_the_last_flush_or_a_later_commit(tmp_path):
    rng = Random(5)
    for _ in range(200 if IS_SOAK else 4):
        with subprocess.Popen([sys.executable, "-c", WRITER, tmp_path], stdout=subprocess.PIPE) as process:
            flushed = [process.stdout.readline()]
            time.sleep(rng.random() / 10)
            process.kill()
            flushed += process.stdout.readlines()
        with closing(open_without_writing(tmp_path)) as store:
            rows = rows_of(store)
        last = int(rows.pop(b"number"))
        assert last >= max(map(int, flushed))
        numbers = {key: last - (last - key) % 7 for key in range(700)}
        assert rows == {b"k%d" % key: b"%d " % number * 100 for key, number in numbers.items() if number > 0}


def failure_of_flush(store):
    outcome = []
    store.flush(outcome.append)
    LOOPS[store].get(timeout=60)()
    return outcome[0]


@pytest.mark.parametrize("count", [1, 2, 3, 4], ids=["WAL's header", "commit", "before checkpoint", "checkpoint"])
def test_a_failed_sync_is_never_repeated(tmp_path, count):
    rows, syncs = written(tmp_path), []

    def fault(operation, name):
        syncs.extend([name] if operation == "sync" else [])
        return sqlite3.SQLITE_IOERR_FSYNC if operation == "sync" and len(syncs) == count else 0

    with watched_disk() as disk:
        store = opened(tmp_path)
        disk.fault = fault
        store.write({P: b"new"})
        assert isinstance(failure_of_flush(store), StorageError)
        assert rows_of(store) == rows | {P: b"new"}
        assert isinstance(failure_of_flush(store), StorageError) and isinstance(compact(store), StorageError)
        for refused in (lambda: store.write({P: b"later"}), store.close):
            with pytest.raises(StorageError):
                refused()
    assert disk.steps[-1][0] == "failed sync", "nothing is written or synced afterwards"
    with closing(opened(tmp_path)) as store:
        assert rows_of(store) in (rows, rows | {P: b"new"})


def test_a_flush_to_a_deleted_file_fails(tmp_path):
    store = opened(tmp_path)
    (tmp_path / FILE).unlink()
    assert "No such file" in str(failure_of_flush(store))
    with suppress(StorageError):
        store.close()


def test_a_full_disk_fails_the_flush_and_loses_no_earlier_one(tmp_path):
    rows, writes = written(tmp_path), iter(range(1000))
    with watched_disk() as disk:
        store = opened(tmp_path)
        disk.fault = lambda operation, name: sqlite3.SQLITE_FULL if operation == "write" and next(writes) > 20 else 0
        store.write(dict.fromkeys(rows, bytes(300)))
        assert "No space left on device" in str(failure_of_flush(store))
        assert not store.stalled()
        with suppress(StorageError):
            store.close()
    assert not marked_damage(tmp_path) and not is_noticed(tmp_path, rows)


def test_the_space_that_a_checkpoint_has_taken_is_no_longer_missing(tmp_path):
    """Otherwise it would count twice, and the checkpoint after a long backup would stop puts for a moment."""
    rows, final_sizes = written(tmp_path), set()

    def observe(operation, name):
        if (operation, name) == ("write", FILE):
            final_sizes.add((tmp_path / FILE).stat().st_size + store.backlog())
        return 0

    with watched_disk() as disk, closing(opened(tmp_path)) as store:
        disk.fault = lambda operation, name: sqlite3.SQLITE_FULL if (operation, name) == ("write", FILE) else 0
        change(store, rows, Random(6))
        assert store.backlog() > 0
        disk.fault = observe
        free_held_space(store)
        assert final_sizes == {(tmp_path / FILE).stat().st_size}


def test_flushes_continue_while_only_the_main_file_can_not_grow(tmp_path):
    """Otherwise a long WAL would keep a member from deleting data."""
    rows = written(tmp_path)
    with watched_disk() as disk, closing(opened(tmp_path)) as store:
        disk.fault = lambda operation, name: sqlite3.SQLITE_FULL if (operation, name) == ("write", FILE) else 0
        change(store, rows, Random(6))
        expected_size = (tmp_path / FILE).stat().st_size + store.backlog()
        assert store.backlog() > 0
        with pytest.raises(Overloaded, match="make room"):
            compact(store)
        disk.fault = lambda operation, name: 0
        free_held_space(store)
        assert store.backlog() == 0 and (tmp_path / FILE).stat().st_size == expected_size
    assert not is_noticed(tmp_path, rows)
