"""Other processes that read a table, such as backups. They keep its files open, so replaced files keep their space.

Each holds a shared lock on the table's directory. Without such locks in the file system, readers go unnoticed.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


@contextmanager
def reading(path: Path) -> Iterator[None]:
    """Count as a reader of the table in this directory."""
    with _opened(path) as directory:
        with suppress(OSError):
            fcntl.flock(directory, fcntl.LOCK_SH)
        yield


def has_readers(path: Path) -> bool:
    try:
        with _opened(path) as directory:
            fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
            fcntl.flock(directory, fcntl.LOCK_UN)  # A fork may have copied the descriptor.
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
