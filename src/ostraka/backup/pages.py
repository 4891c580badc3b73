"""The pipe through which a server passes data to a backup's process. The process asks for one page at a time."""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO, Final

from ostraka.errors import StorageError

REQUEST: Final = b"\n"
"""The output that asks the server for the next page."""
SUCCESS: Final = "\0"
"""The last error output of a process that has succeeded. A program that ignores SIGCHLD gets no exit code."""


def framed(page: bytes) -> bytes:
    """A page as the process reads it; empty: there are no more."""
    return len(page).to_bytes(4, "big") + page


def received_pages(source: BinaryIO, requests: BinaryIO, what: str) -> Iterator[bytes]:
    """All pages of a bucket or keyspace. Raises StorageError."""
    while True:
        requests.write(REQUEST)
        requests.flush()
        size = source.read(4)
        page = source.read(int.from_bytes(size, "big"))
        if len(size) < 4 or len(page) < int.from_bytes(size, "big"):
            raise StorageError(f"the server ended before it had read the whole {what}")
        if not page:
            return
        yield page
