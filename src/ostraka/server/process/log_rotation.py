"""Rotation of the server's log files by size: --enable-log-rotation.

The standard library's `RotatingFileHandler` renames and deletes the files, but does not write them. It would not notice
a rotation by another process of --processes, and would bypass the thread of `log_queue`.

Evidence: tests/server/process/test_logs.py.
"""

from __future__ import annotations

import fcntl
import io
import itertools
import os
import sys
from contextlib import closing
from typing import Any, Final

from ostraka.server.process.config import LogRotation


class RotatingFile(io.FileIO):
    """A log file that is renamed to `PATH.1` before a message would make it too large. Processes may share it."""

    def __init__(self, path: str, rotation: LogRotation) -> None:
        super().__init__(path, "a")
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
        """Switch to the file that has the path now. A new one is no more accessible than the former one."""
        if not self._is_current():
            mode = os.fstat(self.fileno()).st_mode & 0o777
            with io.FileIO(self._path, "a", opener=lambda path, flags: os.open(path, flags, mode)) as current:
                os.dup2(current.fileno(), self.fileno(), inheritable=False)

    def _rotate(self) -> None:
        from logging.handlers import RotatingFileHandler  # Imported late to save memory.

        fcntl.flock(self, fcntl.LOCK_EX | fcntl.LOCK_NB)
        try:
            if self._is_current():  # Another process may have been faster.
                unused = next(number for number in itertools.count(1) if not os.path.exists(f"{self._path}.{number}"))
                kept = min(unused, self._rotation.max_backups or unused)  # The handler has no value for "keep all".
                for number in reversed(range(kept + 1, unused)):  # The limit may have been higher before.
                    os.remove(f"{self._path}.{number}")
                with closing(RotatingFileHandler(self._path, backupCount=kept, delay=True)) as handler:
                    handler.doRollover()
        finally:
            fcntl.flock(self, fcntl.LOCK_UN)
