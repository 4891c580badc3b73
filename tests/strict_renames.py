"""Windows refuses to rename a directory while a file in it is open. Linux and Wine allow it, so the tests refuse it.

The check covers Ostraka's renames in the test's process and in the forks of `preloaded`, and the files that the same
process has open. Renaming a file costs only one additional system call.
"""

import os
import stat
import sys
import traceback
from contextlib import suppress
from functools import wraps


class RenamedWhileOpen(BaseException):
    """It is no `Exception`, so that no handler hides it."""


def open_files_in(directory):
    """On Windows, Ostraka keeps no directory open. So those don't count."""
    paths = []
    for descriptor in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # It has just been closed.
            paths.append(os.readlink(f"/proc/self/fd/{descriptor}"))
    return [path for path in paths if path.startswith(f"{directory}/") and os.path.isfile(path)]


def _is_called_by_ostraka():
    return any(frame.f_globals.get("__name__", "").startswith("ostraka.") for frame, _ in traceback.walk_stack(None))


def _strict(rename):
    @wraps(rename)
    def checked(src, dst, *, src_dir_fd=None, dst_dir_fd=None):
        with suppress(OSError):  # The rename reports it.
            if stat.S_ISDIR(os.lstat(src, dir_fd=src_dir_fd).st_mode) and _is_called_by_ostraka():
                parent = "" if src_dir_fd is None else f"/proc/self/fd/{src_dir_fd}"
                if files := open_files_in(os.path.realpath(os.path.join(parent, src))):
                    raise RenamedWhileOpen(f"Windows would not rename {src}, since these files are open: {files}")
        rename(src, dst, src_dir_fd=src_dir_fd, dst_dir_fd=dst_dir_fd)

    return checked


def make_renames_strict():
    if sys.platform == "linux":
        os.rename = _strict(os.rename)
        os.replace = _strict(os.replace)
