"""`ostraka recover` saves what is readable of a single member on SQLite. Each key is right, or in a named range."""

from __future__ import annotations

import os
import shutil
import sqlite3
from contextlib import closing
from random import Random

import pytest

from ostraka.storage.rocks import library as rocks_library
from ostraka.storage.sqlite.file import HEAD_ID, Connection
from tests.backup.damaged_members import DOUBTS, directories, recovered, wrong_keys
from tests.seeds import IS_SOAK
from tests.storage.sqlite_files import FILE, contents_of, damage, reserve_bytes

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    root = tmp_path_factory.mktemp("sqlite")
    return root, *directories(root, "sqlite")


@pytest.fixture
def old(member, tmp_path, monkeypatch):
    monkeypatch.setattr(rocks_library, "has_rocksdict", lambda: False)
    return shutil.copytree(member[0] / "crashed", tmp_path / "old")


def recover_and_check(old, expected, capsys):
    before = contents_of(old)
    result = recovered(old, old.parent, capsys)
    for part in ("default", "shop", "hits"):
        assert wrong_keys(result, expected, part) <= result.doubted[part], f"{part}\n{result.report}"
    assert contents_of(old) == before
    return result


def test_a_whole_member_loses_nothing(member, old, capsys):
    result = recover_and_check(old, member[1], capsys)
    assert not wrong_keys(result, member[1], "default") and DOUBTS not in result.report


@pytest.mark.parametrize("seed", range(300 if IS_SOAK else 6))
def test_each_key_is_right_or_in_a_named_range(member, old, seed, capsys):
    rng = Random(seed)
    for _ in range(rng.choice([1, 1, 2, 3, 6])):
        damage(old / "table" / FILE, rng)
    recover_and_check(old, member[1], capsys)


def test_a_bad_leaf_costs_at_most_a_few_keys(member, old, capsys):
    path = old / "table" / FILE
    content = path.read_bytes()
    value = next(value for value in member[1].default.values() if content.count(value) == 2)
    path.write_bytes(content.replace(value, bytes(len(value))))
    result = recover_and_check(old, member[1], capsys)
    assert 0 < len(result.doubted["default"]) < 40 and not result.doubted["shop"]


@pytest.mark.parametrize("pages", [[1], [3], [1, 2, 3]], ids=["header", "root of SQLite", "both and the pointer map"])
@pytest.mark.parametrize("reserved", [0, 12], ids=["usual", "Apple"])
def test_a_bad_page_without_records_costs_nothing(member, old, pages, reserved, capsys):
    if reserved:
        reserve_bytes(old / "table", reserved)
    with (old / "table" / FILE).open("r+b") as file:
        for page in pages:
            file.seek((page - 1) * 4096)
            file.write(bytes(4096))
    result = recover_and_check(old, member[1], capsys)
    assert not wrong_keys(result, member[1], "default") and DOUBTS not in result.report


def test_a_file_that_has_lost_its_second_half_gives_the_keys_of_the_first(member, old, capsys):
    path = old / "table" / FILE
    whole = path.read_bytes()
    os.truncate(path, len(whole) // 2)
    half = path.read_bytes()
    result = recover_and_check(old, member[1], capsys)
    values = {key: value for key, value in member[2].default.items() if len(value) > 16}
    # A key's row and its history have the value. With more copies, those in the first half may be another key's.
    kept = {key for key, value in values.items() if whole.count(value) == half.count(value) == 2}
    assert kept and not kept & wrong_keys(result, member[2], "default")


@pytest.mark.parametrize("size", [0, 5000])
def test_all_keys_are_in_doubt_if_almost_nothing_is_left(member, old, size, capsys):
    os.truncate(old / "table" / FILE, size)
    assert DOUBTS in recover_and_check(old, member[1], capsys).report


@pytest.mark.parametrize("lost", ["head", "root"])
def test_the_leaves_are_found_without_the_top_of_the_tree(member, old, lost, capsys):
    with closing(Connection(old / "table", "immutable=1")) as connection:
        number = HEAD_ID if lost == "head" else connection.head().root.id
    with closing(sqlite3.connect(old / "table" / FILE, isolation_level=None)) as db:
        db.execute("delete from records where id = ?", (number,))
    result = recover_and_check(old, member[1], capsys)
    assert DOUBTS in result.report
    assert not wrong_keys(result, member[2], "default"), "without a certain position, the log is not applied"


def test_a_table_that_has_lost_flushes_is_not_taken_for_whole(member, old, capsys):
    shutil.copy(member[0] / "after flush 1" / "table" / FILE, old / "table")
    assert DOUBTS in recover_and_check(old, member[1], capsys).report
