"""Advisory locks between processes. A lock ends when its file is closed, or its process ends.

A lock belongs to one opening of a file, so two openings in one process conflict, too. It restricts no read or write.

Evidence: tests/system/test_locks.py.
"""

from __future__ import annotations

import ctypes
import errno
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from io import IOBase
from pathlib import Path
from typing import IO, Final

Lockable = int | IO[bytes] | IOBase

HAS_POSIX_LOCKS: Final = sys.platform != "win32"
"""True if other libraries' locks on bytes end whenever the process closes any descriptor of their file."""

if sys.platform != "win32":
    import fcntl

    # The numbers of F_OFD_SETLK. A Python that was built for an old glibc or macOS lacks that name.
    _SET_LOCK_OF_OPENING = {"linux": 37, "darwin": 90}.get(sys.platform)
    _KIND: Final = [("kind", ctypes.c_short), ("whence", ctypes.c_short)]
    _PLACE: Final = [("start", ctypes.c_int64), ("length", ctypes.c_int64), ("process", ctypes.c_int)]

    class _ByteLock(ctypes.Structure):
        """C's `struct flock`. FreeBSD has the last field, too."""

        _fields_ = (*(_KIND + _PLACE if sys.platform == "linux" else _PLACE + _KIND), ("system", ctypes.c_int))

    def share_bytes(descriptor: int, span: range) -> None:
        """Take a shared lock that conflicts with POSIX locks. It does not wait. Raises OSError.

        On Linux and macOS, it is an open file description (OFD) lock. A system without those gets a POSIX lock.
        """
        request = bytes(_ByteLock(kind=fcntl.F_RDLCK, start=span.start, length=len(span)))
        try:
            fcntl.fcntl(descriptor, _SET_LOCK_OF_OPENING or fcntl.F_SETLK, request)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.ENOTSUP, errno.ENOSYS):
                raise
            fcntl.fcntl(descriptor, fcntl.F_SETLK, request)

    def holder_of_bytes(descriptor: int, span: range) -> int:
        """The id of another process with a POSIX lock on any of these bytes; 0 if none is known."""
        with suppress(OSError):
            request = bytes(_ByteLock(kind=fcntl.F_WRLCK, start=span.start, length=len(span)))
            conflict = _ByteLock.from_buffer_copy(fcntl.fcntl(descriptor, fcntl.F_GETLK, request))
            return 0 if conflict.kind == fcntl.F_UNLCK else max(int(conflict.process), 0)
        return 0

    def lock(file: Lockable, shared: bool = False, wait: bool = False) -> None:
        """Lock a file that is not locked through this opening. Raises BlockingIOError for a conflict, OSError."""
        fcntl.flock(file, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))

    def unlock(file: Lockable) -> None:
        """Release the lock, if there is one. Closing would not release it after a fork."""
        fcntl.flock(file, fcntl.LOCK_UN)

    def lock_after_exit(file: Lockable) -> None:
        """`lock`, where the last holder may just have been killed. Windows may release its lock a little later."""
        lock(file)

    def unlock_before_close(file: Lockable) -> None:
        """Let closing release the lock at once, which Windows does not promise."""

    @contextmanager
    def using_directory(path: Path) -> Iterator[None]:
        """Make `locked_directory` fail meanwhile, if the file system has locks. Raises OSError."""
        descriptor = os.open(path, os.O_RDONLY)
        try:
            with suppress(OSError):
                lock(descriptor, shared=True, wait=True)
            yield
        finally:
            os.close(descriptor)

    @contextmanager
    def locked_directory(path: Path) -> Iterator[None]:
        """Lock a directory exclusively. Raises BlockingIOError for a conflict, OSError."""
        descriptor = os.open(path, os.O_RDONLY)
        try:
            lock(descriptor)
            yield
            unlock(descriptor)
        finally:
            os.close(descriptor)

else:
    import time

    from ostraka.system import windows_files

    _RELEASE_ATTEMPTS = 50

    def share_bytes(descriptor: int, span: range) -> None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))

    def holder_of_bytes(descriptor: int, span: range) -> int:
        return 0

    def lock(file: Lockable, shared: bool = False, wait: bool = False) -> None:
        windows_files.lock(file if isinstance(file, int) else file.fileno(), shared, wait)

    def unlock(file: Lockable) -> None:
        windows_files.unlock(file if isinstance(file, int) else file.fileno())

    def lock_after_exit(file: Lockable) -> None:
        for _ in range(_RELEASE_ATTEMPTS):
            with suppress(BlockingIOError):
                return lock(file)
            time.sleep(windows_files.HELD_INTERVAL)
        return lock(file)

    def unlock_before_close(file: Lockable) -> None:
        with suppress(OSError, ValueError):  # It may be closed already.
            unlock(file)

    @contextmanager
    def using_directory(path: Path) -> Iterator[None]:
        with windows_files.directory_mark(path):
            yield

    @contextmanager
    def locked_directory(path: Path) -> Iterator[None]:
        with windows_files.directory_mark(path) as has_existed:
            if has_existed:
                raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))
            yield
