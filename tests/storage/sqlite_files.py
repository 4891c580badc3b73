"""Stores on SQLite with known rows, and damage to their files."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue
from random import Random

from ostraka.storage.sqlite.store import SqliteStore
from ostraka.storage.table.damage import SQLITE_FILE
from tests.storage.table_steps import LOOPS, P, flush

FILE, WAL = SQLITE_FILE, f"{SQLITE_FILE}-wal"


def opened(path: Path, **settings) -> SqliteStore:
    loop = SimpleQueue()
    store = SqliteStore(path, loop.put, **settings)
    LOOPS[store] = loop
    return store


def free_held_space(store: SqliteStore, is_full: bool = False) -> None:
    """Do what a check of the disk does, and wait for the result."""
    store._writer._thread.submit(lambda: None).result()
    store.free_held_space(is_full)
    store._writer._thread.submit(lambda: None).result()


def rows_of(store) -> dict[bytes, bytes]:
    return dict(store.items(b"", b"\xff", False))


def change(store, rows: dict[bytes, bytes], rng: Random, count: int = 300, keys: int = 1000) -> None:
    """Put and delete random keys in the store and in `rows`, and flush."""
    sizes = rng.choices([0, 10, 200, 9000], [20, 20, 60, 2], k=count)
    batch = {P + b"%05d" % rng.randrange(keys): rng.randbytes(size) or None for size in sizes}
    store.write(dict(batch))
    flush(store)
    for key, value in batch.items():
        rows.pop(key, None) if value is None else rows.update({key: value})


def run_script(path: Path, statements: str) -> None:
    with closing(sqlite3.connect(path / FILE)) as db:
        db.executescript(statements)


def reserve_bytes(path: Path, reserved: int, page_bytes: int = 4096) -> None:
    """Rewrite a stopped store as if its SQLite reserved bytes of each page. Only the header can ask for that here."""
    with closing(sqlite3.connect(path / FILE)) as db:
        content = "".join(db.iterdump())
    (path / FILE).unlink()
    run_script(path, f"pragma page_size = {page_bytes}; pragma auto_vacuum = incremental")
    page = bytearray((path / FILE).read_bytes())
    page[20] = reserved
    page[105:107] = ((page_bytes - reserved) % 65536).to_bytes(2)  # The start of the empty schema's cells.
    (path / FILE).write_bytes(page)
    run_script(path, f"{content} pragma journal_mode = wal")
    assert (path / FILE).read_bytes()[20] == reserved


def contents_of(directory: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in directory.rglob("*")}


def flip(path: Path, offset: int, bit: int = 0) -> None:
    content = bytearray(path.read_bytes())
    content[offset] ^= 1 << bit
    path.write_bytes(content)


def damage(path: Path, rng: Random) -> None:
    content = path.read_bytes()
    offset = rng.randrange(len(content))
    kind = rng.choice(["flip", "flip", "zeros", "zeros", "cut"])
    if kind == "flip":
        flip(path, offset, rng.randrange(8))
    elif kind == "zeros":
        path.write_bytes((content[:offset] + bytes(6000) + content[offset + 6000 :])[: len(content)])
    else:
        path.write_bytes(content[: offset + 1])
