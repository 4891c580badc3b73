"""The exit of a program that embeds Python. uWSGI destroys C++ libraries before it runs Python's `atexit`.

A call into such a library then hangs or aborts the process.

Evidence: tests/embed/test_host_programs.py.
"""

from __future__ import annotations

import ctypes
import sys
from contextlib import suppress
from functools import cache
from typing import Final

_exit_time: Final = ctypes.c_int64()  # 0 until C's exit handlers run.


def keep_forever(value: object) -> None:
    """Never free this object, so that no destructor runs, not even at the end of Python."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))


@cache
def watch_exit() -> None:
    """Prepare `has_exit_begun`. C runs its exit handlers in reverse order, so call this after a library's first use."""
    if sys.platform != "win32":
        with suppress(AttributeError, OSError):
            library = ctypes.CDLL(None)
            keep_forever(_exit_time)
            # The handler is `time(&_exit_time)`. One in Python would crash a plain Python, which has ended by then.
            library["__cxa_atexit"](library.time, ctypes.byref(_exit_time), None)


def has_exit_begun() -> bool:
    """True if C++ libraries may be destroyed already. In a plain Python, it is never true."""
    return bool(_exit_time.value)
