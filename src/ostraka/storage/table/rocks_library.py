"""The library with RocksDB. Some Pythons lack it: there, all modules still load, and only its use is an error."""

from __future__ import annotations

import ctypes
import functools
import os
from typing import TYPE_CHECKING, Any

__all__ = ["let_forks_exit", "require_rocksdict", "rocksdict"]


class _Missing:
    """Takes the place of the library."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # Tools that inspect modules ask for such names.
            raise AttributeError(name)
        require_rocksdict()


try:
    import rocksdict
except ModuleNotFoundError:
    if not TYPE_CHECKING:
        rocksdict = _Missing()


def require_rocksdict() -> None:
    """Raise ModuleNotFoundError, with the next step, if the library is not installed."""
    if isinstance(rocksdict, _Missing):
        raise ModuleNotFoundError(
            "the library rocksdict is not installed, and a member needs it for its data directory. It exists for "
            "Python 3.11 to 3.14, but not for free-threaded builds: install Ostraka with such a Python. The client, "
            "the checkers and the simulator work without it",
            name="rocksdict",
        )


@functools.cache
def let_forks_exit() -> None:
    """Let later forks of this process end without the exit handlers of its C libraries. This needs glibc.

    RocksDB's handler joins its threads. A fork has none of them, so it would end with SIGSEGV. Handlers run in reverse
    order, after Python's own shutdown, so `_exit` as the newest one skips exactly those that the fork has inherited.
    """
    if os.name == "posix" and hasattr(libc := ctypes.CDLL(None), "on_exit"):
        os.register_at_fork(after_in_child=functools.partial(libc.on_exit, libc._exit, None))
