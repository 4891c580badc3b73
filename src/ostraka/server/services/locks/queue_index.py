"""Indexes of the queues of locks and elections, so that the cost of a change or caller is the same in any queue."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import blake2b
from typing import Final, Generic, TypeVar

from ostraka.database.watches.watch_index import Interval, WatchedRange, WatchIndex
from ostraka.translation.locks import queue_range

T = TypeVar("T")

MAX_PLAIN_KEY_BYTES: Final = 256  # Of longer keys, only a hash is kept.


class ByQueue(Generic[T]):
    """A value for each name of a lock or election. It is also found by the keys in the name's queue."""

    def __init__(self) -> None:
        self._index: Final = WatchIndex()
        self._by_name: Final[dict[bytes, WatchedRange]] = {}
        self._values: Final[dict[WatchedRange, T]] = {}

    def __bool__(self) -> bool:
        return bool(self._values)

    def __iter__(self) -> Iterator[T]:
        return iter(self._values.values())

    def get(self, name: bytes) -> T | None:
        return self._values[self._by_name[name]] if name in self._by_name else None

    def setdefault(self, name: bytes, value: T) -> T:
        self._by_name[name] = self._index.get_or_add(Interval(*queue_range(name)))
        return self._values.setdefault(self._by_name[name], value)

    def remove(self, name: bytes) -> None:
        keys = self._by_name.pop(name)
        self._index.remove(keys)
        del self._values[keys]

    def containing(self, key: bytes) -> list[T]:
        """The values of all names whose queue has this key. There may be several, since names can have slashes."""
        return [self._values[keys] for keys in self._index.containing(key)]


def key_id(key: bytes) -> bytes:
    """A short text that identifies a key. All keys of a queue together may not fit into memory."""
    return key if len(key) <= MAX_PLAIN_KEY_BYTES else blake2b(key).digest().ljust(MAX_PLAIN_KEY_BYTES + 1)
