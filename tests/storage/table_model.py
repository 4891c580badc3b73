"""A store beside a sorted map with the rows that its tables must show."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from pathlib import Path
from queue import SimpleQueue

from ostraka.database.rows.stubs import HAS_STUBS
from ostraka.database.rows.table import MvccTable
from ostraka.node.basics.state_location import Descriptor
from ostraka.storage.stores import open_store
from ostraka.storage.table.backing import Pinned
from ostraka.storage.table.table import Store, Table
from tests.database.rows.change_rows import change_row, present_key
from tests.storage.table_steps import LOOPS, Loop, compact, flush

Rows = dict[bytes, bytes]
SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "200")) // 20
PREFIXES = [Descriptor(0).prefix(0), Descriptor(1).prefix(0), Descriptor(0).prefix(1), b"d"]
EDGES = [b"", b"\0", b"a", b"c", b"d", b"g", b"g\xff", b"h", b"h\0", b"hh", b"h\xff", b"i", b"i\0", b"z", b"\xff"]
"""Keys and ends of scans around the rows of the history, whose keys begin with `h`."""


class Compared:
    """A store, and the rows that its tables must show."""

    def __init__(self, path: Path, chance: random.Random, kind=open_store) -> None:
        self.path, self.chance, self.kind = path, chance, kind
        self.rows: dict[bytes, Rows] = {prefix: {} for prefix in PREFIXES}
        # The rows after the last flush, and after each later commit.
        self.commits = [{prefix: dict[bytes, bytes]() for prefix in PREFIXES}]
        self.pins: list[tuple[Pinned, Rows]] = []
        self.scans: list[tuple[Iterator[tuple[bytes, bytes]], list[tuple[bytes, bytes]]]] = []
        self.revision = 0
        self.open()

    def open(self) -> None:
        loop: Loop = SimpleQueue()
        self.store = self.open_store(loop)
        LOOPS[self.store] = loop
        self.tables = {prefix: self.table(prefix) for prefix in PREFIXES}

    def open_store(self, loop: Loop) -> Store:
        return self.kind(self.path, loop.put, memtable=self.chance.choice([64 << 10, 64 << 20]))

    def table(self, prefix: bytes) -> Table:
        cache_size = self.chance.choice([0, 5000])
        return (
            self.store.table(prefix, cache_size) if prefix == b"d" else MvccTable(self.store, prefix, cache_size, True)
        )

    def commit(self, prefix: bytes) -> None:
        self.tables[prefix].commit()
        self.commits.append({**self.commits[-1], prefix: dict(self.rows[prefix])})

    def key(self) -> bytes:
        return self.chance.choice(EDGES) + self.chance.choice([b"", b"", b"1", b"2", b"\xff"])

    def value(self) -> bytes:
        return self.chance.randbytes(self.chance.choice([0, 1, 10, 10, 100, 5000, 20_000]))

    def put(self, prefix: bytes) -> None:
        key, value = self.key(), self.value()
        self.tables[prefix].put(key, value)
        self.rows[prefix][key] = value

    def delete(self, prefix: bytes) -> None:
        key = self.key()
        self.tables[prefix].delete(key)
        self.rows[prefix].pop(key, None)

    def change(self, prefix: bytes) -> None:
        """Store a row, and a copy of it in the history."""
        self.revision += 1
        key = b"c" + self.chance.choice([b"", b"1", b"2"])
        original, row = change_row(key, 1 << 56 | self.revision, self.value())
        self.tables[prefix].put(key, row)
        self.tables[prefix].put(original, row)
        self.rows[prefix] |= {key: row, original: row}

    def forget(self, prefix: bytes) -> None:
        """Delete rows of the history that have no copy."""
        rows = self.rows[prefix]
        originals = sorted(key for key in rows if key.startswith(b"h\x01"))
        last = {present_key(rows[key]): key for key in originals}
        for key in originals:
            if last[present := present_key(rows[key])] != key or present not in rows:
                self.tables[prefix].delete(key)
                del rows[key]

    def look(self, prefix: bytes) -> None:
        key = self.key()
        assert self.tables[prefix].get(key) == self.rows[prefix].get(key)
        assert self.tables[prefix].peek(key) == self.rows[prefix].get(key)

    def scan(self, prefix: bytes) -> None:
        start, stop, reverse = self.key(), self.chance.choice([None, self.key()]), self.chance.random() < 0.5
        self.scans.append(
            (self.tables[prefix].scan(start, stop, reverse), between(self.rows[prefix], start, stop, reverse))
        )
        if self.chance.random() < 0.8:
            self.end_scans(prefix)

    def count(self, prefix: bytes) -> None:
        start, stop, most = self.key(), self.key(), self.chance.randrange(1, 20)
        count, end = self.tables[prefix].count(start, stop, most)
        assert count == len(between(self.rows[prefix], start, end))
        assert end == stop or start < end < stop

    def end_scans(self, prefix: bytes) -> None:
        for found, expected in self.scans:
            assert list(found) == expected
        self.scans.clear()

    def pin(self, prefix: bytes) -> None:
        self.pins.append((self.store.pin(prefix), self.commits[-1][prefix]))

    def scan_pins(self, prefix: bytes) -> None:
        for pin, rows in self.pins:
            start, stop = self.key(), self.chance.choice([None, self.key()])
            assert list(pin.scan(start, stop)) == between(rows, start, stop)
            assert list(pin.scan(b"", None)) == between(rows, b"", None)

    def release(self, prefix: bytes) -> None:
        self.scan_pins(prefix)
        for pin, _ in self.pins:
            pin.release()
        self.pins.clear()

    def drop(self, prefix: bytes) -> None:
        self.commit(prefix)
        self.store.drop(prefix)
        self.rows[prefix] = {}
        self.tables[prefix] = self.table(prefix)
        self.commit(prefix)

    def flush(self, prefix: bytes) -> None:
        flush(self.store)
        del self.commits[:-1]

    def compact(self, prefix: bytes) -> None:
        assert compact(self.store) is None

    def use_newest_format(self, prefix: bytes) -> None:
        self.store.use_newest_format(with_stubs=False)  # tests/database/rows/test_stubs.py has the same with stubs.

    def reopen(self, prefix: bytes) -> None:
        self.end_scans(prefix)
        self.release(prefix)
        self.store.close()
        self.open()
        found = {prefix: rows_of(self.tables[prefix]) for prefix in PREFIXES}
        assert found in self.commits
        self.rows = {prefix: dict(rows) for prefix, rows in found.items()}
        self.commits = [found]


def rows_of(table: Table) -> Rows:
    """All rows, without the one that marks a table with stubs."""
    return {key: value for key, value in table.scan(b"", None) if key != HAS_STUBS}


def between(rows: Rows, start: bytes, stop: bytes | None, reverse: bool = False) -> list[tuple[bytes, bytes]]:
    return sorted(
        ((key, value) for key, value in rows.items() if start <= key and (stop is None or key < stop)), reverse=reverse
    )
