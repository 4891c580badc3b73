"""Rotation of the server's log files by size: --enable-log-rotation.

The standard library's `RotatingFileHandler` renames and deletes the files, but does not write them. It would not notice
a rotation by another process of --processes, and would bypass the thread of `log_queue`.

Evidence: tests/server/basics/test_logs.py.
"""

from __future__ import annotations

import io
import itertools
import os
import sys
from contextlib import closing, suppress
from typing import Any, Final

from ostraka.server.basics.config import LogRotation
from ostraka.system.files import OPENER, open_file
from ostraka.system.locks import lock, unlock
from ostraka.system.users import set_group, set_mode_and_owner

FILE_MODE: Final = 0o640  # A log may name keys. Its group can read it, as a collector of logs must.
DIRECTORY_MODE: Final = 0o750


def create_directory_of(path: str) -> None:
    """Create the missing directories of a log file. Raises OSError."""
    directory = os.path.dirname(os.path.realpath(path))
    if not os.path.exists(directory):  # If it is no directory, opening the file gives the clearer error.
        create_directory_of(directory)
        with suppress(FileExistsError):  # Another process has been faster.
            os.mkdir(directory, DIRECTORY_MODE)


class RotatingFile(io.FileIO):
    """A log file that is renamed to `PATH.1` before a message would make it too large. Processes may share it."""

    def __init__(self, path: str, rotation: LogRotation) -> None:
        super().__init__(path, "a", opener=OPENER)
        self._path: Final = os.path.realpath(path)  # A symbolic link stays in place.
        self._rotation: Final = rotation
        self._has_failed = False

    def write(self, message: Any) -> int:
        """Append one message. If the rotation fails, the file grows, and the next message tries again."""
        try:
            self._follow_path()
            size = os.fstat(self.fileno()).st_size
            if size and size + len(message) > self._rotation.max_bytes:
                self._rotate()
                self._follow_path()
        except BlockingIOError:
            pass  # Another process is rotating the file.
        except OSError as error:
            if not self._has_failed:
                self._has_failed = True
                sys.stderr.write(f"{self._path} can't be rotated, so it grows: {error}; check its directory\n")
        return super().write(message)

    def _is_current(self) -> bool:
        """True if the path still leads to the open file."""
        try:
            return os.path.samestat(os.stat(self._path), os.fstat(self.fileno()))
        except FileNotFoundError:
            return False

    def _follow_path(self) -> None:
        """Switch to the file that has the path now. If there is none, create one like the former one."""
        if self._is_current():
            return
        former = os.fstat(self.fileno())
        create_directory_of(self._path)

        def opener(path: str, flags: int) -> int:
            try:
                descriptor = open_file(path, flags | os.O_EXCL, former.st_mode & 0o777)
            except FileExistsError:  # Another process has created it, and has chosen who may read it.
                return open_file(path, flags, former.st_mode & 0o777)
            self._copy_access(former, descriptor)
            return descriptor

        with io.FileIO(self._path, "a", opener=opener) as current:
            os.dup2(current.fileno(), self.fileno(), inheritable=False)

    def _copy_access(self, former: os.stat_result, descriptor: int) -> None:
        """Give a new file the group, mode and owner of the former one, as far as this process may."""
        try:
            if os.fstat(descriptor).st_gid != former.st_gid:
                set_group(descriptor, former.st_gid)
        except OSError as error:
            advice = "add the node's user to that group, and set the file's group again"
            sys.stderr.write(f"{self._path} has lost its group {former.st_gid}: {error.strerror}; {advice}\n")
            return  # Another group must not get the permissions that the umask has removed.
        with suppress(OSError):  # Only root can give a file away, and some file systems have no modes.
            set_mode_and_owner(descriptor, former)

    def _rotate(self) -> None:
        from logging.handlers import RotatingFileHandler  # Imported late to save memory.

        lock(self)
        try:
            if self._is_current():  # Another process may have been faster.
                unused = next(number for number in itertools.count(1) if not os.path.exists(f"{self._path}.{number}"))
                kept = min(unused, self._rotation.max_backups or unused)  # The handler has no value for "keep all".
                for number in reversed(range(kept + 1, unused)):  # The limit may have been higher before.
                    os.remove(f"{self._path}.{number}")
                with closing(RotatingFileHandler(self._path, backupCount=kept, delay=True)) as handler:
                    handler.doRollover()
        finally:
            unlock(self)
