"""A layer between SQLite and its files, which records all writes and syncs, and can make them fail.

Follows:  sqlite.org/vfs.html, "VFS Shims".
"""

from __future__ import annotations

import _sqlite3
import ctypes
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from ctypes import CFUNCTYPE, POINTER, c_char_p, c_int, c_int64, c_void_p
from pathlib import Path
from random import Random

import pytest

SECTOR = 512

_Open = CFUNCTYPE(c_int, c_void_p, c_void_p, c_void_p, c_int, c_void_p)
_Transfer = CFUNCTYPE(c_int, c_void_p, c_void_p, c_int, c_int64)
_Truncate = CFUNCTYPE(c_int, c_void_p, c_int64)
_Sync = CFUNCTYPE(c_int, c_void_p, c_int)
_Map = CFUNCTYPE(c_int, c_void_p, c_int, c_int, c_int, c_void_p)
_CHANGES = {"write": (3, _Transfer), "truncate": (4, _Truncate), "sync": (5, _Sync)}
_HOOKS = _CHANGES | {"read": (2, _Transfer), "lock": (7, _Sync), "map": (13, _Map)}
_Methods = c_void_p * 19  # sqlite3_io_methods. `_HOOKS` has positions in it.
_KEPT = []  # SQLite may still call these objects when Python deletes a connection.


class _Vfs(ctypes.Structure):
    _fields_ = (
        ("numbers", c_int * 3),
        ("next", c_void_p),
        ("name", c_char_p),
        ("data", c_void_p),
        ("open", c_void_p),
        ("others", c_void_p * 15),
    )


class WatchedDisk:
    def __init__(self, real_open):
        self.steps = []  # (operation, name of the file, offset, data). Tests may add their own.
        self.fault = lambda operation, name: 0  # Returns the code with which an operation fails.
        self._real_open = real_open

    def open(self, vfs, path, file, flags, out):
        code = self._real_open(vfs, path, file, flags, out)
        if not code and path:
            pointer = c_void_p.from_address(file)
            methods = _Methods(*_Methods.from_address(pointer.value))
            name = Path(ctypes.string_at(path).decode()).name
            for operation, (at, kind) in _HOOKS.items():
                if not methods[at]:  # A journal has no shared memory.
                    continue
                _KEPT.append(kind(self._hook(operation, name, kind(methods[at]))))
                methods[at] = ctypes.cast(_KEPT[-1], c_void_p)
            _KEPT.append(methods)
            pointer.value = ctypes.addressof(methods)
        return code

    def _hook(self, operation, name, real):
        def call(file, *arguments):
            code = self.fault(operation, name) or real(file, *arguments)
            if operation == "write" and not code:
                self.steps.append((operation, name, arguments[2], ctypes.string_at(*arguments[:2])))
            elif operation in _CHANGES:
                self.steps.append((f"failed {operation}" if code else operation, name, arguments[0], b""))
            return code

        return call


@contextmanager
def watched_disk() -> Iterator[WatchedDisk]:
    """All connections that are opened in this context use the disk."""
    library = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
    if not hasattr(library, "sqlite3_vfs_find"):
        pytest.skip("this Python does not export the functions of SQLite")
    library.sqlite3_vfs_find.restype = POINTER(_Vfs)
    real = library.sqlite3_vfs_find(None)
    disk, shim = WatchedDisk(_Open(real.contents.open)), _Vfs.from_buffer_copy(real.contents)
    hook = _Open(disk.open)
    _KEPT.extend([shim, hook])
    shim.name, shim.open = b"watched", ctypes.cast(hook, c_void_p)
    library.sqlite3_vfs_register(ctypes.byref(shim), 1)
    try:
        yield disk
    finally:
        gc.collect()
        library.sqlite3_vfs_register(real, 1)
        library.sqlite3_vfs_unregister(ctypes.byref(shim))


def after_power_cut(before: bytes, name: str, steps: list, rng: Random) -> bytes:
    """A file after these steps. Of those since its last sync, any truncation and any sector of a write may be lost."""
    steps = [step for step in steps if step[1] == name]
    synced = max([at for at, step in enumerate(steps) if step[0] == "sync"], default=-1)
    content, loss = bytearray(before), rng.choice([0, 0.02, 0.5, 1])
    for at, (operation, _, offset, data) in enumerate(steps):
        if operation == "truncate" and (at < synced or rng.random() < 0.5):
            content = content[:offset].ljust(offset, b"\0")
        elif operation == "write":
            content.extend(bytes(max(offset + len(data) - len(content), 0)))
            size = len(data) if at < synced else SECTOR
            for first in range(0, len(data), size):
                if at < synced or rng.random() >= loss:
                    part = data[first : first + size]
                    content[offset + first : offset + first + len(part)] = part
    return bytes(content)
