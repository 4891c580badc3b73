"""Locks that show other processes that a SQLite store is open, whatever its own process does with the files.

SQLite's locks are POSIX locks. A process loses all of them when it closes any descriptor of the file, as
`shutil.copytree` does. The next process would take itself for the only one, and do the damage below. So the store
repeats SQLite's two lasting locks with a kind that belongs to one opening.

A system without open file description locks, such as FreeBSD, gets POSIX locks that each flush renews. That protects
against a backup, which begins with a flush, unless the program reads the files at that moment. On any POSIX system, a
program can still cancel the short locks of a running statement. That matters only if a backup opens the file within the
same statement, and checksums then show any wrong read.

Follows:  sqlite.org/walformat.html, "WAL Locks"; sqlite.org/fileformat2.html, "The Lock-Byte Page".
Evidence: tests/storage/test_sqlite_locks.py.
"""

from __future__ import annotations

import os
import weakref
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from ostraka.storage.table.damage import SQLITE_FILE
from ostraka.system.locks import HAS_POSIX_LOCKS, holder_of_bytes, share_bytes

_INDEX_FILE: Final = f"{SQLITE_FILE}-shm"
_LOCKED_BYTES: Final = {
    SQLITE_FILE: range(0x4000_0002, 0x4000_0200),  # Without this lock, a connection that closes deletes the WAL.
    _INDEX_FILE: range(128, 129),  # Without this one, a connection that opens truncates the index, which is mapped.
}
_BYTES_OF_READERS: Final = range(123, 128)  # In the index. Each read transaction locks one of them.


class OwnerLocks:
    """Take them after the first connection has read: before, it would trust an index that a crash has left."""

    def __init__(self, path: Path) -> None:
        """Raises OSError."""
        with ExitStack() as on_failure:
            names = _LOCKED_BYTES if HAS_POSIX_LOCKS else ()
            self._files = {name: on_failure.enter_context((path / name).open("rb", buffering=0)) for name in names}
            self.renew()
            on_failure.pop_all()
        _held.add(self)

    def renew(self) -> None:
        """Call this before another process opens the store, since some systems have only POSIX locks."""
        for name, opened in self._files.items():
            share_bytes(opened.fileno(), _LOCKED_BYTES[name])

    def reading_process(self) -> int:
        """The id of another process with a read transaction; 0 if none is known."""
        return holder_of_bytes(self._files[_INDEX_FILE].fileno(), _BYTES_OF_READERS) if self._files else 0

    def close(self) -> None:
        """Call this after the last connection is closed, since it cancels SQLite's locks, too."""
        files, self._files = self._files, {}
        for opened in files.values():
            opened.close()


_held: Final[weakref.WeakSet[OwnerLocks]] = weakref.WeakSet()


def _in_child() -> None:
    """The locks stay with the parent. Otherwise they would last as long as its last child."""
    for locks in _held:
        locks.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_in_child)
