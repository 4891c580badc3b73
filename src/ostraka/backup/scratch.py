"""Temporary directories for copies of backups. Those of killed processes don't add up.

As with `WholeFile`, each has a locked file, and the next process deletes those whose lock is free. Otherwise a few
interrupted restores would leave no space for the next attempt.
"""

from __future__ import annotations

import errno
import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import Final

from ostraka.errors import StorageError

if sys.platform != "win32":
    import fcntl

_PREFIX: Final = "ostraka-scratch-"
_LOCK: Final = "lock"


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """A private directory in TMPDIR. Raises OSError."""
    for other in Path(gettempdir()).glob(f"{_PREFIX}*"):
        _delete_if_abandoned(other)
    with TemporaryDirectory(prefix=_PREFIX) as directory, Path(directory, f"{_LOCK}.new").open("xb") as lock:
        if sys.platform != "win32":
            with suppress(OSError):  # The file gets its name only if it is locked.
                fcntl.flock(lock, fcntl.LOCK_EX)
                os.rename(lock.name, Path(directory, _LOCK))
        yield Path(directory)


@contextmanager
def naming_full_tmpdir() -> Iterator[None]:
    """For work that writes only to TMPDIR. If that is full, raise a StorageError that says so."""
    try:
        yield
    except (OSError, StorageError) as error:
        # RocksDB's errors have only a text.
        if any(os.strerror(code) in str(error) for code in (errno.ENOSPC, errno.EDQUOT)):
            raise StorageError(
                f"{gettempdir()} is full: set TMPDIR to a directory with room for a copy of the data; nothing was "
                "changed"
            ) from error
        raise


def _delete_if_abandoned(directory: Path) -> None:
    with suppress(OSError):
        if sys.platform != "win32" and directory.lstat().st_uid == os.geteuid():
            with (directory / _LOCK).open("r+b") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(directory)
