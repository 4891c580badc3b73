"""A compact hash table in memory, which saves itself as a log of rows. Its values are short.

An entry is the salted hash of a key, the length of its value, and this value. The hash selects a page, and a bucket of
that page. A page is one range of bytes, and doubles when one of its buckets is full. So the index needs no Python
object for each key, a lookup reads only one place in memory, and changes don't fragment the heap.

The log has two kinds of records: lists of changed entries, and pages. The pages are written round-robin, at a rate that
is proportional to the rate of changes. Once the log contains all pages, the oldest records are deleted whenever a page
is written. So the cost of a change does not depend on the number of keys, and the log is only a little larger than the
index.

Evidence: tests/storage/test_key_index.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from hashlib import blake2s
from mmap import mmap
from typing import Final

import msgspec

from ostraka.storage.index.index_pages import BUCKET_BYTES, END, IndexPages

INDEX_LOG: Final = b"\0index "
"""Prefix of a table's rows with the log of its index. The number of the record follows."""

HASH_BYTES: Final = 12
"""Length of a key's hash in bytes. Among a billion keys, two have the same hash with a probability of 10^-11."""

PAGE_BYTES_PER_CHANGED_BYTE: Final = 3
"""Bytes of pages that are written for each byte of changes. A higher value means fewer changes to replay at startup."""

MAX_CHANGES_PER_RECORD: Final = 2000

_PAGE_OVERHEAD_BYTES: Final = 500  # The fixed cost of writing a row, expressed in bytes.
_LENGTHS: Final = [bytes([length]) for length in range(256)]
_VALUE: Final = HASH_BYTES + 1  # The offset of an entry's value.

_Page = tuple[int, list[memoryview]]
"""A page in the log: its number, and the entries of each bucket."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(bytes | tuple[int, list[bytes]]).decode
decode_settings: Final = msgspec.msgpack.Decoder(tuple[bytes, int]).decode


def encode_settings(salt: bytes, pages: int) -> bytes:
    """The first two arguments of `KeyIndex`, as a row."""
    return _encode((salt, pages))


class _Found:
    """An entry that a lookup has found, and its position in memory."""

    def __init__(self, key: bytes, name: bytes, value: bytes, memory: mmap, at: int) -> None:
        self.key: Final = key
        self.name: Final = name  # The hash of the key.
        self.value: Final = value
        self.memory: Final = memory
        self.at: Final = at


class KeyIndex:
    """A map from keys to values of 1 to 255 bytes."""

    def __init__(self, salt: bytes, pages: int, log: Iterable[tuple[int, bytes]] = ()) -> None:
        """Load an index from its log: the numbers and records from `take_records`, in ascending order.

        `salt` must be secret, so that no client can choose keys with the same bucket or hash.
        """
        self._new_hasher: Final = blake2s(salt, digest_size=HASH_BYTES).copy
        self._pages: Final = IndexPages(pages)
        self._changes: list[bytes] = []  # Entries changed since `take_records`. A removed key has no value.
        self._found: _Found | None = None  # The entry that the last `get` found. Any change clears it.
        self._bytes_due = 0  # Bytes of pages that are still to be written for earlier changes.
        self._next_page = 0
        self._first_record = self._next_record = 0  # The log has the records with first ≤ number < next.
        self._page_records: Final[deque[int]] = deque()  # The numbers of the records that are pages.
        self._load(log)

    def get(self, key: bytes) -> bytes | None:
        """The value of this key, or None. Remembers the entry's position for `overwrite`."""
        name = self._hash(key)
        memory, start = self._pages.locate(self._page_of(name), _bucket_of(name))
        at = _find(memory, name, start)
        if at < 0:
            self._found = None
            return None
        self._found = found = _Found(key, name, _value_at(memory, at), memory, at)
        return found.value

    def overwrite(self, key: bytes, value: bytes) -> bytes | None:
        """A faster `replace`, for use directly after `get` has found this key.

        At any other time, it changes nothing and returns None.
        """
        found, self._found = self._found, None
        if found is None or found.key != key:
            return None
        entry = found.name + _LENGTHS[len(value)] + value
        if not _splice(found.memory, found.at, _VALUE + len(found.value), entry):
            self._store(found.name, entry)
        self._changes.append(entry)
        return found.value

    def replace(self, key: bytes, value: bytes | None) -> bytes | None:
        """Set the value of this key, or remove the key if the value is None. Returns the previous value."""
        name = self._hash(key)
        entry = name + b"\0" if value is None else name + _LENGTHS[len(value)] + value
        before, self._found = self._store(name, entry), None
        if value != before:
            self._changes.append(entry)
        return before

    def take_records(self) -> dict[int, bytes | None]:
        """The records to add to the log, and those to delete (None), by number. Write them atomically."""
        records: dict[int, bytes | None] = {}
        changes, self._changes = self._changes, []
        for start in range(0, len(changes), MAX_CHANGES_PER_RECORD):
            entries = b"".join(changes[start : start + MAX_CHANGES_PER_RECORD])
            self._bytes_due += PAGE_BYTES_PER_CHANGED_BYTE * self._add_record(records, entries)
        while self._bytes_due > 0:
            page = self._next_page, self._pages.read(self._next_page)
            self._note_page(self._next_page, self._next_record)
            self._bytes_due -= _PAGE_OVERHEAD_BYTES + self._add_record(records, page)
        if len(self._page_records) == self._pages.count:  # These pages contain all changes before the first of them.
            for number in range(self._first_record, self._page_records[0]):
                records[number] = None
            self._first_record = self._page_records[0]
        return records

    def _add_record(self, records: dict[int, bytes | None], content: bytes | _Page) -> int:
        """Add the next record. Returns its size in bytes."""
        records[self._next_record] = record = _encode(content)
        self._next_record += 1
        return len(record)

    def _note_page(self, page: int, record: int) -> None:
        """Record this page as the newest page in the log."""
        self._next_page = (page + 1) % self._pages.count
        self._page_records.append(record)
        if len(self._page_records) > self._pages.count:
            self._page_records.popleft()

    def _load(self, log: Iterable[tuple[int, bytes]]) -> None:
        loaded = [False] * self._pages.count
        for number, record in log:
            if not self._next_record:
                self._first_record = number
            self._next_record = number + 1
            content = _decode(record)
            if isinstance(content, bytes):
                self._repeat(content, loaded)
            else:
                page, buckets = content
                self._pages.write(page, buckets)
                self._note_page(page, number)
                loaded[page] = True

    def _repeat(self, entries: bytes, loaded: list[bool]) -> None:
        """Replay these changes, except those that a later page of the log contains."""
        has_all_pages = self._first_record > 0
        for entry in _split(entries):
            if loaded[self._page_of(entry)] or not has_all_pages:
                self._store(entry[:HASH_BYTES], entry)

    def _store(self, name: bytes, entry: bytes) -> bytes | None:
        """Add, replace or remove the entry with this hash. Returns its previous value."""
        page = self._page_of(name)
        memory, start = self._pages.locate(page, _bucket_of(name))
        at = _find(memory, name, start)
        if at < 0:
            at, before, length = memory.rfind(END, start, start + BUCKET_BYTES), None, 0
        else:
            before = _value_at(memory, at)
            length = _VALUE + len(before)
        if _splice(memory, at, length, entry if len(entry) > _VALUE else b""):
            return before
        self._pages.write(page, _doubled(self._pages.read(page)))
        return self._store(name, entry)

    def _hash(self, key: bytes) -> bytes:
        hasher = self._new_hasher()
        hasher.update(key)
        return hasher.digest()

    def _page_of(self, name: bytes) -> int:
        """The number of the page for this hash or entry."""
        return (name[0] << 8 | name[1]) % self._pages.count


def _bucket_of(name: bytes) -> int:
    """The number of the bucket for this hash or entry. Take it modulo the number of buckets in the page."""
    return name[2] << 16 | name[3] << 8 | name[4]


def _find(memory: mmap, name: bytes, bucket: int) -> int:
    """The offset of the entry with this hash in the bucket at this offset, or -1."""
    # Python before 3.11.5 reads one byte past the range, so skip the bucket's last byte. It is never part of a hash.
    return memory.find(name, bucket, bucket + BUCKET_BYTES - 1)


def _value_at(memory: mmap, at: int) -> bytes:
    """The value of the entry at this offset."""
    return memory[at + _VALUE : at + _VALUE + memory[at + HASH_BYTES]]


def _splice(memory: mmap, at: int, length: int, new: bytes) -> bool:
    """Replace `length` bytes of a bucket at this offset. If `new` does not fit, change nothing and return False."""
    if len(new) != length:  # The later entries of the bucket must move.
        stop = (at // BUCKET_BYTES + 1) * BUCKET_BYTES
        used = memory.rfind(END, at + length, stop) + 1
        new = (new + memory[at + length : used]).ljust(used - at, b"\0")
        if len(new) > stop - at:
            return False
    memory[at : at + len(new)] = new
    return True


def _doubled(buckets: list[memoryview]) -> list[bytes]:
    """The same entries in twice as many buckets."""
    parts: list[list[bytes]] = [[] for _ in range(2 * len(buckets))]
    for entry in _split(b"".join(buckets)):
        parts[_bucket_of(entry) % len(parts)].append(entry)
    return [b"".join(entries) for entries in parts]


def _split(entries: bytes) -> Iterator[bytes]:
    """Split concatenated entries into single ones."""
    at = 0
    while at < len(entries):
        end = at + _VALUE + entries[at + HASH_BYTES]
        yield entries[at:end]
        at = end
