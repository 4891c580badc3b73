"""Damaged stores: a store with damaged or unreadable blocks is marked, and replaced at the next start.

A store detects damage when it reads a block. Then it gets a marker file, and the process ends. The next
process renames the directory, and begins an empty store, which is filled from the write-ahead log or from the other
members. An unreadable file is first read once more, because the connection to the disk may have failed only for a
moment, and perhaps on all members at once.
"""

from __future__ import annotations

import contextlib
import errno
import re
import shutil
from pathlib import Path
from typing import Final

from ostraka.errors import Corruption, NewerFormat, StorageError
from ostraka.system.error_texts import is_unrecognised_io_error, mentions
from ostraka.system.files import replace

ASIDE: Final = ".damaged"
"""Suffix of the directory of a damaged store."""

SQLITE_FILE: Final = "rows.sqlite"
"""The main file of a store on SQLite."""

_MARK: Final = "DAMAGED"
_SECTOR_BYTES: Final = 4096

_UNREADABLE: Final = frozenset(getattr(errno, name, errno.EIO) for name in ("EIO", "EBADMSG", "EUCLEAN"))
"""The codes for a bad sector, and for blocks whose checksums the file system itself finds wrong."""

_ERRORS_OF_THE_PROCESS: Final = errno.EACCES, errno.EPERM, errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOSPC

_UNKNOWN_FORMAT: Final = re.compile(r"unsupported format_version: (\d{1,2}) in (\S+)")
_HIGHEST_FORMAT: Final = 15  # RocksDB counts its formats one by one, so a number above this is damage.


class EnvironmentFailure(StorageError):
    """A store has failed because of its path, its file system or a lack of resources. Its files may be whole."""


def storage_error(path: Path, error: Exception) -> Exception:
    """Convert an error of RocksDB to one of Ostraka's, and mark the store if the error shows damage.

    RocksDB's errors are plain `Exception` objects. Their text begins with the kind of the error. An OSError comes from
    rocksdict's own file.
    """
    if type(error) is not Exception and not isinstance(error, OSError):
        return error
    text = str(error)
    newer = _UNKNOWN_FORMAT.search(text)
    if newer and int(newer[1]) <= _HIGHEST_FORMAT:
        return NewerFormat(
            f"the table in {path} was written by a newer RocksDB: {newer[2]} has format {newer[1]}, which this one "
            "can't read; start Ostraka with the rocksdict that wrote it; nothing was changed"
        )
    damaged = text.startswith("Corruption")
    if damaged or mentions(text, *_UNREADABLE):
        note_damage(path, text)
    if damaged:
        return Corruption(f"the table in {path} is damaged: {text}")
    return StorageError(f"the table in {path} failed: {text}")


def note_damage(path: Path, text: str) -> None:
    """Mark the store. Unless the text begins with "Corruption", the next start first reads the files again."""
    with contextlib.suppress(OSError):  # Without the marker file, the next start finds the damage again.
        (path / _MARK).write_text(text, "utf-8")


def opening_error(path: Path, error: Exception) -> Exception:
    """Convert an error that RocksDB raised when the store was opened. Raises Corruption if the store can't be read."""
    failure = storage_error(path, error)
    require_undamaged(path)
    return failure


def require_no_fault_of_the_process(error: Exception) -> None:
    """Raise StorageError if a command could not read a store for a lack of rights or resources."""
    if mentions(str(error), *_ERRORS_OF_THE_PROCESS) or is_unrecognised_io_error(str(error)):
        raise StorageError(
            f"{error}. This is no sign of damage: run the command as a user who may read all files, with enough "
            "memory, room in TMPDIR, and a high limit of open files (ulimit -n)"
        ) from error
    if isinstance(error, EnvironmentFailure):
        raise error


def is_damage_of_files(damage: str) -> bool:
    """True if this `marked_damage` names a file. Otherwise rows are wrong although their checksums are right."""
    return SQLITE_FILE in damage or re.search(r"\.sst|MANIFEST|CURRENT", damage) is not None


def require_undamaged(path: Path) -> None:
    """Raise Corruption if the store is known to be damaged. Raises OSError."""
    try:
        damage = _damage(path)
    except OSError as error:
        if error.errno not in _UNREADABLE:
            raise
        damage = str(error)
    if damage:
        raise Corruption(f"the table in {path} is damaged: {damage}")


def marked_damage(path: Path) -> str:
    """Read the damage that `mark_damaged` or an earlier process has recorded; "" if there is none."""
    mark = path / _MARK
    return mark.read_text("utf-8") if mark.exists() else ""


def mark_damaged(path: Path, reason: str) -> Corruption:
    """Mark a store whose contents are wrong although its checksums are right, so that the next start replaces it.

    Returns the error that ends this process. Raises OSError if the store can't be marked.
    """
    (path / _MARK).write_text(f"Corruption: {reason}", "utf-8")
    return Corruption(f"the table in {path} is damaged: {reason}; start this member again: it fills a new table")


def _damage(path: Path) -> str:
    """The known damage of the store; "" if there is none."""
    mark = path / _MARK
    if mark.exists():
        text = mark.read_text("utf-8")
        if text.startswith("Corruption") or any(is_unreadable(file) for file in path.iterdir() if str(file) in text):
            return text
        mark.unlink()
    for pattern in ("CURRENT", "MANIFEST-*"):  # Without CURRENT, RocksDB would begin a new table.
        if any(path.glob("*.sst")) and not any(path.glob(pattern)):
            return f"{pattern} is missing, though there is data"
    return ""


def is_unreadable(file: Path) -> bool:
    """True if the file has a bad sector."""
    try:
        with file.open("rb") as opened:
            while opened.read(1 << 20):
                pass
    except OSError as error:
        return error.errno in _UNREADABLE
    return False


def readable_start(file: Path) -> bytes:
    """The content of a file up to its first bad sector. Raises OSError for other failures."""
    content = bytearray()
    try:
        with file.open("rb", buffering=0) as opened:
            while block := opened.read(_SECTOR_BYTES):
                content += block
    except OSError as error:
        if not is_bad_sector(error):
            raise
    return bytes(content)


def is_bad_sector(error: OSError) -> bool:
    return error.errno in _UNREADABLE


def set_aside(path: Path) -> Path:
    """Rename a damaged store, and delete an earlier one. Raises OSError."""
    aside = path.with_name(path.name + ASIDE)
    shutil.rmtree(aside, ignore_errors=True)
    replace(path, aside)
    return aside
