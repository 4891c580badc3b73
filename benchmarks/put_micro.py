"""Measures the CPU time in µs that the event loop needs to apply a put, by the number of keys in the table.

    .venv/bin/python benchmarks/put_micro.py DIRECTORY

DIRECTORY is one that `scale.py --directory` has filled. It has a table for each number of keys. The tables are measured
in turns, so that other work on the machine affects all of them. Members can't use these tables afterwards, because the
new rows have no log entries.
"""

from __future__ import annotations

import random
import statistics
import sys
import time
from pathlib import Path

from filling import VALUES, key

from ostraka.database import mvcc
from ostraka.database.commands import Put
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.snapshots.state_location import Descriptor
from ostraka.storage.table.rocks_store import RocksStore
from ostraka.storage.table.table import TABLE_DIRECTORY, Table

ROUNDS, PUTS, PUTS_PER_COMMIT = 9, 1000, 50


def cost(table: Table, names: list[bytes]) -> float:
    """Put these keys. Returns the mean CPU time of a put in µs."""
    revision = time.time_ns()  # Higher than all revisions in the table.
    began = time.thread_time()
    for number, name in enumerate(names, 1):
        mvcc.put(table, Put(name, VALUES[number]), revision + number, 0)
        if number % PUTS_PER_COMMIT == 0:
            table.commit()
    return (time.thread_time() - began) / len(names) * 1e6


def main() -> None:
    directories = sorted(Path(sys.argv[1]).iterdir(), key=lambda path: int(path.name))
    stores = {int(path.name): RocksStore(path / "n1" / TABLE_DIRECTORY, lambda callback: None) for path in directories}
    costs: dict[int, list[tuple[float, float]]] = {keys: [] for keys in stores}
    for _ in range(ROUNDS):
        for keys, store in stores.items():
            table = store.table(Descriptor().prefix(DEFAULT_GROUP), cache_size=16 << 20)
            new = cost(table, [b"new/%d" % random.getrandbits(60) for _ in range(PUTS)])
            costs[keys].append((new, cost(table, [key(random.randrange(keys)) for _ in range(PUTS)])))
    for keys, found in costs.items():
        new, existing = (statistics.median(each) for each in zip(*found, strict=True))
        print(f"{keys:>11,} keys: a new key {new:.0f} µs, an existing one {existing:.0f} µs")
        stores[keys].close()


if __name__ == "__main__":
    main()
