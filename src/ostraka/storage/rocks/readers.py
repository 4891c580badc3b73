"""Other processes that read a table, such as backups. They keep its files open, so replaced files keep their space.

Each holds a shared lock on the table's directory. Without such locks in the file system, readers go unnoticed.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from pathlib import Path

from ostraka.system.locks import locked_directory, using_directory


def reading(path: Path) -> AbstractContextManager[None]:
    """Count as a reader of the table in this directory."""
    return using_directory(path)


def has_readers(path: Path) -> bool:
    try:
        with locked_directory(path):
            return False
    except OSError as error:
        return isinstance(error, BlockingIOError)
