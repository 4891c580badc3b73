"""Tables with a history of changes, and the rows that they must show."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue

from ostraka.database.mvcc import stub_of
from ostraka.database.rows.table import MvccTable
from ostraka.storage.rocks import store as rocks_store
from ostraka.storage.stores import open_store
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.storage.table.table import Store, Table
from tests.database.rows.change_rows import change_row, original_of, present_key
from tests.storage.table_model import Compared, Rows, between, rows_of
from tests.storage.table_steps import LOOPS, Loop, P, flush

CACHE_BYTES = 1 << 20
KEYS = [b"c%d" % number for number in range(7)]


class History:
    """A table with a history, and the rows that it must show. Like the database, it reads a key before each change."""

    def __init__(self, path: Path | None) -> None:
        """`path` None: the store is in memory."""
        self.path, self.revision = path, 0
        self.loop: Loop = SimpleQueue()
        self.rows: Rows = {}
        self.store: Store = MemoryStore(self.loop.put)
        self.open()

    def open(self) -> None:
        if self.path is not None:
            self.store = open_store(self.path, self.loop.put)
        LOOPS[self.store] = self.loop
        self.table = MvccTable(self.store, P, CACHE_BYTES)

    def use_format(self, number: int) -> None:
        """Give a new store a format before 7."""
        if number >= rocks_store.HISTORY_FORMAT:
            self.store._families.begin_history()
        self.store._write_format(number)

    def reopen(self) -> None:
        """Keep the last commit, and lose all that is only in the table's memory."""
        flush(self.store)
        self.store.close()
        self.open()

    def put(self, key: bytes, value: bytes, reads: bool = True) -> None:
        if reads:
            self.table.get(key)
        original, row = self.next_change(key, value)
        self.table.append_with_copy(original, key, row)
        self.rows |= {original: row, key: row}

    def delete(self, key: bytes) -> None:
        original, row = self.next_change(key, None)
        self.table.delete(key)
        self.table.put(original, row)
        self.rows[original] = row
        del self.rows[key]

    def next_change(self, key: bytes, value: bytes | None) -> tuple[bytes, bytes]:
        self.revision += 1
        return change_row(key, self.revision, value)

    def large_value(self) -> bytes:
        """The shortest value whose row is large."""
        size = self.store.large_row_bytes
        return bytes(2 * size - len(change_row(b"c1", 1, bytes(size))[1]))

    def change(self, keys: list[bytes], value: bytes) -> None:
        """Put this value for all keys, and commit."""
        for key in keys:
            self.put(key, value)
        self.table.commit()

    def outdated(self) -> list[bytes]:
        """The keys whose copy in the store differs from their newest row."""
        return [key for key in KEYS if not is_copy(self.store.read(P + key), self.rows.get(key))]

    def check(self) -> None:
        assert [self.table.peek(key) for key in KEYS] == [self.rows.get(key) for key in KEYS]
        assert [self.table.get(key) for key in KEYS] == [self.rows.get(key) for key in KEYS]
        assert rows_of(self.table) == self.rows


def is_copy(stored: bytes | None, row: bytes | None) -> bool:
    return stored in (row, row and stub_of(row))


def unneeded_originals(rows: Rows) -> list[bytes]:
    """The rows of the history that a compaction of all revisions removes."""
    originals = sorted(key for key in rows if key.startswith(b"h"))
    last = {present_key(rows[key]): key for key in originals}
    needed = {original for key, original in last.items() if key in rows}
    return [key for key in originals if key not in needed]


class Changing(Compared):
    """A store whose tables have a history, and the rows that they must show."""

    def table(self, prefix: bytes) -> Table:
        return MvccTable(self.store, prefix, self.chance.choice([1500, CACHE_BYTES, CACHE_BYTES]))

    def key(self) -> bytes:
        return self.chance.choice([*KEYS, b"a", b"c", b"d", b"h", original_of(self.revision), b"z"])

    def change(self, prefix: bytes) -> None:
        """Put or delete a key, and add the change to the history."""
        self.revision += 1
        table, rows = self.tables[prefix], self.rows[prefix]
        key, original = self.chance.choice(KEYS), original_of(self.revision)
        if self.chance.random() < 0.9:
            assert table.get(key) == rows.get(key)
        if key in rows and self.chance.random() < 0.15:
            table.delete(key)
            rows[original] = change_row(key, self.revision, None)[1]
            table.put(original, rows[original])
            del rows[key]
        else:
            size = self.store.large_row_bytes if self.chance.random() < 0.1 else self.chance.randrange(2, 20)
            rows[original] = rows[key] = change_row(key, self.revision, self.chance.randbytes(size))[1]
            table.append_with_copy(original, key, rows[key])

    def forget(self, prefix: bytes) -> None:
        """Delete the oldest rows of the history that no copy needs."""
        for key in unneeded_originals(self.rows[prefix])[: self.chance.randrange(30)]:
            self.tables[prefix].delete(key)
            del self.rows[prefix][key]

    def pin(self, prefix: bytes) -> None:
        self.pins.append((self.tables[prefix].pin(), dict(self.rows[prefix])))
        self.commit(prefix)

    def scan_pins(self, prefix: bytes) -> None:
        for pin, rows in self.pins:
            assert list(pin.scan(b"\1", None)) == between(rows, b"", None)

    def restart(self, prefix: bytes) -> None:
        """Open the store again, mostly after a flush."""
        if self.chance.random() < 0.7:
            self.flush(prefix)
        self.reopen(prefix)


class ChangingInMemory(Changing):
    """The same in memory, where `close` is a crash."""

    def __init__(self, path: Path, chance: random.Random) -> None:
        self.memory = MemoryStore(self.post)
        super().__init__(path, chance)

    def post(self, callback: Callable[[], None]) -> None:
        LOOPS[self.memory].put(callback)

    def open_store(self, loop: Loop) -> Store:
        return self.memory


WEIGHTS = {
    Changing.change: 60,
    Changing.commit: 25,
    Changing.look: 8,
    Changing.forget: 4,
    Changing.count: 3,
    Changing.scan: 3,
    Changing.flush: 1,
    Changing.pin: 1,
    Changing.restart: 2,
}
