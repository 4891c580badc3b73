"""Unix sockets at paths of any length.

The address of a socket has room for about 100 bytes, and the path of a data directory may be longer. Each process then
makes its own short path to the same file. So nothing outside of the directory must last, or be known to the others.

Evidence: tests/embed/test_directory_files.py.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Final

from ostraka.transport.resolver import Protocol
from ostraka.transport.urls import MAX_SOCKET_PATH

DESCRIPTORS: Final = "/proc/self/fd"


def short_path(path: str | os.PathLike[str], stack: ExitStack) -> str:
    """A path to this socket that fits into an address. It is valid until the stack is closed. Raises OSError."""
    if len(os.fsencode(path)) <= MAX_SOCKET_PATH:
        return os.fspath(path)
    directory, name = os.path.split(os.path.abspath(path))
    if sys.platform == "linux" and os.path.isdir(DESCRIPTORS):
        descriptor = os.open(directory, os.O_PATH | os.O_DIRECTORY)
        stack.callback(os.close, descriptor)
        return f"{DESCRIPTORS}/{descriptor}/{name}"
    import tempfile  # Most processes start faster without it.

    link = os.path.join(stack.enter_context(tempfile.TemporaryDirectory(prefix="ostraka-")), "data")
    os.symlink(directory, link)
    return os.path.join(link, name)


async def connect_unix(make: Callable[[], Protocol], path: str, **tls: Any) -> tuple[asyncio.Transport, Protocol]:
    """Connect to the socket at this path. Raises OSError."""
    with ExitStack() as stack:
        return await asyncio.get_running_loop().create_unix_connection(make, short_path(path, stack), **tls)
