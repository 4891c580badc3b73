"""A compact hash table in memory, which saves itself as a log of rows. Its values are short: see `storage.indexed`.

An entry is the salted hash of a key, the length of its value, and this value. A bucket is a string of entries. So the
index needs no Python object for each key, and loading it mostly copies bytes.

The log has two kinds of records: lists of changed entries, and pages of buckets. The pages are written in turn, at a
rate that is proportional to the rate of changes. Once the log has all pages, each new one lets the oldest records go.
So the cost of a change does not depend on the number of keys, and the log is only a little larger than the index.

Evidence: tests/storage/test_key_index.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from hashlib import blake2s
from typing import Final

import msgspec

HASH_BYTES: Final = 12
"""Length of a key's hash in bytes. Among a billion keys, two have the same hash with a probability of 10^-11."""

BUCKETS_PER_PAGE: Final = 16

PAGE_BYTES_PER_CHANGED_BYTE: Final = 4
"""Bytes of pages that are written for each byte of changes. With more, a start has fewer changes to repeat."""

MAX_CHANGES_PER_RECORD: Final = 2000

_PAGE_OVERHEAD_BYTES: Final = 500  # Writing a row takes as long as writing this many more bytes.
_VALUE: Final = HASH_BYTES + 1  # The offset of an entry's value.

_Page = tuple[int, list[bytearray]]
"""The number of a page, and its buckets."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(bytes | tuple[int, list[bytearray]]).decode


class KeyIndex:
    """A map from keys to values of 1 to 255 bytes."""

    def __init__(self, salt: bytes, pages: int, log: Iterable[tuple[int, bytes]] = ()) -> None:
        """Load an index from its log: the numbers and records from `take_records`, in ascending order.

        `salt` must be secret, so that no client can choose keys with the same bucket or hash.
        """
        self._hasher: Final = blake2s(salt, digest_size=HASH_BYTES)
        self._pages: Final = pages
        self._buckets: Final = [bytearray() for _ in range(pages * BUCKETS_PER_PAGE)]
        self._changes: list[bytes] = []  # The entries that changed since `take_records`. No value: a removed key.
        self._bytes_due = 0  # Bytes of pages that are still to be written for earlier changes.
        self._next_page = 0
        self._first_record = self._next_record = 0  # The log has the records from the first up to the next.
        self._page_records: Final[deque[int]] = deque()  # The numbers of the records that are pages.
        self._load(log)

    def get(self, key: bytes) -> bytes | None:
        """The value of this key, or None."""
        name = self._hash(key)
        bucket = self._buckets[self._bucket_of(name)]
        at = bucket.find(name)
        return None if at < 0 else bytes(bucket[at + _VALUE : at + _VALUE + bucket[at + HASH_BYTES]])

    def replace(self, key: bytes, value: bytes | None) -> bytes | None:
        """Set the value of this key, or remove the key if the value is None. Returns the previous value."""
        name = self._hash(key)
        entry = name + b"\0" if value is None else name + len(value).to_bytes() + value
        before = _store(self._buckets[self._bucket_of(name)], name, entry)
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
            first = self._next_page * BUCKETS_PER_PAGE
            page = self._next_page, self._buckets[first : first + BUCKETS_PER_PAGE]
            self._note_page(self._next_page, self._next_record)
            self._bytes_due -= _PAGE_OVERHEAD_BYTES + self._add_record(records, page)
        if len(self._page_records) == self._pages:  # These pages contain all changes before the first of them.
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
        """Note that this page is the newest in the log."""
        self._next_page = (page + 1) % self._pages
        self._page_records.append(record)
        if len(self._page_records) > self._pages:
            self._page_records.popleft()

    def _load(self, log: Iterable[tuple[int, bytes]]) -> None:
        loaded = [False] * self._pages
        for number, record in log:
            if not self._next_record:
                self._first_record = number
            self._next_record = number + 1
            content = _decode(record)
            if isinstance(content, bytes):
                self._repeat(content, loaded)
            else:
                page, buckets = content
                self._buckets[page * BUCKETS_PER_PAGE : (page + 1) * BUCKETS_PER_PAGE] = buckets
                self._note_page(page, number)
                loaded[page] = True

    def _repeat(self, entries: bytes, loaded: list[bool]) -> None:
        """Repeat these changes, except those that a later page of the log contains."""
        has_all_pages = self._first_record > 0
        at = 0
        while at < len(entries):
            name, end = entries[at : at + HASH_BYTES], at + _VALUE + entries[at + HASH_BYTES]
            bucket = self._bucket_of(name)
            if loaded[bucket // BUCKETS_PER_PAGE] or not has_all_pages:
                _store(self._buckets[bucket], name, entries[at:end])
            at = end

    def _hash(self, key: bytes) -> bytes:
        hasher = self._hasher.copy()
        hasher.update(key)
        return hasher.digest()

    def _bucket_of(self, name: bytes) -> int:
        return (name[0] << 16 | name[1] << 8 | name[2]) % len(self._buckets)


def _store(bucket: bytearray, name: bytes, entry: bytes) -> bytes | None:
    """Add, replace or remove the entry with this hash. Returns its previous value."""
    new = entry if len(entry) > _VALUE else b""
    at = bucket.find(name)
    if at < 0:
        bucket.extend(new)
        return None
    end = at + _VALUE + bucket[at + HASH_BYTES]
    before = bytes(bucket[at + _VALUE : end])
    bucket[at:end] = new
    return before
