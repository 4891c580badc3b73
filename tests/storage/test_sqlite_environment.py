"""A whole store on SQLite in a place that can't be used. The error names the cause, and nothing counts as damage."""

from __future__ import annotations

import errno
import os
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from ostraka.errors import ConfigurationError, Corruption, StorageError
from ostraka.storage.sqlite import file
from ostraka.storage.stores import open_reader, open_without_writing, require_usable
from ostraka.storage.table.damage import marked_damage, require_no_fault_of_the_process
from tests.storage.sqlite_disk import watched_disk
from tests.storage.sqlite_files import FILE, change, opened, rows_of

on_posix = pytest.mark.skipif(sys.platform == "win32", reason="Windows has other limits and rights")


def written(path: Path) -> dict[bytes, bytes]:
    rows = {}
    with closing(opened(path)) as store:
        change(store, rows, Random(1), count=30)
    return rows


def require_refusal(path: Path, words: str, open_store=opened) -> None:
    with pytest.raises(StorageError, match=words) as raised:
        open_store(path)
    assert not isinstance(raised.value, Corruption) and "damaged" not in str(raised.value)
    with pytest.raises(StorageError, match=words):  # So `recover` stops, and salvages nothing.
        require_no_fault_of_the_process(raised.value)


def require_whole(path: Path, rows: dict[bytes, bytes]) -> None:
    with closing(opened(path)) as store:
        assert rows_of(store) == rows
    assert not marked_damage(path)


@pytest.mark.parametrize("form", ["two slashes, or a server's share", "characters of URIs"])
def test_any_spelling_of_a_path_works(tmp_path, form):
    if form == "characters of URIs":
        path = tmp_path / "a#b %41&mode=ro ü"
    else:
        path = Path(f"\\\\?\\{tmp_path}" if sys.platform == "win32" else f"/{tmp_path}")  # It is parsed like a share.
    rows = written(path)
    require_whole(path, rows)
    with closing(open_without_writing(path)) as reader:
        assert rows_of(reader) == rows


@on_posix
def test_a_path_works_up_to_the_limit_that_its_error_names(tmp_path):
    def of_length(length):
        parent = tmp_path.resolve() / ("a" * 200)
        parent = parent / ("b" * (400 - len(str(parent))))
        return parent / ("c" * (length - len(str(parent)) - 1))

    limit = 492
    longest, too_long = of_length(limit), of_length(limit + 1)
    rows = written(longest)
    words = f"its path has {limit + 1} bytes, and SQLite allows {limit}: move"
    longest.rename(too_long)
    (tmp_path / "link").symlink_to(too_long)
    for open_store in (opened, open_reader, open_without_writing):
        require_refusal(too_long, words, open_store)
    require_refusal(tmp_path / "link", words)
    too_long.rename(longest)
    require_whole(longest, rows)
    require_refusal(too_long, words)  # A new store.


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize(
    ("operation", "code", "words"),
    [
        ("map", sqlite3.SQLITE_IOERR_SHMMAP, "shared memory mappings.*: move"),
        ("map", sqlite3.SQLITE_IOERR_SHMOPEN, "shared memory mappings.*: move"),
        ("lock", sqlite3.SQLITE_IOERR_LOCK, "file locks: move"),
    ],
)
def test_a_file_system_that_lacks_something_is_named(tmp_path, is_new, operation, code, words):
    rows = {} if is_new else written(tmp_path)
    with watched_disk() as disk:
        disk.fault = lambda failing, name: code if failing == operation else 0
        require_refusal(tmp_path, words)
    require_whole(tmp_path, rows)


@on_posix
def test_a_volume_on_which_sqlite_declines_its_wal_is_refused(tmp_path, monkeypatch):
    """On macOS, SQLite chooses such locks for some network volumes."""
    connect = sqlite3.connect
    monkeypatch.setattr(sqlite3, "connect", lambda name, **named: connect(f"{name}&vfs=unix-dotfile", **named))
    require_refusal(tmp_path, "shared memory mappings")


@pytest.mark.parametrize(
    ("code", "failures"),
    [(sqlite3.SQLITE_IOERR_READ, 1), (sqlite3.SQLITE_IOERR_CORRUPTFS, 1), (sqlite3.SQLITE_IOERR_READ, 1000)],
    ids=["a timeout", "a moment of EIO", "lasting timeouts"],
)
def test_failed_reads_at_the_start_are_no_damage_without_a_bad_sector(tmp_path, code, failures):
    rows, codes = written(tmp_path), iter([code] * failures)
    with watched_disk() as disk:
        disk.fault = lambda operation, name: next(codes, 0) if operation == "read" else 0
        if failures > 1:
            require_refusal(tmp_path, "can't be read, but has no bad sector")
        else:
            opened(tmp_path).close()
    require_whole(tmp_path, rows)


def test_a_bad_sector_at_the_start_is_damage(tmp_path, monkeypatch):
    def unreadable(path, *arguments, **named):
        if path.name == FILE:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return real(path, *arguments, **named)

    written(tmp_path)
    real = Path.open
    monkeypatch.setattr(Path, "open", unreadable)
    with watched_disk() as disk, pytest.raises(Corruption):
        disk.fault = lambda operation, name: sqlite3.SQLITE_IOERR_READ if operation == "read" else 0
        opened(tmp_path)


def test_a_file_that_can_only_be_read_is_no_damage(tmp_path, monkeypatch):
    """SQLite then opens it for reading. `os.access` does not know Windows' access lists."""
    rows, connect = written(tmp_path), sqlite3.connect
    with monkeypatch.context() as patch:
        patch.setattr(sqlite3, "connect", lambda name, **named: connect(name.replace("mode=rw", "mode=ro"), **named))
        require_refusal(tmp_path, "readonly")
    require_whole(tmp_path, rows)


@on_posix
def test_a_lack_of_descriptors_is_named(tmp_path):
    import resource

    written(tmp_path)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        with pytest.raises(StorageError) as raised:
            file.Connection(tmp_path, "mode=ro")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert os.strerror(errno.EMFILE) in str(raised.value) and not isinstance(raised.value, Corruption)


def test_a_library_that_would_reject_the_statements_is_refused(tmp_path, monkeypatch):
    written(tmp_path)
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 7, 17))
    with pytest.raises(ConfigurationError, match=r"needs SQLite 3\.16"):
        require_usable(tmp_path)
