"""The calls to Windows behind `files`, `locks` and `resources`. All raise OSError."""

from __future__ import annotations

import sys

if sys.platform == "win32":
    import _winapi
    import ctypes
    import errno
    import msvcrt
    import os
    import time
    from collections.abc import Callable, Container, Iterator
    from contextlib import contextmanager, nullcontext
    from ctypes import wintypes
    from functools import partial
    from pathlib import Path
    from typing import Final, TypeVar

    from ostraka.system.windows_access import check, private_attributes

    T = TypeVar("T")

    HELD_TIMEOUT = 3.0  # Seconds for which another program may hold a file.
    HELD_INTERVAL: Final = 0.02  # Seconds between two attempts.

    # Errors of Windows. It also denies access to a file that is being deleted, or that is open and would be replaced.
    _ACCESS_DENIED: Final = 5
    _SHARING_VIOLATION: Final = 32
    _LOCK_VIOLATION: Final = 33
    _NOT_LOCKED: Final = 158
    _HELD: Final = _ACCESS_DENIED, _SHARING_VIOLATION
    _UNSUPPORTED: Final = 1, 6, 50, 87  # Invalid function, invalid handle, not supported, invalid parameter.

    _ACCESS: Final = {
        os.O_RDONLY: _winapi.GENERIC_READ,
        os.O_WRONLY: _winapi.GENERIC_WRITE,
        os.O_RDWR: _winapi.GENERIC_READ | _winapi.GENERIC_WRITE,
    }
    _DISPOSITIONS: Final = {
        os.O_CREAT | os.O_EXCL: 1,  # CREATE_NEW
        os.O_CREAT | os.O_TRUNC: 2,  # CREATE_ALWAYS
        0: 3,  # OPEN_EXISTING
        os.O_CREAT: 4,  # OPEN_ALWAYS
        os.O_TRUNC: 5,  # TRUNCATE_EXISTING
    }
    _SHARE_ALL: Final = 7  # Others may read, write, rename and delete.
    _BACKUP_SEMANTICS: Final = 0x02000000  # It is needed to open a directory.
    _REPLACE_EXISTING: Final = 1
    _WRITE_THROUGH: Final = 8
    _FAIL_IMMEDIATELY: Final = 1
    _EXCLUSIVE: Final = 2

    _kernel: Final = ctypes.WinDLL("kernel32", use_last_error=True)
    _kernel.CreateFileW.restype = _kernel.CreateMutexW.restype = ctypes.c_ssize_t  # A handle.

    class _Overlapped(ctypes.Structure):
        _fields_ = (("internal", ctypes.c_size_t * 2), ("offset", ctypes.c_uint64), ("event", wintypes.HANDLE))

    class _MemoryStatus(ctypes.Structure):
        _fields_ = (("length", wintypes.DWORD), ("load", wintypes.DWORD), ("sizes", ctypes.c_uint64 * 7))

    def retry_while_held(operation: Callable[[], T], errors: Container[int] = _HELD) -> T:
        """Repeat an operation that has no effect if it fails, while another program seems to hold its file."""
        deadline = time.monotonic() + HELD_TIMEOUT
        while True:
            try:
                return operation()
            except PermissionError as error:
                if error.winerror not in errors or time.monotonic() > deadline:
                    raise
            time.sleep(HELD_INTERVAL)

    def open_shared(path: str, flags: int, mode: int) -> int:
        """`os.open` in binary mode, for a file that may be renamed and deleted while it is open."""
        if ":" in os.path.basename(path):  # Windows would hide the content in a second stream of another file.
            raise OSError(errno.EINVAL, "Windows allows no colon in the name of a file", path)
        access = _ACCESS[flags & (os.O_WRONLY | os.O_RDWR)]
        disposition = _DISPOSITIONS[flags & (os.O_CREAT | os.O_EXCL | os.O_TRUNC)]
        with nullcontext() if mode & 0o077 else private_attributes() as attributes:
            handle = _create_file(path, access, attributes, disposition, 0)
        try:
            return msvcrt.open_osfhandle(handle, flags & os.O_APPEND | os.O_NOINHERIT)
        except OSError:
            _winapi.CloseHandle(handle)
            raise

    def _create_file(path: str, access: int, attributes: object, disposition: int, flags: int) -> int:
        handle: int = _kernel.CreateFileW(
            path, wintypes.DWORD(access), _SHARE_ALL, attributes, disposition, flags, None
        )
        check(handle != -1, path)
        return handle

    def replace_durably(old: str, new: str) -> None:
        """`os.replace` with write-through, since not every directory can be flushed afterwards."""
        if not _kernel.MoveFileExW(old, new, _REPLACE_EXISTING | _WRITE_THROUGH):
            code = ctypes.get_last_error()
            raise OSError(0, ctypes.FormatError(code).rstrip("."), old, code, new)

    def flush_directory(path: str) -> None:
        """Sync a directory, unless this user may not change it, or its file system can't."""
        open_directory = partial(_create_file, path, _winapi.GENERIC_WRITE, None, _DISPOSITIONS[0], _BACKUP_SEMANTICS)
        try:
            handle = retry_while_held(open_directory, [_SHARING_VIOLATION])
            try:
                check(_kernel.FlushFileBuffers(wintypes.HANDLE(handle)), path)
            finally:
                _winapi.CloseHandle(handle)
        except OSError as error:
            if error.winerror not in (_ACCESS_DENIED, *_UNSUPPORTED):
                raise

    def _locked_byte() -> object:
        """Windows refuses reads and writes of locked bytes. So lock the last possible one, as etcd's bbolt does."""
        return ctypes.byref(_Overlapped(offset=(1 << 64) - 1))

    def lock(descriptor: int, shared: bool, wait: bool) -> None:
        handle = wintypes.HANDLE(msvcrt.get_osfhandle(descriptor))
        flags = (0 if shared else _EXCLUSIVE) | (0 if wait else _FAIL_IMMEDIATELY)
        is_locked = _kernel.LockFileEx(handle, flags, 0, 1, 0, _locked_byte())
        if not is_locked and ctypes.get_last_error() == _LOCK_VIOLATION:
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))
        check(is_locked)

    def unlock(descriptor: int) -> None:
        handle = wintypes.HANDLE(msvcrt.get_osfhandle(descriptor))
        is_unlocked = _kernel.UnlockFileEx(handle, 0, 1, 0, _locked_byte())
        check(is_unlocked or ctypes.get_last_error() in (_NOT_LOCKED, _LOCK_VIOLATION))  # Wine reports the latter.

    @contextmanager
    def directory_mark(path: Path) -> Iterator[bool]:
        """Keep an object open that is named after a directory, which can't be locked. Yields True if it has existed."""
        status = path.stat()
        handle = _kernel.CreateMutexW(None, False, f"Global\\ostraka-{status.st_dev:x}-{status.st_ino:x}")
        has_existed = ctypes.get_last_error() in (_winapi.ERROR_ALREADY_EXISTS, _ACCESS_DENIED)
        try:
            yield has_existed
        finally:
            if handle:
                _winapi.CloseHandle(handle)

    def physical_memory_bytes() -> int:
        status = _MemoryStatus(ctypes.sizeof(_MemoryStatus))
        check(_kernel.GlobalMemoryStatusEx(ctypes.byref(status)))
        return int(status.sizes[0])
