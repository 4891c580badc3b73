"""The output of `export` and `export_keyspace`. Neither loads the other, since imports are most of a small backup."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from typing import Final, NoReturn

from ostraka.backup.etcd_file.bbolt import Buckets, Row
from ostraka.backup.etcd_file.contents import with_only
from ostraka.backup.pages import SUCCESS
from ostraka.backup.saving.current_keys import CurrentKeys
from ostraka.errors import StorageError
from ostraka.model.machine import TableView
from ostraka.system.files import is_regular_file, sync_file
from ostraka.system.resources import lower_priority, raise_file_limit

BLOCK_CACHE_BYTES: Final = 512 << 10
"""A backup reads its blocks in order. With a cache that is larger than the CPU's, a scan takes a third longer."""

Write = Callable[[Callable[[], Buckets]], Iterator[bytes]]
"""Writes buckets in a format."""


def of_current_keys(
    buckets: Callable[[], Buckets], current: Iterable[tuple[TableView, Iterable[Row]]], revision: int, write: Write
) -> Iterator[bytes]:
    """A backup without history. `current`: tables, each with the rows of its keys at this revision."""
    with closing(CurrentKeys()) as keys:
        for table, rows in current:
            keys.add(table, rows)
        yield from write(lambda: with_only(buckets(), keys, revision))


def since_in(flags: list[str]) -> int | None:
    return next((int(flag.removeprefix("--since=")) for flag in flags if flag.startswith("--since=")), None)


def write_out(content: Callable[[], Iterator[bytes]]) -> int:
    """Write a backup to the standard output, with a low priority. Returns the exit code."""
    lower_priority()
    with suppress(ValueError, OSError):  # All files of the table stay open, which the member itself doesn't need.
        raise_file_limit()
    try:
        with open(1, "wb", buffering=0, closefd=False) as out:
            for chunk in content():
                view = memoryview(chunk)
                while view:
                    view = view[out.write(view) :]
            if is_regular_file(1):
                sync_file(1)
    except (StorageError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    return 0


def exit_at_once(code: int) -> NoReturn:
    """End the process. Unloading Python's modules would take a sixth of a small backup's CPU time."""
    if code == 0:
        sys.stderr.write(SUCCESS)
    sys.stderr.flush()
    os._exit(code)
