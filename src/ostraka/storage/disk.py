"""The files of one data directory: the interface `Disk`, which a simulated disk has as well, and the real disk.

Appended data stays in the process's memory until a sync. So does the creation, renaming or removal of a file until the
directory is synced. Nothing reaches the kernel earlier. So `kill -9` loses exactly what a power cut would lose, and
tests can use one for the other.

A thread writes and syncs. But passing a sync to the thread and back takes longer than the sync of a quick disk. So
while the disk is quick, the event loop syncs small writes itself, after it has sent the turn's messages. If the disk
stalls then, it blocks the event loop, and the other members continue without this one: see `sync_watchdog`.
"""

from __future__ import annotations

import contextlib
import errno
import operator
import os
import stat
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Final, Protocol

from ostraka.errors import Corruption, DirectoryInUse
from ostraka.system.files import (
    OPENER,
    OpenDirectory,
    delete,
    replace,
    sync_data,
    sync_directory,
    write_at,
    write_through,
)
from ostraka.system.links import open_checked
from ostraka.system.locks import lock_after_exit, unlock_before_close
from ostraka.system.users import make_private_directory

Done = Callable[[OSError | None], None]
"""Called later in the event loop: with None when the data is durable, or with the error."""

Loaded = Callable[[bytes, OSError | None], None]
"""Called later in the event loop, with the data, or with the error."""

Failed = Callable[[OSError], None]
"""Called later in the event loop, and only after an error."""

Post = Callable[[Callable[[], None]], object]
"""Runs a callback in the event loop; may be called from any thread (`loop.call_soon_threadsafe`)."""

Observe = Callable[[str, float], None]
"""Called in the event loop after each sync, with the sync point and the duration in seconds."""


class File(Protocol):
    """A file that only grows."""

    def append(self, data: bytes) -> None:
        """Append this data to the file. A crash loses it, unless it was synced."""

    def sync(self, done: Done, point: str) -> None:
        """Make all appended data durable. One sync at a time. After a failure, all later syncs fail, too.

        `point` names the sync, for metrics and for tests that omit it. `done` is never called within this call.
        """

    def flush(self, point: str) -> None:
        """Sync and wait; for start-up. Raises OSError."""

    def close(self) -> None:
        """Close the file. Unsynced data is lost."""


class Files(Protocol):
    """Read access to a directory."""

    def read(self, name: str, size: int = -1, offset: int = 0) -> bytes:
        """Read at most `size` bytes from `offset` on, or up to the end of the file with -1. Raises OSError.

        With a `Disk`, use this and `names` only at start-up, with all metadata synced.
        """

    def names(self) -> list[str]:
        """The names of all files, sorted."""


def read_whole(files: Files, name: str, size: int = -1) -> bytes:
    """Read a file like `Files.read`, but report unreadable sectors as Corruption. Raises Corruption, OSError."""
    try:
        return files.read(name, size)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        raise Corruption(f"{name}, offset 0: can't be read: {error.strerror}") from error


def read_around_errors(files: Files, name: str) -> tuple[bytes, list[int]]:
    """Read a file that may have a few unreadable sectors. Raises Corruption if there are many, or in the first block.

    Returns the content with zeros in place of the unreadable blocks, and the offsets of these blocks. Raises OSError
    for other errors.
    """
    with contextlib.suppress(Corruption):
        return read_whole(files, name), []
    blocks: list[bytes] = []
    unreadable: list[int] = []
    while not blocks or blocks[-1]:
        offset = len(blocks) * BLOCK
        try:
            blocks.append(files.read(name, BLOCK, offset))
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            unreadable.append(offset)
            if offset == 0 or len(unreadable) > MAX_UNREADABLE:
                raise Corruption(f"{name}, offset {unreadable[0]}: can't be read: {error.strerror}") from error
            blocks.append(bytes(BLOCK))
    return b"".join(blocks), unreadable


class Disk(Files, Protocol):
    """A directory without subdirectories. A file is durable once both it and the directory have been synced.

    Data that can be read need not be durable, and a later sync need not make it so: after a failed sync, the kernel may
    keep the data in its cache, marked as written. That may have happened to an earlier process. So a process
    writes all its data itself: to new files, or over the content of old ones. Only `reopen` is an exception.
    """

    def create(self, name: str, size: int = 0, reuse: bool = False) -> File:
        """Create an empty file, or replace an existing one.

        `size` is the expected size. Up to there, the disk may write zeros in advance, because overwriting syncs faster
        than growing. A reader then sees zeros after the end.

        With `reuse`, the disk may overwrite the content of an existing file, instead of writing zeros in advance. A
        reader then sees zeros or old content after the end. The name of the existing file must have been synced.
        """

    def reopen(self, name: str, end: int, size: int) -> File:
        """Continue a file at the offset `end`. All its earlier syncs must have succeeded. For start-up.

        `size`: see `create`. Raises OSError if the file can't be changed in place.
        """

    def load(self, name: str, offset: int, size: int, done: Loaded) -> None:
        """Read at most `size` bytes from `offset` on, in parallel with syncs.

        The data must have been synced. `done` is never called within this call.
        """

    def overwrite(self, name: str, data: bytes, failed: Failed) -> None:
        """Replace the content of a file of one `BLOCK` in place, and sync it. A reader may see zeros after the data.

        This runs in parallel with other syncs, and its failure does not affect them. A missing file is created. After a
        crash, the content may be old, new or torn.
        """

    def rename(self, old: str, new: str) -> None:
        """Rename a file, and replace `new` if it exists."""

    def remove(self, name: str) -> None: ...

    def sync_dir(self, done: Done, point: str) -> None:
        """Make all earlier creations, renamings and removals durable. `done` also gets their errors."""

    def flush_dir(self, point: str) -> None:
        """Sync the directory and wait; for start-up. Raises OSError."""


LOCK: Final = "LOCK"
BLOCK: Final = 4096  # Bytes. The kernel reads whole pages, so with one unreadable sector, the whole page is unreadable.
MAX_UNREADABLE: Final = 16  # Blocks per file. A disk may try for many seconds to read each of them.
QUICK: Final = 0.0007
"""Average duration of syncs in seconds, up to which the event loop does them itself.

Reads wait for such a sync, while a thread costs writes a tenth or more: see docs/internals/where_the_time_goes.md.
"""
STALLED: Final = 4 * QUICK
"""Maximum duration in seconds that one sync adds to the average, so that a single stall has little effect on it."""
DECAY: Final = 0.99
"""The factor by which each sync in the thread lowers that average, so that the event loop tries again."""
DEGRADED: Final = 0.05
"""Seconds of a sync from which the thread keeps all syncs. The event loop must not try such a disk again."""
MAX_QUICK_BYTES: Final = 1 << 20
"""Maximum size of a write that the event loop syncs itself. On a busy disk, a larger one could delay heartbeats."""
_AHEAD: Final = 256 << 10  # Bytes of zeros that are written in advance at a time. A sync waits for them.
_ZEROS: Final = memoryview(bytes(_AHEAD))  # Slicing a memoryview copies nothing.
_LARGE_WRITE: Final = 128 << 10  # Bytes. No zeros follow writes from this size on: they would double the cost.
_MAX_PADDED_WRITE: Final = 1 << 20  # Bytes. Padding copies the data. Above this size, it costs more than it saves.


class ThreadDisk:
    """The real disk. One thread writes and syncs, in the order of the requests. Two others read and overwrite."""

    def __init__(
        self,
        path: str | os.PathLike[str],
        post: Post,
        observe: Observe | None = None,
        last: Post | None = None,
        watch: Callable[[Callable[[], None]], None] = operator.call,
    ) -> None:
        """Create the directory `path` if it is missing, and lock it. Raises DirectoryInUse, OSError.

        `last` runs a callback at the end of the event loop's turn (`LoopClock.call_last`). Without it, the thread does
        all syncs. `watch` runs each sync that the event loop does itself.
        """
        self.path: Final = Path(path).absolute()
        make_directories(self.path)
        self._lock: Final = _lock(self.path)
        self.directory: Final = OpenDirectory(self.path)
        self._post: Final = post
        self._last: Final = last
        self._watch: Final = watch
        self._observe: Final = observe
        self._pace = 0.0  # Average duration of syncs in the event loop, in seconds; decays while the thread syncs.
        self._handed = 0  # Number of jobs that were given to the thread, and are not reported as done yet.
        self._queued = 0  # Number of jobs that wait for the end of the event loop's turn.
        self._closed = False
        self._metadata: list[Callable[[], None]] = []  # Changes of the directory since its last sync.
        self._failure: OSError | None = None  # The directory's error. Used only by the thread.
        self._jobs: Final[SimpleQueue[Callable[[], None] | None]] = SimpleQueue()
        self._reads: Final[SimpleQueue[Callable[[], None] | None]] = SimpleQueue()
        self._overwrites: Final[SimpleQueue[Callable[[], None] | None]] = SimpleQueue()
        self._next_content: Final[dict[str, bytes]] = {}  # For each file that waits in `_overwrites`.
        self._next_content_lock: Final = threading.Lock()
        self._threads: Final = [
            threading.Thread(target=_work, args=(jobs,), name=name, daemon=True)
            for jobs, name in (
                (self._jobs, "ostraka-disk"),
                (self._reads, "ostraka-disk-reads"),
                (self._overwrites, "ostraka-disk-overwrites"),
            )
        ]
        for thread in self._threads:
            thread.start()

    def create(self, name: str, size: int = 0, reuse: bool = False) -> File:
        file = _ThreadFile(self, name, size, reuse)
        self._metadata.append(file.create)
        return file

    def reopen(self, name: str, end: int, size: int) -> File:
        file = _ThreadFile(self, name, size, reuse=False)
        self.run(partial(file.reopen, end))
        return file

    def read(self, name: str, size: int = -1, offset: int = 0) -> bytes:
        self._settled()
        return _read_at(self.path / name, offset, size)

    def load(self, name: str, offset: int, size: int, done: Loaded) -> None:
        self._reads.put(partial(self._load, name, offset, size, done))

    def overwrite(self, name: str, data: bytes, failed: Failed) -> None:
        assert len(data) <= BLOCK, f"{name}: {len(data)} bytes are more than a block"
        with self._next_content_lock:
            is_queued = name in self._next_content  # A slow disk skips contents, so that it never falls behind.
            self._next_content[name] = data
        if not is_queued:
            self._overwrites.put(partial(self._overwrite, name, failed))

    def names(self) -> list[str]:
        self._settled()
        return sorted(entry.name for entry in os.scandir(self.path) if entry.is_file() and entry.name != LOCK)

    def rename(self, old: str, new: str) -> None:
        directory = self.directory
        self._metadata.append(partial(replace, directory.locate(old), directory.locate(new), directory.descriptor))

    def remove(self, name: str) -> None:
        # It may be missing: an operator who needs space may have deleted a retained segment.
        self._metadata.append(partial(delete, self.directory.locate(name), self.directory.descriptor))

    def sync_dir(self, done: Done, point: str) -> None:
        metadata, self._metadata = self._metadata, []
        self.submit(partial(self._sync_metadata, metadata), done, point)

    def flush_dir(self, point: str) -> None:
        metadata, self._metadata = self._metadata, []
        self.run(partial(self._sync_metadata, metadata))

    def close(self) -> None:
        """Wait for the thread's jobs, and unlock the directory. Unsynced data is lost."""
        self._closed = True
        for jobs in (self._jobs, self._reads, self._overwrites):
            jobs.put(None)
        for thread in self._threads:
            thread.join()
        self.directory.close()
        unlock_before_close(self._lock)
        os.close(self._lock)

    def submit(self, job: Callable[[], None], done: Done, point: str) -> None:
        """Run `job` on the thread, and then `done` in the event loop."""
        self._handed += 1
        self.run_later(partial(self._work_on, job, done, point))

    def submit_quick(self, job: Callable[[], None], done: Done, point: str) -> None:
        """Run `job` like `submit`, but in the event loop itself while the disk is quick and the thread is idle."""
        if self._last is None or self._handed or self._pace > QUICK:
            self._pace *= DECAY
            self.submit(job, done, point)
        else:
            self._queue(partial(self._work_here, job, done, point))

    def run_later(self, job: Callable[[], None]) -> None:
        """Run `job`, which can't fail, on the thread after all earlier jobs."""
        if self._queued:
            self._queue(partial(self._jobs.put, job))
        else:
            self._jobs.put(job)

    def _queue(self, act: Callable[[], None]) -> None:
        assert self._last is not None, "or nothing would wait in the loop"
        self._queued += 1
        self._last(partial(self._take_turn, act))

    def _take_turn(self, act: Callable[[], None]) -> None:
        self._queued -= 1
        if not self._closed:
            act()

    def run(self, job: Callable[[], None]) -> None:
        """Run `job` on the thread and wait. Raises its OSError."""
        outcome: Future[None] = Future()
        self._jobs.put(partial(_fulfil, outcome, job))
        outcome.result()

    def _settled(self) -> None:
        assert not self._metadata, f"{self.path}: read while created, renamed or removed files are not synced"

    def _work_on(self, job: Callable[[], None], done: Done, point: str) -> None:
        failure, seconds = _timed(job)
        with contextlib.suppress(RuntimeError):  # The event loop is closed, so no caller waits for the result.
            self._post(partial(self._take_back, done, failure, point, seconds))

    def _take_back(self, done: Done, failure: OSError | None, point: str, seconds: float) -> None:
        self._handed -= 1
        if seconds > DEGRADED:
            self._pace = min(self._pace / DECAY, STALLED)
        self._finish(done, failure, point, seconds)

    def _work_here(self, job: Callable[[], None], done: Done, point: str) -> None:
        failure, seconds = _timed(partial(self._watch, job))
        self._pace += (min(seconds, STALLED) - self._pace) / 8
        self._finish(done, failure, point, seconds)

    def _load(self, name: str, offset: int, size: int, done: Loaded) -> None:
        data, failure = b"", None
        try:
            data = _read_at(self.path / name, offset, size)
        except OSError as error:
            failure = error
        with contextlib.suppress(RuntimeError):  # The event loop is closed, so no caller waits for the result.
            self._post(partial(done, data, failure))

    def _overwrite(self, name: str, failed: Failed) -> None:
        with self._next_content_lock:
            data = self._next_content.pop(name)
        try:
            self._write_block(name, data)
        except OSError as error:
            with contextlib.suppress(RuntimeError):  # The event loop is closed, so no caller waits for the result.
                self._post(partial(failed, error))

    def _write_block(self, name: str, data: bytes) -> None:
        """Write and sync the first block of a file. Raises OSError."""
        descriptor = open_checked(
            self.directory.locate(name), os.O_WRONLY | os.O_CREAT, 0o600, self.directory.descriptor
        )
        try:
            if not os.fstat(descriptor).st_size:
                sync_directory(self.path)  # A sync of `self.directory` could hide an error from the log.
            # For a part of a block, the kernel would first read the old one, which may be unreadable.
            _write_all(descriptor, data.ljust(BLOCK, b"\0"), 0)
            sync_data(descriptor)
        finally:
            os.close(descriptor)

    def _finish(self, done: Done, failure: OSError | None, point: str, seconds: float) -> None:
        if self._observe is not None:
            self._observe(point, seconds)
        done(failure)

    def _sync_metadata(self, metadata: list[Callable[[], None]]) -> None:
        if self._failure is not None:
            raise self._failure
        try:
            for operation in metadata:
                operation()
            self.directory.sync()
        except OSError as error:
            self._failure = error
            raise


class _ThreadFile:
    """A file of a ThreadDisk. The event loop uses the first four fields, the writing thread the others."""

    def __init__(self, disk: ThreadDisk, name: str, size: int, reuse: bool) -> None:
        self._disk: Final = disk
        self._gathered: list[bytes] = []
        self._busy = False
        self._closed = False
        self._name: Final = name
        self._descriptor = -1
        self._held: list[bytes] = []  # Data that is written when the file is created: at the directory's next sync.
        self._last = False  # True if the file was closed.
        self._end = 0
        self._allocated = 0  # The file's size. Writes up to there replace zeros or old content, and sync faster.
        self._size: Final = size
        self._reuse: Final = reuse
        self._failure: OSError | None = None

    def append(self, data: bytes) -> None:
        self._gathered.append(data)

    def sync(self, done: Done, point: str) -> None:
        data = self._take_gathered()
        self._busy = True
        submit = self._disk.submit if len(data) > MAX_QUICK_BYTES else self._disk.submit_quick
        submit(partial(self._write, data), partial(self._synced, done), point)

    def flush(self, point: str) -> None:
        self._disk.run(partial(self._write, self._take_gathered()))

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._disk.run_later(self._close)

    def _take_gathered(self) -> bytes:
        assert not self._busy and not self._closed, f"{self._name}: one sync at a time, and none after close"
        data = b"".join(self._gathered)
        self._gathered.clear()
        return data

    def _synced(self, done: Done, failure: OSError | None) -> None:
        self._busy = False
        done(failure)

    def create(self) -> None:
        """Create the file, or open it for reuse. Called when the directory is synced."""
        path, directory = self._disk.directory.locate(self._name), self._disk.directory.descriptor
        if not self._reuse:
            delete(path, directory)
        flags = os.O_RDWR | os.O_CREAT | (0 if self._reuse else os.O_EXCL)
        self._descriptor = open_checked(path, flags, 0o600, dir_fd=directory)
        self._allocated = os.fstat(self._descriptor).st_size
        held, self._held = b"".join(self._held), []
        if held:
            self._write(held)
        if self._last:
            self._close()

    def reopen(self, end: int) -> None:
        """Open the existing file, to continue at this offset. Raises OSError."""
        path, directory = self._disk.directory.locate(self._name), self._disk.directory.descriptor
        status = os.lstat(path, dir_fd=directory)
        if status.st_nlink > 1 or not stat.S_ISREG(status.st_mode):  # A copy made with `cp -al` must not change.
            raise OSError(errno.EMLINK, "the file has another name", self._name)
        self._descriptor = open_checked(path, os.O_RDWR, dir_fd=directory)
        self._end = end
        self._allocated = status.st_size

    def _write(self, data: bytes) -> None:
        if self._failure is not None:
            raise self._failure
        if self._descriptor < 0:
            self._held.append(data)
            return
        start, self._end = self._end, self._end + len(data)
        is_overwrite = bool(data) and self._end <= self._allocated
        if is_overwrite and self._reuse and len(data) <= _MAX_PADDED_WRITE:
            # Fill the last block with zeros. Otherwise the kernel must read that block first, unless it is cached.
            data += _ZEROS[: min(-self._end % BLOCK, self._allocated - self._end)]
        try:
            if is_overwrite and write_through(self._descriptor, data, start):
                return
            _write_all(self._descriptor, data, start)
            if self._allocated < self._end:
                ahead = 0 if len(data) >= _LARGE_WRITE else _AHEAD
                self._allocated = max(self._end, min(self._size, self._end + ahead))
                _write_all(self._descriptor, _ZEROS[: self._allocated - self._end], self._end)
            sync_data(self._descriptor)
        except OSError as error:
            self._failure = error  # The kernel's cache is now unreliable, so nothing may be written after it.
            raise

    def _close(self) -> None:
        self._last = True
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def _work(jobs: SimpleQueue[Callable[[], None] | None]) -> None:
    while (job := jobs.get()) is not None:
        job()


def _timed(job: Callable[[], None]) -> tuple[OSError | None, float]:
    """Run the job; returns its error, if any, and its duration in seconds."""
    failure: OSError | None = None
    start = time.perf_counter()
    try:
        job()
    except OSError as error:
        failure = error
    return failure, time.perf_counter() - start


def _read_at(path: Path, offset: int, size: int) -> bytes:
    """Read at most `size` bytes, or up to the end of the file with -1. Raises OSError."""
    with open(path, "rb", opener=OPENER) as file:
        file.seek(offset)
        return file.read(size)


def _write_all(descriptor: int, data: bytes | memoryview, offset: int) -> None:
    written = write_at(descriptor, data, offset) if data else 0
    while written < len(data):
        more = write_at(descriptor, memoryview(data)[written:], offset + written)
        if more == 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        written += more


def _fulfil(outcome: Future[None], job: Callable[[], None]) -> None:
    try:
        job()
    except OSError as error:
        outcome.set_exception(error)
    else:
        outcome.set_result(None)


def make_directories(path: Path) -> None:
    """Create `path` and its missing parents durably.

    An existing empty directory is synced, too: the process that created it may have been killed before its sync.
    """
    exists = path.is_dir()
    if exists and (os.path.ismount(path) or any(path.iterdir())):
        return
    if not exists:
        make_directories(path.parent)
        make_private_directory(path)
    # An existing directory whose parent this process may not open was created by another user.
    with contextlib.suppress(*[PermissionError] if exists else []):
        sync_directory(path.parent)


def _lock(path: Path) -> int:
    """Lock the directory against other processes. The kernel releases the lock when this process ends."""
    descriptor = open_checked(path / LOCK, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        lock_after_exit(descriptor)
    except BlockingIOError as error:
        holder = os.read(descriptor, 20).decode("ascii", "replace").strip()
        os.close(descriptor)
        who = f"process {holder}" if holder else "another process"
        raise DirectoryInUse(f"{path} is in use by {who}; stop it, or choose another data directory") from error
    os.ftruncate(descriptor, 0)
    write_at(descriptor, b"%d\n" % os.getpid(), 0)
    return descriptor
