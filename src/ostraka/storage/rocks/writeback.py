"""Sends RocksDB's new files to the disk while they grow.

Otherwise a whole file stays in the kernel's cache until RocksDB syncs it, and the syncs of the log wait behind all of
it. RocksDB has the option `bytes_per_sync` for this, but rocksdict's wheels are built without the system call for it.

Nothing depends on these writes: RocksDB still syncs each file, and this sync reports all errors.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import threading
from pathlib import Path
from typing import Final

from ostraka.system.c_library import c_function

INTERVAL: Final = 0.01  # Seconds between two rounds.
IDLE_ROUNDS: Final = 50  # A file that has not grown for this many rounds is complete.

_BEGIN_WRITING: Final = 2  # SYNC_FILE_RANGE_WRITE. It doesn't wait, so it takes no error away from a later sync.
_sync_file_range = c_function("sync_file_range")  # Only Linux.


class Writeback:
    """Follows the new files of one directory, with a thread that runs only while files grow."""

    def __init__(self, path: Path) -> None:
        self._path: Final = path
        self._known = self._names()
        self._listed_at = 0  # The directory's time of change when `_known` was read.
        self._growing: Final[dict[str, tuple[int, int]]] = {}  # The size of each file, and its rounds without growth.
        self._closed: Final = threading.Event()
        self._running: Final = threading.Lock()  # Held while there is a worker. Several threads may ask for one.
        self._worker: threading.Thread | None = None

    def expect_files(self) -> None:
        """Follow the files of a flush or compaction that begins now, and those of the compactions that it causes."""
        if _sync_file_range is None or not self._running.acquire(blocking=False):
            return
        worker = threading.Thread(target=self._follow, name="ostraka-writeback", daemon=True)
        try:
            worker.start()
        except RuntimeError:  # Python 3.12 starts no thread at its end. Syncs work without it.
            self._running.release()
        else:
            self._worker = worker

    def close(self) -> None:
        self._closed.set()
        if self._worker is not None:
            self._worker.join()

    def write_new_data(self) -> bool:
        """Do one round. Returns True if a file may still grow. Raises OSError if the directory can't be read."""
        if (changed_at := self._path.stat().st_mtime_ns) != self._listed_at:
            names = self._names()
            self._growing.update(dict.fromkeys(names - self._known, (0, 0)))
            self._known, self._listed_at = names, changed_at
        for name in list(self._growing):
            written, idle = self._growing.pop(name)
            with contextlib.suppress(FileNotFoundError):  # A compaction has replaced it.
                if (size := (self._path / name).stat().st_size) > written:
                    _begin_writing(self._path / name, written, size)
                    self._growing[name] = size, 0
                elif idle < IDLE_ROUNDS:
                    self._growing[name] = written, idle + 1
        return bool(self._growing)

    def _follow(self) -> None:
        idle = 0
        with contextlib.suppress(OSError):
            while idle < IDLE_ROUNDS and not self._closed.wait(INTERVAL):
                idle = 0 if self.write_new_data() else idle + 1
        self._running.release()

    def _names(self) -> set[str]:
        return {name for name in os.listdir(self._path) if name.endswith(".sst")}


def _begin_writing(path: Path, start: int, stop: int) -> None:
    assert _sync_file_range is not None
    with path.open("rb", buffering=0) as file:
        _sync_file_range(file.fileno(), ctypes.c_int64(start), ctypes.c_int64(stop - start), _BEGIN_WRITING)
