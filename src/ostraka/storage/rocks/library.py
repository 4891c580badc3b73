"""The library with RocksDB. Some Pythons lack it: there, all modules still load, and only its use is an error."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from ostraka.system.c_library import skip_exit_handlers_in_forks

__all__ = ["has_rocksdict", "let_forks_exit", "rocksdict"]


class _Missing:
    """Takes the place of the library."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # Tools that inspect modules ask for such names.
            raise AttributeError(name)
        raise ModuleNotFoundError("the library rocksdict can't be imported", name="rocksdict")


try:
    import rocksdict
except ImportError:
    if not TYPE_CHECKING:
        rocksdict = _Missing()


def has_rocksdict() -> bool:
    return not isinstance(rocksdict, _Missing)


@functools.cache
def let_forks_exit() -> None:
    """Let later forks of this process end without the exit handlers of its C libraries. This needs glibc.

    RocksDB's handler joins its threads. A fork has none of them, so it would end with SIGSEGV. Handlers run in reverse
    order, after Python's own shutdown, so `_exit` as the newest one skips exactly those that the fork has inherited.
    """
    skip_exit_handlers_in_forks()
