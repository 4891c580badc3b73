"""Measures the CPU time of an overwrite with plain and with indexed current rows, in a table without a server.

Each strategy begins with a copy of the same table. Puts of 256 bytes go to random keys. Commits and flushes are as
frequent as in a busy member. The time includes RocksDB's threads until they are idle, but not the index's creation.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from benchmarks.harness.options import new_parser, positive_int
from ostraka.database import mvcc
from ostraka.database.commands import Put
from ostraka.database.rows.indexed import FIRST_UNINDEXED
from ostraka.database.rows.table import MvccTable
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.basics.state_location import Descriptor
from ostraka.node.group import TABLE_CACHE_BYTES
from ostraka.storage.rocks import store as rocks_store

PUTS_PER_COMMIT = 200
PUTS_PER_FLUSH = 56_000
WARMUP_PUTS = 50_000
VALUES = [Random(number).randbytes(256) for number in range(5000)]


class Writer:
    """An open table, whose last change has this revision."""

    def __init__(self, path: Path, revision: int, is_plain: bool) -> None:
        self._revision = revision
        self._store = rocks_store.RocksStore(path, lambda callback: callback())
        self._store.use_newest_format()
        self._table = MvccTable(self._store, Descriptor().prefix(DEFAULT_GROUP), TABLE_CACHE_BYTES, is_plain)
        self._table.commit()
        while self._table.peek(FIRST_UNINDEXED):
            self._table.commit()

    def put(self, numbers: Iterable[int]) -> float:
        """Put these keys. Returns the CPU seconds until the process is idle."""
        began = before = time.process_time()
        for number in numbers:
            self._revision = revision = self._revision + 1
            mvcc.put(self._table, Put(b"bench/%08d" % number, VALUES[revision % len(VALUES)]), revision, 0)
            if revision % PUTS_PER_COMMIT == 0:
                self._table.commit()
            if revision % PUTS_PER_FLUSH == 0:
                self._store.flush(lambda failure: None)
        self._table.commit()
        while time.process_time() - before > 0.01:
            before = time.process_time()
            time.sleep(1)
        return time.process_time() - began

    def close(self) -> None:
        self._store.close()


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--keys", type=positive_int, default=3_000_000)
    parser.add_argument("--puts", type=positive_int, default=900_000)
    options, chance = parser.parse_args(), Random(1)
    rocks_store.MISSES_BEFORE_INDEX = 0
    with TemporaryDirectory() as directory:
        with closing(Writer(Path(directory, "filled"), 0, True)) as writer:
            writer.put(range(options.keys))
        for name in ("plain", "indexed"):
            path = shutil.copytree(Path(directory, "filled"), Path(directory, name))
            with closing(Writer(path, options.keys, name == "plain")) as writer:
                writer.put(chance.randrange(options.keys) for _ in range(WARMUP_PUTS))
                seconds = writer.put(chance.randrange(options.keys) for _ in range(options.puts))
            print(f"{name}: {seconds / options.puts * 1e6:.1f} µs per put", flush=True)
