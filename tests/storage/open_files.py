"""Tables with many files, and a limit for open files."""

from __future__ import annotations

import contextlib
import gc
import os
import resource
import sys
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue

import pytest

from ostraka.storage.rocks.store import RocksStore
from tests.storage.table_steps import P

LINUX = pytest.mark.skipif(sys.platform != "linux", reason="/proc makes the errors")


def _tables(path: Path) -> list[Path]:
    return sorted(path.glob("*.sst"))


@contextlib.contextmanager
def few_files(more: int) -> Iterator[None]:
    """Limit the number of further files that this process may open, unless it raises the limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    gc.collect()  # The garbage of earlier tests may have open files.
    # The limit applies to the numbers of files, and earlier tests leave gaps among those.
    free = [os.open(os.devnull, os.O_RDONLY) for _ in range(more + 1)]
    for number in free:
        os.close(number)
    resource.setrlimit(resource.RLIMIT_NOFILE, (free[-1], hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def write_many_files(path: Path, count: int) -> None:
    store = RocksStore(path, SimpleQueue().put)
    store._families.common.set_options({"disable_auto_compactions": "true"})
    table = store.table(P)
    for number in range(count):
        table.put(b"%d" % number, b"value")
        table.commit()
        store._flush_db()
    store.close()
    assert len(_tables(path)) > count
