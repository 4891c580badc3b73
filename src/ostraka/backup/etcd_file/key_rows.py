"""Reads the rows of etcd's bucket `key` in bulk. A restore runs this code for each key.

Evidence: tests/backup/test_key_rows.py compares the results with those of protobuf.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from ostraka.backup.etcd_file.bbolt import BboltFile, Row
from ostraka.backup.etcd_file.history import parse_change
from ostraka.database.commands import KeyValue

HASH_LISTS: Final = 256  # The keys' hashes are compared in this many parts, since a set takes eight times their memory.
REPORTED_ROWS: Final = 10_000  # Rows between two reports of progress.

_PUT_NAME_BYTES: Final = 17
_SEPARATOR: Final = 0x5F  # "_", between the two numbers of a row's name.
_MAX_NUMBER_BITS: Final = 63
# The tags of the fields of `mvccpb.KeyValue`.
_KEY: Final = 0x0A
_CREATE_REVISION: Final = 0x10
_MOD_REVISION: Final = 0x18
_VERSION: Final = 0x20
_VALUE: Final = 0x2A
_LEASE: Final = 0x30


class Census(NamedTuple):
    """The result of one pass over a backup's keys."""

    changes: int
    has_history: bool  # False if each change is the only one of its key, and a put. Then no sort is needed.
    largest_revision_bytes: int


def census(file: BboltFile, advance: Callable[[int], None] = lambda rows: None) -> Census:
    """Read and check all changes, with eight bytes of memory for each. Raises Corruption."""
    hashes = [array("q") for _ in range(HASH_LISTS)]
    add = [group.append for group in hashes]
    has_deletions = False
    changes = revision = size = largest = 0
    for name, value in file.rows(b"key"):
        pair = read_pair(file, name, value)
        if not pair.key:
            continue
        number = hash(pair.key)
        add[number % HASH_LISTS](number)
        has_deletions = has_deletions or len(name) != _PUT_NAME_BYTES
        if pair.mod_revision != revision:
            revision = pair.mod_revision
            size = 0
        size += len(name) + len(value)
        largest = max(largest, size)
        changes += 1
        if changes % REPORTED_ROWS == 0:
            advance(REPORTED_ROWS)
    return Census(changes, has_deletions or any(len(set(group)) < len(group) for group in hashes), largest)


def replaced_share(file: BboltFile) -> float:
    """An estimate of the share of rows that later rows replace. It reads only a sample. Raises Corruption."""
    # Up to its revision, a compaction has left only the last change of each key.
    compacted = int.from_bytes(dict(file.rows(b"meta")).get(b"finishedCompactRev", b"")[:8], "big")
    rows = updates = 0
    for pair in read_pairs(file, file.sample(b"key")):
        rows += 1
        if pair.version != 1 and pair.mod_revision > compacted:
            updates += 1
    return updates / max(rows, 1)


def read_pairs(file: BboltFile, rows: Iterable[Row]) -> Iterator[KeyValue]:
    """The changes in these rows, without those that only raise the revision. Raises Corruption."""
    for name, value in rows:
        pair = read_pair(file, name, value)
        if pair.key:
            yield pair


def read_pair(file: BboltFile, name: bytes, value: bytes) -> KeyValue:
    """The change in a row, as the history stores it. Raises Corruption."""
    if len(name) == _PUT_NAME_BYTES and name[8] == _SEPARATOR:
        pair = _usual_put(value, _big_endian(name, 0))
        if pair is not None:
            return pair
    revision, _, is_deletion, message = parse_change(file, name, value)
    return stored_pair(message, revision, is_deletion)


def sub_revision(name: bytes) -> int:
    """The position of a row's change among those of its revision."""
    return _big_endian(name, 9)


def stored_pair(pair: Any, revision: int, is_deletion: bool) -> KeyValue:
    """A change of etcd, as the history stores it. `pair`: etcd's `KeyValue`."""
    if is_deletion:
        return KeyValue(pair.key, 0, revision, 0, b"")
    return KeyValue(pair.key, pair.create_revision, revision, pair.version, pair.value, pair.lease)


def whole_revisions(
    pairs: Iterable[KeyValue], max_changes: int, max_bytes: Callable[[], int]
) -> Iterator[list[KeyValue]]:
    """Divide changes into lists of whole revisions.

    A list ends once it has `max_changes`, or before a revision whose keys and values would exceed `max_bytes`.
    """
    batch: list[KeyValue] = []
    byte_limit = max_bytes()
    revision = size = 0
    earlier = earlier_size = 0  # The part of the batch that is before the current revision.
    for pair in pairs:
        if pair.mod_revision != revision:
            revision = pair.mod_revision
            earlier = len(batch)
            earlier_size = size
        batch.append(pair)
        size += len(pair.key) + len(pair.value)
        if earlier and (earlier >= max_changes or size > byte_limit):
            yield batch[:earlier]
            batch = batch[earlier:]
            size -= earlier_size
            earlier = 0
            byte_limit = max_bytes()
    if batch:
        yield batch


def _usual_put(data: bytes, revision: int) -> KeyValue | None:
    """Decode a `mvccpb.KeyValue` with its fields in order, and no negative number. None: protobuf must decide."""
    length, at = _field(data, 0, _KEY)
    key = data[at : at + length]
    created, at = _field(data, at + length, _CREATE_REVISION)
    at = _field(data, at, _MOD_REVISION)[1]
    version, at = _field(data, at, _VERSION)
    length, at = _field(data, at, _VALUE)
    lease, end = _field(data, at + length, _LEASE)
    if end != len(data):
        return None
    return KeyValue(key, created, revision, version, data[at : at + length], lease)


def _field(data: bytes, start: int, tag: int) -> tuple[int, int]:
    """The number or length after this tag, and the offset after it. 0 and `start` if there is no such field."""
    if start < len(data) and data[start] == tag:
        number = shift = 0
        at = start + 1
        while at < len(data) and shift < _MAX_NUMBER_BITS:
            number |= (data[at] & 0x7F) << shift
            if data[at] < 0x80:
                return number, at + 1
            shift += 7
            at += 1
    return 0, start


def _big_endian(name: bytes, start: int) -> int:
    number = 0
    for at in range(start, start + 8):
        number = number << 8 | name[at]
    return number
