"""Files that appear whole or not at all, even if their writer is killed, or another process writes the same file."""

from __future__ import annotations

import contextlib
import errno
import os
import re
from pathlib import Path
from typing import BinaryIO, Final, Self

from ostraka.system.files import OPENER, delete, open_file, replace, sync_directory, sync_file
from ostraka.system.locks import lock

MAX_UNSYNCED_BYTES: Final = 2 << 20  # See `WholeFile.sync_evenly`.


class WholeFile:
    """A context manager for a new file that only its owner may read. It has a temporary name until `finish`.

    Each writer has its own temporary file, and locks it. So a file without a lock is left from a writer that was
    killed, and the next writer deletes it.
    """

    def __init__(self, path: Path) -> None:
        """Begin to write the file. Raises OSError."""
        if path.exists() and not path.is_file():
            raise OSError(errno.EINVAL, "This is not a regular file", str(path))
        self._path: Final = path
        self._synced = 0
        pattern = re.compile(re.escape(path.name) + r"\.[0-9a-f]{12}\.part")
        with contextlib.suppress(PermissionError):  # This user may only write to the directory.
            for other in path.parent.iterdir():
                if pattern.fullmatch(other.name):
                    _delete_if_abandoned(other)
        while True:
            self.temporary = path.with_name(f"{path.name}.{os.urandom(6).hex()}.part")
            self.file: BinaryIO = open(self.temporary, "xb", opener=open_file)  # noqa: SIM115
            with contextlib.suppress(OSError):  # If locks don't work, no writer deletes the file either.
                lock(self.file, wait=True)
            if self.temporary.exists():  # Another writer may have deleted it before it was locked.
                return
            self.file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        with contextlib.suppress(OSError):  # Data that is still in the buffer is not needed.
            self.file.close()
        delete(self.temporary)

    def sync_evenly(self) -> None:
        """Sync from time to time; call it after each write.

        One large sync would delay the log of a member on this disk. Raises OSError.
        """
        if self.file.tell() >= self._synced + MAX_UNSYNCED_BYTES:
            sync_file(self.file.fileno())
            self._synced = self.file.tell()

    def finish(self, replaces: bool = True) -> int:
        """Make the file durable under its name, and return its size. Raises OSError.

        `replaces`: an existing file is replaced. Otherwise it causes FileExistsError.
        """
        self.file.flush()
        sync_file(self.file.fileno())
        size = self.file.tell()
        if replaces or not self._link():
            replace(self.temporary, self._path)
        sync_directory(self._path.parent)
        return size

    def _link(self) -> bool:
        """Give the file its name, unless another one has it. False: this file system has no hard links."""
        try:
            os.link(self.temporary, self._path)
        except OSError:
            if self._path.exists():
                raise FileExistsError(errno.EEXIST, "This file exists", str(self._path)) from None
            return False
        return True


def _delete_if_abandoned(path: Path) -> None:
    with contextlib.suppress(OSError), open(path, "r+b", opener=OPENER) as file:
        lock(file)
        path.unlink()


def directory_size(path: Path, suffix: str = "") -> int:
    """Bytes of the files in this directory whose names end with the suffix."""
    size = 0
    for entry in os.scandir(path):
        try:  # On Windows, the entry's own size may be stale.
            size += os.stat(entry).st_size if entry.name.endswith(suffix) else 0
        except FileNotFoundError:
            continue  # It has just been deleted.
    return size
