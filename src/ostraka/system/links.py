"""Root writes through no link that another user could have made.

The owner of a data directory can replace its files by links. A command of root would then overwrite their targets.

Follows:  Linux's `protected_symlinks`, which applies only to directories such as /tmp.
Evidence: tests/embed/test_other_processes.py.
"""

from __future__ import annotations

import errno
import os
import stat
from typing import Final

from ostraka.system.files import NO_FOLLOW, PRIVATE, open_file
from ostraka.system.users import ROOT, is_root

_WRITABLE_BY_OTHERS: Final = stat.S_IWGRP | stat.S_IWOTH


def open_checked(path: str | os.PathLike[str], flags: int, mode: int = PRIVATE, dir_fd: int | None = None) -> int:
    """`os.open` for a file in a data directory that is written in place. It suits the `opener` of `open`."""
    if is_root() and not check_link(path, dir_fd):
        flags |= NO_FOLLOW  # A link may appear after the check.
    return open_file(path, flags, mode, dir_fd)


def check_link(path: str | os.PathLike[str], dir_fd: int | None = None) -> bool:
    """True for a symbolic link of root. Raises PermissionError for a link that another user could have made."""
    try:
        status = os.lstat(path, dir_fd=dir_fd)
    except FileNotFoundError:
        return False
    is_symbolic = stat.S_ISLNK(status.st_mode)
    if is_symbolic:
        is_foreign = status.st_uid != ROOT
    elif stat.S_ISREG(status.st_mode) and status.st_nlink > 1:
        is_foreign = _is_foreign_hard_link(status, os.stat(os.path.dirname(path) or ".", dir_fd=dir_fd))
    else:
        is_foreign = False
    if is_foreign:
        raise PermissionError(
            errno.EPERM,
            f"{path} is a link that another user could have made, so root does not write through it: find out who "
            "has made it, or run this as the directory's owner",
        )
    return is_symbolic


def _is_foreign_hard_link(file: os.stat_result, directory: os.stat_result) -> bool:
    """A hard link does not record its maker. It is harmless if the directory's owner could write the file anyway."""
    if directory.st_uid == ROOT:
        return bool(directory.st_mode & _WRITABLE_BY_OTHERS)
    return file.st_uid != directory.st_uid
