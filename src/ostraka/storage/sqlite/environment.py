"""Causes and next steps for those errors of SQLite that are no damage. SQLite's own texts name neither.

Evidence: tests/storage/test_sqlite_environment.py.
"""

from __future__ import annotations

import errno
import os
import sqlite3
from pathlib import Path
from typing import Final

from ostraka.storage.table.damage import SQLITE_FILE
from ostraka.system.paths import MAX_PATH_LENGTH

_MOVE: Final = "move the data directory to a local file system"
NO_MAPPINGS: Final = f"SQLite needs shared memory mappings of files, which this system refuses here: {_MOVE}"

_MAX_DIRECTORY_BYTES: Final = min(512, MAX_PATH_LENGTH) - len(f"/{SQLITE_FILE}-journal")  # 512: SQLite's own limit.
_LOCK_FAILURES: Final = sqlite3.SQLITE_IOERR_LOCK, sqlite3.SQLITE_IOERR_RDLOCK, sqlite3.SQLITE_IOERR_SHMLOCK


def cause_of(code: int, file: Path, is_writer: bool) -> str:
    """Explain an error of a connection to this file; "" if nothing is known."""
    if code in (sqlite3.SQLITE_IOERR_SHMMAP, sqlite3.SQLITE_IOERR_SHMOPEN):
        return NO_MAPPINGS
    if code in _LOCK_FAILURES:
        return f"SQLite needs working file locks: {_MOVE}"
    if code & 0xFF == sqlite3.SQLITE_BUSY:
        return "another process has locked it: end that process, such as a `sqlite3` shell"
    if code & 0xFF in (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY):
        return _excess_length(file.parent) or _refusal_of_system(file, is_writer)
    return ""


def _excess_length(directory: Path) -> str:
    length = len(os.fsencode(os.path.realpath(directory)))  # SQLite follows links.
    if length <= _MAX_DIRECTORY_BYTES:
        return ""
    return (
        f"its path has {length} bytes, and SQLite allows {_MAX_DIRECTORY_BYTES}: move the data directory to a shorter "
        "path; a link does not help"
    )


def _refusal_of_system(file: Path, is_writer: bool) -> str:
    """Open the files as SQLite does, to get the system's error."""
    for suffix in ("", "-wal", "-shm"):
        try:
            file.with_name(file.name + suffix).open("r+b" if is_writer else "rb").close()
        except FileNotFoundError:
            if not os.access(file.parent, os.W_OK):  # SQLite can't create it.
                return os.strerror(errno.EACCES)
        except OSError as error:
            return error.strerror or ""
    return ""
