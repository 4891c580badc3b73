"""A store whose file SQLite's own tools have rewritten works, or is refused with a repair. It is never damaged."""

from __future__ import annotations

import re
import shlex
import shutil
import sqlite3
from contextlib import closing
from random import Random

import pytest

from ostraka.errors import ConfigurationError, Corruption
from ostraka.storage.sqlite.salvage import ReadableNodes
from ostraka.storage.stores import open_reader, open_without_writing
from ostraka.storage.table.damage import marked_damage
from tests.storage.sqlite_files import FILE, change, flip, opened, reserve_bytes, rows_of, run_script
from tests.storage.table_steps import P, compact


def replace_by_copy(path, copy):
    with closing(sqlite3.connect(path / FILE)) as db, closing(sqlite3.connect(path / "copy")) as target:
        copy(db, target)
    (path / "copy").replace(path / FILE)


def dump(settings):
    return lambda path: replace_by_copy(
        path, lambda db, target: target.executescript(settings + "".join(db.iterdump()))
    )


def script(statements):
    return lambda path: run_script(path, statements)


def kill_a_tool(path):
    """It leaves a half-written file, and the journal that undoes that."""
    running = shutil.copytree(path, path.with_name("running"))
    with closing(sqlite3.connect(running / FILE, isolation_level=None)) as db:
        db.executescript("pragma journal_mode = delete; pragma cache_size = 1; begin; update records set data = 1")
        shutil.rmtree(path)
        shutil.copytree(running, path)
    assert (path / f"{FILE}-journal").stat().st_size > 10_000


HARMLESS = {
    "vacuum": script("vacuum"),
    "vacuum into": lambda path: replace_by_copy(path, lambda db, _: db.execute("vacuum into ?", (str(path / "copy"),))),
    ".backup": lambda path: replace_by_copy(path, sqlite3.Connection.backup),
    ".recover": dump("pragma auto_vacuum = 2;"),
    "UTF-16": dump("pragma encoding = 'UTF-16'; pragma auto_vacuum = 2;"),
    "small pages": script("pragma journal_mode = delete; pragma page_size = 512; vacuum"),
    "large pages": script("pragma journal_mode = delete; pragma page_size = 65536; vacuum; pragma journal_mode = wal"),
    "reserved bytes": lambda path: reserve_bytes(path, 12),
    "full auto_vacuum": script("pragma auto_vacuum = full"),
    "rollback journal": script("pragma journal_mode = delete"),
    "analyze": script("analyze"),
    "another table": script("create table notes (text unique); insert into notes values ('mine')"),
    "a view": script("create view sizes as select length(data) from records"),
    "a killed tool": kill_a_tool,
}
REFUSED = {
    ".dump or .clone": dump(""),
    "no auto_vacuum": script("pragma auto_vacuum = none; vacuum"),
    "an index": script("create index sizes on records (length(data))"),
    "a unique index": script('create unique index "by data" on garbage (data)'),
    "a trigger": script("create trigger stop before insert on RECORDS begin select raise(abort, 'no'); end"),
}


@pytest.fixture
def path(tmp_path):
    return tmp_path / "a $table's path"


@pytest.fixture
def rows(path):
    rows = {}
    with closing(opened(path)) as store:
        change(store, rows, Random(1))
    return rows


def require_working(path, rows):
    with closing(opened(path)) as store:
        assert rows_of(store) == rows
        with closing(open_reader(path)) as reader:  # Without a WAL, a backup would block all flushes.
            before = dict(rows)
            change(store, rows, Random(2))
            assert rows_of(reader) == before
        assert compact(store) is None
        size = (path / FILE).stat().st_size
        assert 0.4 < store.live_size(P) / size <= 1
        store.drop(P)
        assert compact(store) is None
        assert (path / FILE).stat().st_size < size
    with closing(opened(path)) as store:
        assert rows_of(store) == {}


def refusal(path):
    before = (path / FILE).read_bytes()
    with pytest.raises(ConfigurationError, match="another program has changed") as error:
        opened(path)
    assert (path / FILE).read_bytes() == before and not marked_damage(path)
    return str(error.value)


@pytest.mark.parametrize("tool", HARMLESS)
def test_a_rewritten_file_works(path, rows, tool):
    HARMLESS[tool](path)
    require_working(path, rows)


@pytest.mark.parametrize("tool", REFUSED)
def test_a_refusal_names_the_command_that_repairs_the_file(path, rows, tool):
    REFUSED[tool](path)
    [words] = re.findall(r"`sqlite3 (.*)`", refusal(path))
    file, statements = shlex.split(words)
    assert file == str(path / FILE) and words == shlex.join([file, statements])
    with closing(open_without_writing(path)) as reader:
        assert rows_of(reader) == rows
    run_script(path, statements)
    require_working(path, rows)


@pytest.mark.parametrize(
    ("alteration", "undoing"),
    [
        ("records rename to mine", "mine rename to records"),
        ("records rename data to mine", "records rename mine to data"),
        ("garbage add mine", "garbage drop mine"),
    ],
)
def test_an_altered_table_is_refused_until_that_is_undone(path, rows, alteration, undoing):
    run_script(path, f"alter table {alteration}")
    assert f"a table `{alteration.split()[0]}`" in refusal(path)
    run_script(path, f"alter table {undoing}")
    require_working(path, rows)


def test_a_flipped_bit_that_turns_auto_vacuum_off_is_damage(path, rows):
    flip(path / FILE, 55, 2)
    with pytest.raises(Corruption):
        opened(path)


@pytest.mark.parametrize("has_header", [True, False])
@pytest.mark.parametrize("tool", [tool for tool in HARMLESS | REFUSED if tool != "a killed tool"])
def test_a_salvage_reads_a_rewritten_file(path, rows, tool, has_header):
    (HARMLESS | REFUSED)[tool](path)
    if not has_header:
        with (path / FILE).open("r+b") as file:
            file.write(bytes(512))
    found = ReadableNodes(path)
    assert dict(found.items(b"", b"\xff")) == rows and not found.holes
