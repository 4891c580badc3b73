"""A plan: the changes of an undo or import that are still to be written, in an SQLite file.

It has the values themselves, so it stays valid when the history is compacted.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from enum import IntEnum
from hashlib import blake2b
from typing import Final, NamedTuple

from ostraka.model import key_layouts

PAGE: Final = 150  # Keys in one read. With the largest values, the reply is still below the limit of a range.
BATCH_KEYS: Final = 100
BATCH_BYTES: Final = 256 << 10  # Maximum size of a batch, unless it has only one key.

_CREATE_SKIPPED: Final = "CREATE TABLE IF NOT EXISTS skipped (key PRIMARY KEY, reason)"


class Kind(IntEnum):
    """The meaning of a key's name in a collection. Keys are written in this order."""

    SCHEMA = 0
    PLAIN = 1
    ROW = 2
    ENTRY = 3
    PROGRESS = 4


_PREFIXES: Final = {
    key_layouts.ROWS: Kind.ROW,
    key_layouts.INDEX_ENTRIES: Kind.ENTRY,
    key_layouts.INDEX_MARKS: Kind.ENTRY,
    key_layouts.INDEX_PROGRESS: Kind.PROGRESS,
}


def kind_of(key: bytes) -> Kind:
    name = key.partition(key_layouts.COLLECTION)[0]
    rest = key.removeprefix(name)
    if not rest or b"@" in name or name.decode(errors="ignore").encode() != name:
        return Kind.PLAIN
    if rest in (key_layouts.SCHEMA, key_layouts.FORMS):
        return Kind.SCHEMA
    return _PREFIXES.get(rest[: rest.find(b"/", 1) + 1], Kind.PLAIN)


def digest(value: bytes | None) -> bytes:
    return b"" if value is None else blake2b(value, digest_size=16).digest()


class PlannedWrite(NamedTuple):
    """The change of one key."""

    key: bytes
    value: bytes | None  # None deletes the key.
    before: bytes | None  # The `digest` of the value that may be replaced; None: any.

    def may_replace(self, value: bytes | None) -> bool:
        return self.before in (None, digest(value))


class Plan:
    """The changes by their keys. All methods raise sqlite3.Error."""

    def __init__(self, path: str = "") -> None:
        """Open a plan. `path`: "" for a file that ends with the process."""
        self._file: Final = sqlite3.connect(path, check_same_thread=False)  # Two threads use it, never at once.

    def close(self) -> None:
        self._file.close()

    def begin(self) -> None:
        self._file.execute("CREATE TABLE writes (kind, key, before, value, PRIMARY KEY (kind, key))")
        self._file.execute("CREATE TABLE target (name)")
        self._file.execute("CREATE TEMP TABLE leased (key PRIMARY KEY, digest)")
        self._file.execute(_CREATE_SKIPPED)

    def note_leased(self, key: bytes, value: bytes) -> None:
        """Remember a key that had a lease in the earlier state, while the plan is made."""
        self._file.execute("REPLACE INTO leased VALUES (?, ?)", (key, digest(value)))

    def leased_digest(self, key: bytes) -> bytes | None:
        """The `digest` of the value that `note_leased` has got; None for other keys."""
        return next((row[0] for row in self._file.execute("SELECT digest FROM leased WHERE key = ?", (key,))), None)

    def skip(self, key: bytes, reason: str) -> None:
        """Remember a key that does not get the wanted value."""
        self._file.execute("REPLACE INTO skipped VALUES (?, ?)", (key, reason))

    def unskip(self, key: bytes) -> None:
        self._file.execute("DELETE FROM skipped WHERE key = ?", (key,))

    def skipped(self) -> Iterator[tuple[bytes, str]]:
        """The skipped keys with their reasons."""
        self._file.execute(_CREATE_SKIPPED)  # A plan of 0.12.0 lacks it.
        return self._file.execute("SELECT key, reason FROM skipped ORDER BY key")

    def add(self, write: PlannedWrite) -> None:
        row = kind_of(write.key), write.key, write.before, write.value
        self._file.execute("REPLACE INTO writes VALUES (?, ?, ?, ?)", row)

    def remove(self, key: bytes) -> None:
        self._file.execute("DELETE FROM writes WHERE kind = ? AND key = ?", (kind_of(key), key))

    def approve(self, target: str) -> None:
        """Make the whole plan durable. `target` names its cluster and keyspace."""
        self._file.execute("INSERT INTO target VALUES (?)", (target,))
        self.save()

    def is_approved_for(self, target: str) -> bool:
        return self._file.execute("SELECT name FROM target").fetchall() == [(target,)]

    def save(self) -> None:
        self._file.commit()

    def get(self, key: bytes) -> PlannedWrite | None:
        return next(self._select("WHERE kind = ? AND key = ?", kind_of(key), key), None)

    def __iter__(self) -> Iterator[PlannedWrite]:
        return self._select("ORDER BY kind, key")

    def next_batch(self) -> list[PlannedWrite]:
        batch: list[PlannedWrite] = []
        size = 0
        for write in self:
            size += len(write.key) + len(write.value or b"")
            if batch and (size > BATCH_BYTES or len(batch) == BATCH_KEYS):
                break
            batch.append(write)
        return batch

    def _select(self, clause: str, *values: object) -> Iterator[PlannedWrite]:
        return map(PlannedWrite._make, self._file.execute(f"SELECT key, value, before FROM writes {clause}", values))
