"""Without SQLite, `Pages` finds the records that SQLite has."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from random import Random

import pytest

from ostraka.storage.sqlite import file
from ostraka.storage.sqlite.pages import Pages
from tests.storage.sqlite_files import FILE, WAL, flip, reserve_bytes

LAYOUTS = [(4096, 0), (4096, 12), (512, 32), (1024, 0), (2048, 255), (8192, 8), (65536, 0)]  # Page, reserved bytes.


def sizes_for(usable):
    """Sizes of records around the limits of a leaf, and of the first overflow page."""
    return [0, 1, 100, *range(usable - 46, usable - 26), usable * 10 // 9, 2 * usable - 42, 2 * usable - 32, 100_000]


def found_records(path):
    pages = Pages(path)
    return sorted(map(pages.record, pages.cells()))


@pytest.mark.parametrize(("page_bytes", "reserved"), LAYOUTS)
@pytest.mark.parametrize("wal", ["none", "whole", "cut", "flipped"])
def test_the_pages_have_the_records_of_the_last_commit(tmp_path, page_bytes, reserved, wal):
    rng, running, copy = Random(page_bytes + reserved), tmp_path / "running", tmp_path / "copy"
    running.mkdir()
    file.create(running)
    reserve_bytes(running, reserved, page_bytes)
    sizes = sizes_for(page_bytes - reserved)
    with closing(sqlite3.connect(running / FILE)) as db:
        db.executescript("pragma synchronous = off; pragma wal_autocheckpoint = 0; pragma secure_delete = off")
        for turn in range(6):
            for _ in range(120 if turn == 0 else 20):
                record = rng.randrange(300) ** rng.choice([1, 4]), rng.randbytes(rng.choice(sizes))
                db.execute("replace into records values (?, ?)", record)
            first = rng.randrange(300)
            db.execute("delete from records where id between ? and ?", (first, first + 40))
            db.commit()
            if turn == 2 or wal == "none":
                db.execute("pragma wal_checkpoint(restart)")  # Frames with an older salt stay at the end.
        shutil.copytree(running, copy, ignore=shutil.ignore_patterns("*-shm", *[WAL] * (wal == "none")))
    if wal == "cut":
        (copy / WAL).write_bytes((copy / WAL).read_bytes()[: rng.randrange(400_000)])
    elif wal == "flipped":
        flip(copy / WAL, rng.randrange(100, 400_000))
    found = found_records(copy)
    with closing(sqlite3.connect(copy / FILE)) as db:
        assert found == db.execute("select id, data from records order by id").fetchall() != []


def store_with(path, page_bytes, reserved, count):
    """Returns the records. Some pages are free, and others have gaps."""
    rng = Random(count)
    file.create(path)
    reserve_bytes(path, reserved, page_bytes)
    with closing(sqlite3.connect(path / FILE)) as db:
        db.execute("pragma secure_delete = off")
        for number in range(1, count + 1):
            size = rng.choice([20, 100, page_bytes // 2, page_bytes * 3 // 2])
            db.execute("insert into records values (?, ?)", (number, file.encode(rng.randbytes(size))))
        db.execute("delete from records where id % 7 = 3 or id between 20 and 30")
        db.commit()
        return db.execute("select id, data from records order by id").fetchall()


@pytest.mark.parametrize(("page_bytes", "reserved"), LAYOUTS)
@pytest.mark.parametrize("count", [2, 60])
def test_the_layout_is_found_although_the_header_is_wrong(tmp_path, page_bytes, reserved, count):
    records = store_with(tmp_path, page_bytes, reserved, count)
    whole = (tmp_path / FILE).read_bytes()
    for size, reserve in [(0, 0), (page_bytes % 65535, reserved ^ 4), (4096, 0), (512, reserved), (1, reserved)]:
        (tmp_path / FILE).write_bytes(whole[:16] + size.to_bytes(2) + whole[18:20] + bytes([reserve]) + whole[21:])
        assert found_records(tmp_path) == records


def test_a_leaf_that_has_lost_its_last_cell_does_not_decide_the_layout(tmp_path):
    records = store_with(tmp_path, 4096, 12, 0)
    with closing(sqlite3.connect(tmp_path / FILE)) as db, db:
        records += [(number, file.encode(bytes(5000 if number > 50 else 100))) for number in range(1, 60)]
        db.executemany("replace into records values (?, ?)", records)
    content = bytearray((tmp_path / FILE).read_bytes())
    leaf = next(at for at in range(4096, len(content), 4096) if content[at] == 13 and content[at + 4])
    content[leaf + 8 : leaf + 10] = content[leaf + 10 : leaf + 12]  # The first pointer is that of the last cell.
    (tmp_path / FILE).write_bytes(content)
    assert len({*records} - {*found_records(tmp_path)}) == 1
