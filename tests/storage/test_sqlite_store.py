"""The store on SQLite: its tree, its space, and other processes."""

from __future__ import annotations

import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from random import Random
from threading import Event

import pytest

from ostraka.errors import NewerFormat
from ostraka.storage.sqlite import file, tree
from ostraka.storage.stores import open_reader, open_without_writing
from ostraka.system.whole_files import directory_size
from tests.database.large_results import MB, at_most
from tests.seeds import long_search, share
from tests.storage.sqlite_files import FILE, WAL, change, contents_of, free_held_space, opened, rows_of
from tests.storage.table_steps import P, compact, flush


def ids_below(store, ref):
    children = store.load(ref).values if ref.height else ()
    return [ref.id, *[number for child in children for number in ids_below(store, child)]]


def require_no_leak(store):
    assert compact(store) is None
    stored = [number for (number,) in store._connection.run("select id from records where id > 0")]
    assert stored == sorted(ids_below(store, store._root))
    assert store._connection.run("pragma freelist_count") == [(0,)]


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(share(6)))
def test_a_high_tree_and_its_views_do_the_same_as_sorted_maps(tmp_path, seed, monkeypatch):
    monkeypatch.setattr(tree, "NODE_BYTES", 200)
    rng, rows, views, heights = Random(seed), {}, [], set()

    def key():
        return bytes([rng.choice(b"abc"), *rng.choices(b"\0ab\xff", k=rng.randrange(7))])

    settings = {"memtable": rng.choice([64 << 10, 64 << 20]), "cache_size": rng.choice([0, 1 << 20])}
    with closing(opened(tmp_path, **settings)) as store:
        for _ in range(100):
            step = rng.choice(["put"] * 5 + ["delete", "drop", "flush", "view", "release"])
            if step == "put":
                batch = {key(): rng.randbytes(rng.choice([0, 5, 20, 300])) for _ in range(rng.choice([1, 10, 300]))}
                store.write(dict(batch))
                rows = rows | batch
            elif step == "delete":
                gone = dict.fromkeys([key(), *rng.sample(sorted(rows), int(len(rows) * rng.random()))])
                store.write(dict(gone))
                rows = {name: value for name, value in rows.items() if name not in gone}
            elif step == "drop":
                store.drop(prefix := key()[: rng.choice([1, 2])])
                rows = {name: value for name, value in rows.items() if not name.startswith(prefix)}
            elif step == "flush":
                rng.choice([flush, compact])(store)
            elif step == "view":
                views.append((store.view(), rows))
            elif views:
                del views[rng.randrange(len(views))]
            heights.add(store._root.height)
            for view, shown in [(store, rows), *views]:
                start, stop, reverse = key(), key(), rng.random() < 0.5
                expected = sorted([row for row in shown.items() if start <= row[0] < stop], reverse=reverse)
                assert list(view.items(start, stop, reverse)) == expected
            name = key()
            assert store.read(name) == rows.get(name)
            size = sum(len(other + value) for other, value in rows.items() if other.startswith(name[:2]))
            assert store._size(name[:2]) == size
        views = view = None
        require_no_leak(store)
    with closing(opened(tmp_path)) as store:
        assert rows_of(store) == rows and max(heights) >= 3


def test_sparse_leaves_are_merged_and_their_space_is_returned(tmp_path):
    with closing(opened(tmp_path)) as store:
        keys = [P + b"%05d" % number for number in range(20_000)]
        store.write(dict.fromkeys(keys, bytes(100)))
        flush(store)
        assert 0.9 < store.live_size(P) / (tmp_path / FILE).stat().st_size <= 1
        store.write({key: None for at, key in enumerate(keys) if at % 20})
        require_no_leak(store)
        assert len(ids_below(store, store._root)) < 150 and (tmp_path / FILE).stat().st_size < 300_000


def load_random_keys(store, rng, count, size):
    """Returns the rows. A flush follows each 50."""
    rows = {}
    for _ in range(count // 50):
        for _ in range(5):
            batch = {P + rng.randbytes(8): rng.randbytes(size) for _ in range(10)}
            rows |= batch
            store.write(batch)
        flush(store)
    return rows


@pytest.mark.medium
@pytest.mark.parametrize("size", [1000, 1500, 3000])
def test_large_rows_with_random_keys_are_saved_about_once(tmp_path, size, monkeypatch):
    saved, encode_node = [], file.encode_node

    def note(node, born):
        saved.extend(() if node.height else node.keys)
        return encode_node(node, born)

    monkeypatch.setattr(file, "encode_node", note)
    with closing(opened(tmp_path)) as store:
        rows = load_random_keys(store, Random(1), 1500, size)
        assert len(saved) < 1.3 * len(rows)
        assert rows_of(store) == rows and store._changed_bytes == 0
        require_no_leak(store)


def test_a_long_scan_reads_many_leaves_at_once_and_a_short_one_none_ahead(tmp_path):
    rows = {P + b"%04d" % number: bytes(3000) for number in range(300)}
    with closing(opened(tmp_path)) as store:
        store.write(dict(rows))
    with closing(opened(tmp_path)) as store:
        statements = []
        store._connection._db.set_trace_callback(statements.append)
        assert len([*store.keys(b"", b"\xff", 2)]) == 2
        assert sum(not node.height for node in store._recent.values()) == 2
        assert rows_of(store) == rows and len(statements) < 40


def test_the_space_that_a_view_has_kept_returns_after_its_release(tmp_path):
    with closing(opened(tmp_path, cache_size=0)) as store:
        store.write({P + b"%d" % number: bytes(10_000) for number in range(200)})
        flush(store)
        pinned = store.pin(P)
        store.drop(P)
        assert compact(store) is None
        assert len([*pinned.scan(b"", None)]) == 200
        assert store.held_space().delays_compaction
        pinned.release()
        free_held_space(store)
        assert directory_size(tmp_path) < 100_000 and not store.held_space().delays_compaction


def test_writes_do_not_wait_for_a_slow_disk_but_stall(tmp_path):
    with closing(opened(tmp_path, memtable=1 << 20)) as store:
        is_fast = Event()
        store._writer._thread.submit(is_fast.wait)
        for number in range(30):
            store.write({P + b"%d" % (number % 3): bytes([number]) * 300_000})
        assert store.stalled() and store.read(P + b"0")[0] == 27
        is_fast.set()
        flush(store)
        assert not store.stalled()


@long_search
def test_long_keys_with_a_common_beginning_need_limited_memory(tmp_path):
    """Each inner node then has whole keys."""
    with closing(opened(tmp_path, memtable=16 << 20, cache_size=8 << 20)) as store, at_most(90):
        for number in Random(1).sample(range(120), 120):
            store.write({bytes(MB) + b"%03d" % number: b""})
            if store.stalled():
                flush(store)
        assert [int(key[-3:]) for key in store.keys(b"", b"z", 1000)] == [*range(120)]


def test_a_reader_keeps_its_state_while_the_store_changes_and_shrinks(tmp_path):
    rows, rng = {}, Random(1)
    with closing(opened(tmp_path)) as store:
        change(store, rows, rng)
        store.write({P: b"not flushed"})
        with closing(open_reader(tmp_path, cache_size=0)) as reader:
            change(store, {}, rng)
            store.drop(P)
            assert compact(store) is None
            assert rows_of(reader) == rows


@pytest.mark.real("cp")
@pytest.mark.parametrize("has_wal", [False, True])
def test_a_stopped_store_is_read_without_a_change(tmp_path, has_wal):
    rows, running, copy = {}, tmp_path / "running", tmp_path / "copy"
    with closing(opened(running)) as store:
        with closing(open_reader(running)):
            change(store, rows, Random(1))
        if not has_wal:
            flush(store)
        subprocess.run(["cp", "-r", running, copy], check=True)
    assert bool((copy / WAL).stat().st_size) == has_wal
    (copy / f"{FILE}-shm").unlink()
    before = contents_of(copy)
    with closing(open_without_writing(copy)) as reader:
        assert rows_of(reader) == rows
    assert contents_of(copy) == before


def test_a_newer_format_is_refused_untouched(tmp_path):
    opened(tmp_path).close()
    with closing(sqlite3.connect(tmp_path / FILE, isolation_level=None)) as db:
        db.execute("update records set data = ? where id = 0", (file.encode([file.FORMAT + 1, "other fields"]),))
    before = (tmp_path / FILE).read_bytes()
    with pytest.raises(NewerFormat, match="start the newer version"):
        opened(tmp_path)
    assert (tmp_path / FILE).read_bytes() == before


def test_an_interrupted_creation_is_repeated(tmp_path):
    (tmp_path / file.FLUSH_MARKS).mkdir()
    (tmp_path / "new.sqlite").write_bytes(b"torn")
    with closing(opened(tmp_path)) as store:
        assert rows_of(store) == {}


def test_stubs_stay_allowed_after_a_start(tmp_path):
    for expected in (False, True):
        with closing(opened(tmp_path)) as store:
            assert store.allows_stubs() == expected
            store.use_newest_format()


FORKING = """
import gc, os, sqlite3, sys
from pathlib import Path
from ostraka.embed.forks import release_members
from ostraka.errors import StorageError
from ostraka.storage.sqlite.store import SqliteStore

path = Path(sys.argv[1])
store = SqliteStore(path, lambda callback: None, cache_size=0)
for number in range(4):
    store.write({b"%d" % key: bytes(5000) for key in range(number * 250, number * 250 + 250)})
    store.flush(print)
    if not (child := os.fork()):
        release_members([path.parent])
        assert sqlite3.connect(":memory:").execute("select 1").fetchall()
        try:
            store._connection.record(0)
        except StorageError as error:
            assert "parent of this process" in str(error)
            del store
            gc.collect()
            sys.exit(7)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    assert (path / "rows.sqlite-wal").exists() and (path / "rows.sqlite-shm").exists()
store.close()
"""


@pytest.mark.medium
@pytest.mark.real("fork")
@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
def test_a_fork_neither_uses_nor_closes_the_connections(tmp_path):
    subprocess.run([sys.executable, "-W", "ignore", "-c", FORKING, tmp_path / "table"], check=True, timeout=120)
    with closing(opened(tmp_path / "table")) as store:
        assert len(rows_of(store)) == 1000
