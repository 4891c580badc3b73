"""Reads a backup: its hash, its keys, and the summary that `etcdutl snapshot status` shows."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from itertools import chain, takewhile
from pathlib import Path
from typing import Any, Final

import google_crc32c
import msgspec
from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.packing import varint
from ostraka.api.ttl_leases import KEY_TTL_TAG, key_ttl_of
from ostraka.backup.etcd_file.bbolt import BboltFile, Buckets, Row
from ostraka.backup.etcd_file.history import parse_change
from ostraka.backup.etcd_file.key_rows import census, read_pairs
from ostraka.database import lease
from ostraka.database.commands import KeyValue
from ostraka.errors import Corruption, StorageError

DIGEST_BYTES: Final = 32

MAX_COUNTED_BYTES = 128 << 20
"""Maximum memory for counting a backup's keys: about a million short ones. More are sorted in temporary files."""

_COUNTED_KEY_BYTES: Final = 100  # The memory of such a key, besides its name.


class Summary(msgspec.Struct, frozen=True, rename="camel"):
    """The content of a backup in numbers."""

    hash: int  # CRC-32C of all names, keys and values, as in etcdutl.
    revision: int  # The last change's revision, or the last compacted one if that is higher.
    total_key: int  # The number of keys that exist at this revision.
    total_size: int  # The size of the file without its SHA-256, in bytes.


class KeyChange(msgspec.Struct, frozen=True, gc=False):
    """A change in the history of a key. `pair` is etcd's `KeyValue`. For a deletion, it has only the key.

    A change without a key only raises the revision. `etcdutl snapshot restore --bump-revision` writes one, too.
    """

    revision: int
    sub: int  # The position of the change among those of the same revision.
    is_deletion: bool
    pair: Any


def open_backup(path: Path, skip_hash_check: bool = False) -> BboltFile:
    """Open a backup, and check its SHA-256. Raises Corruption if the file is damaged, or has no hash; OSError."""
    file = BboltFile(path)
    if skip_hash_check:
        return file
    if len(file.data) != file.size + DIGEST_BYTES:
        raise Corruption(
            f"{path} has no SHA-256 at its end: it is incomplete, or was copied from the data directory of an etcd; "
            "in the second case, give --skip-hash-check"
        )
    if file.digest() != file.data[-DIGEST_BYTES:]:
        raise Corruption(f"{path} is damaged: its SHA-256 is wrong; use another backup")
    return file


def changes(file: BboltFile, rows: Iterator[tuple[bytes, bytes]]) -> Iterator[KeyChange]:
    """The history in the bucket `key`, in order. Raises Corruption."""
    return (KeyChange(*parse_change(file, name, value)) for name, value in rows)


def newest_pairs(file: BboltFile) -> Iterator[Any]:
    """All keys that exist at the backup's revision, each as etcd's `KeyValue`. Raises Corruption."""
    yield from (change.pair for change in changes(file, _newest_rows(file)) if change.pair.key)


def current_pairs(file: BboltFile) -> Iterator[KeyValue]:
    """The same keys, as the history stores them."""
    return read_pairs(file, _newest_rows(file))


def _newest_rows(file: BboltFile) -> Iterator[Row]:
    if not census(file).has_history:
        return file.rows(b"key")
    return at_positions(file.rows(b"key"), _newest_positions(changes(file, file.rows(b"key"))))


def without_history(buckets: Callable[[], Buckets], revision: int) -> Buckets:
    """The buckets of a backup with this revision, as after a compaction at it. Raises StorageError."""
    positions = current_positions(dict(buckets())[b"key"])
    return with_only(buckets(), at_positions(dict(buckets())[b"key"], positions), revision)


def with_only(buckets: Buckets, current: Iterable[Row], revision: int) -> Buckets:
    """Like `without_history`, if the rows of the current keys are known."""
    by_name, compacted = dict(buckets), revision.to_bytes(8, "big") + b"_" + bytes(8)
    meta = dict(by_name[b"meta"]) | {b"finishedCompactRev": compacted, b"scheduledCompactRev": compacted}
    by_name[b"key"], by_name[b"meta"] = current, sorted(meta.items())
    return list(by_name.items())


def without_obsolete(buckets: Callable[[], Buckets], compacted: int) -> Buckets:
    """The buckets of a backup without the rows that a compaction at this revision removes. Raises StorageError."""
    later = (compacted + 1).to_bytes(8, "big")
    positions = current_positions(takewhile(lambda row: row[0] < later, dict(buckets())[b"key"]))
    by_name = dict(buckets())
    by_name[b"key"] = at_positions(by_name[b"key"], positions, compacted.to_bytes(8, "big"))
    return list(by_name.items())


def current_positions(rows: Iterable[Row]) -> Iterator[int]:
    """The position of each existing key's last change among rows that Ostraka has made. Raises StorageError."""
    return _newest_positions(KeyChange(0, 0, len(name) == 18, etcd.KeyValue.FromString(pair)) for name, pair in rows)


def at_positions(rows: Iterable[Row], positions: Iterator[int], rest: bytes = b"\xff") -> Iterator[Row]:
    """The rows at these positions, and all rows whose name is `rest` or later."""
    next_position = next(positions, None)
    for position, row in enumerate(rows):
        if position == next_position or row[0] >= rest:
            yield row
        if position == next_position:
            next_position = next(positions, None)


def revision_of(file: BboltFile) -> int:
    """The revision of a backup that Ostraka has saved. Raises Corruption."""
    compacted = dict(file.rows(b"meta")).get(b"scheduledCompactRev", b"")
    return max(int.from_bytes(max(file.last_key(b"key"), compacted)[:8], "big"), 1)


def lease_row(number: int, ttl: int, is_ttl_lease: bool = False) -> Row:
    """A row of the bucket `lease`. etcd and earlier releases ignore the field of a TTL lease."""
    extension = KEY_TTL_TAG + varint(ttl) if is_ttl_lease else b""
    return lease.row_key(number)[1:], b"\x08" + varint(number) + b"\x10" + varint(ttl) + extension


def lease_ttls(file: BboltFile) -> list[tuple[int, int]]:
    """The id and the TTL of each lease. Raises Corruption."""
    try:
        leases = [etcd.Lease.FromString(row) for _, row in file.rows(b"lease")]
    except DecodeError as error:
        raise Corruption(f"{file.path} is damaged: a lease can't be read: {error}") from error
    return [(stored.ID, stored.TTL) for stored in leases]


def ttl_leases(file: BboltFile) -> list[int]:
    """The ids of the TTL leases, in a file whose `lease_ttls` can be read."""
    leases = (etcd.Lease.FromString(row) for _, row in file.rows(b"lease"))
    return [stored.ID for stored in leases if key_ttl_of(stored)]


def by_creation(pairs: Iterator[Any]) -> Iterator[Any]:
    """These `KeyValue`s in the order of their create revisions. Raises StorageError."""
    rows = ((pair.create_revision, pair.SerializeToString()) for pair in pairs)
    for (pair,) in _query(("created", "pair"), rows, "SELECT pair FROM given ORDER BY created"):
        yield etcd.KeyValue.FromString(pair)


def _count_keys(file: BboltFile, rows: Iterator[Row]) -> int:
    """The number of keys that exist after these rows. Raises Corruption, StorageError."""
    existing: set[bytes] = set()
    size = 0
    for name, value in rows:
        _, _, is_deletion, pair = parse_change(file, name, value)
        key = pair.key
        if is_deletion:
            existing.discard(key)
        elif key and key not in existing:
            existing.add(key)
            size += len(key) + _COUNTED_KEY_BYTES
            if size > MAX_COUNTED_BYTES:
                return sum(1 for _ in _newest_positions(changes(file, rows), existing))
    return len(existing)


def _newest_positions(history: Iterator[KeyChange], existing: Iterable[bytes] = ()) -> Iterator[int]:
    """The position of each existing key's last change, in order. `existing`: the keys before the history, at -1."""
    rows = chain(
        ((key, -1, False) for key in existing),
        ((change.pair.key, position, change.is_deletion) for position, change in enumerate(history) if change.pair.key),
    )
    # In SQLite, `deletes` is that of the row with the maximum.
    query = "SELECT max(position), deletes FROM given GROUP BY key ORDER BY 1"
    return (position for position, deletes in _query(("key", "position", "deletes"), rows, query) if not deletes)


def _query(columns: tuple[str, ...], rows: Iterator[tuple[Any, ...]], query: str) -> Iterator[Any]:
    """Run a query on the table `given` with these rows. SQLite sorts in temporary files, so they need no memory."""
    import sqlite3  # A server imports this module, too, but only its other processes come here.

    try:
        with closing(sqlite3.connect("", check_same_thread=False)) as database:
            database.execute(f"CREATE TABLE given ({', '.join(columns)})")
            database.executemany(f"INSERT INTO given VALUES ({', '.join('?' * len(columns))})", rows)
            yield from database.execute(query)
    except sqlite3.OperationalError as error:
        raise StorageError(f"the backup's keys can't be sorted: {error}: set TMPDIR to a disk with room") from error


def summary(file: BboltFile) -> Summary:
    """Read the whole backup, and check all its pages. Raises Corruption."""
    checksum = revision = keys = 0
    last = b""  # The key of the last row that was read.

    def read(rows: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        nonlocal checksum, last
        for row in rows:
            checksum = google_crc32c.extend(checksum, b"".join(row))
            last = row[0]
            yield row

    for name, rows in file.buckets():
        checksum = google_crc32c.extend(checksum, name)
        if name == b"key":
            last = b""
            keys = _count_keys(file, read(rows))
            revision = int.from_bytes(last[:8], "big")
        elif name == b"meta":
            compacted = dict(read(rows)).get(b"scheduledCompactRev", b"")
            revision = max(revision, int.from_bytes(compacted[:8], "big"))
        else:
            for _ in read(rows):
                pass
    return Summary(checksum, revision, keys, file.size)
