"""MVCC storage of keys: every change has a revision, and each revision can be read until it is compacted.

Rows, by their first byte:
    h change id   a change: a header, and the key's `KeyValue` after the change; version 0 means a deletion
    c key         the current row: a copy of the key's last change, if the key exists; `database.rows` stores it
    d key         a copy of the key's deletion, if the key does not exist, until the deletion is compacted
A change id is the revision and a number that orders the changes of one revision, both big-endian. So a scan of `h`
returns the history in order.

The header links a change to earlier changes of its key, like a skip list, so no index of old versions is needed:
    number of levels (1 byte), change number (8 bytes), change id, and for each level the id of an earlier change
The change number counts the changes of the key. Level 0 links to the previous change, level n to the last earlier one
whose number is a multiple of 64^n. So a recent version is found in a few steps, and any version in some hundred steps.

A large current row is stored as a *stub*: the row with an empty value, its full size (4 bytes), and `_STUB_END`. Only
readers that ask `without_values` see stubs. The functions for a row take its stub, too, except `decode_pair`.

The caller assigns the revisions.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec

from ostraka.database import error_messages, layout, lease
from ostraka.database.commands import DeleteRange, Failure, KeyValue, Put, Range
from ostraka.database.digest import scan_in_slices
from ostraka.database.etcd_enums import SortOrder, SortTarget
from ostraka.database.stored_pairs import stored_key, stored_lease, stored_version, with_empty_value
from ostraka.model.machine import Change, Table, TableView

OPEN_END: Final = b"\0"
"""The `range_end` that means all keys from `key` on."""

encode_change_id: Final = struct.Struct(">QI").pack
"""Encodes a change id from the revision and the change's number in it."""

CHANGE_ID_BYTES: Final = 12
UNLIMITED_ROWS: Final = 1 << 60
"""A limit above any possible number of rows."""

BYTES_PER_ROW_COST: Final = 4 << 10
"""Bytes of a row that take as long to process as one small row."""

PAIR_BYTES: Final = 100
"""The size that each key in a result counts in addition to its name and value."""

MAX_POINT_READ_BYTES: Final = 4 << 20
"""Size in bytes after which `rows_of` reads no further row."""

GAP: Final = b""
"""Stands for a row that a scan has skipped, so that its reader can pause among very many deleted keys."""

UNREAD: Final = KeyValue(b"", 0, 0, 0, b"")
"""A placeholder for a key's previous pair that was not read, or not kept. Only this pair has an empty key."""
MAX_KEPT_VALUE_BYTES: Final = 1 << 10
"""Bytes by which a `Change`'s previous value may exceed the new one. A short command can replace very much data."""

_CHANGE_ID: Final = 9
"""The offset of a row's own change id."""
_LINKS: Final = _CHANGE_ID + CHANGE_ID_BYTES
"""The offset of a row's links to earlier changes."""
_LARGE_BYTES: Final = 4 << 10
"""Minimum size in bytes of a large row. It is decoded without a copy."""
_LINK_FACTOR: Final = 64
"""Level n links to changes whose number is a multiple of this factor's n-th power."""
_FIRST_HEADER: Final = bytes([0, 0, 0, 0, 0, 0, 0, 0, 1])
_SHORT_HEADERS: Final = [bytes([1, 0, 0, 0, 0, 0, 0, 0, number + 1]) for number in range(_LINK_FACTOR)]
"""The first 9 bytes of a header with one level, by the number of earlier changes."""
_NO_LINK: Final = bytes(CHANGE_ID_BYTES)
_NO_ROW: Final = (b"", b"")
_SUMMARY: Final = 0x97
"""The first byte of a summary (a MessagePack array of 7 items). A row's first byte, its number of levels, is lower."""
_STUB_BYTE: Final = 0xC1
_STUB_END: Final = bytes([_STUB_BYTE]) * 9
"""No client can make a row end like this: its last 9 bytes include its lease's type, and MessagePack has no type C1."""
_STUB_TRAILER_BYTES: Final = 4 + len(_STUB_END)
_pack_header: Final = struct.Struct(">BQQI").pack
_pack_counts: Final = struct.Struct(">BQ").pack  # Packs the numbers of levels and of changes.
_pack_linked_header: Final = struct.Struct(">BQQIQI").pack  # Packs a header and its link of level 0.
_unpack_header: Final = struct.Struct(">BQQI").unpack_from
_unpack_revision: Final = struct.Struct(">9xQ").unpack_from
_decode_summary: Final = msgspec.msgpack.Decoder(tuple[int, int, int, bytes, int, int, int]).decode
_KeyValue: Final = KeyValue  # Compiled code reads a constant of its own module much faster than an imported name.
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final[Callable[[bytes | memoryview], KeyValue]] = msgspec.msgpack.Decoder(KeyValue).decode


def pair_offset(row: bytes) -> int:
    """The offset of the encoded `KeyValue` in this row."""
    return _LINKS + CHANGE_ID_BYTES * row[0]


def decode_pair(row: bytes) -> KeyValue:
    """The key and its value after the change in this row."""
    start = _LINKS + CHANGE_ID_BYTES * row[0]
    if len(row) >= _LARGE_BYTES:
        return _decode(memoryview(row)[start:])
    return _decode(row[start:])


def stub_of(row: bytes) -> bytes:
    """The stub of a full row."""
    return with_empty_value(row, pair_offset(row)) + len(row).to_bytes(4, "big") + _STUB_END


def is_stub(row: bytes) -> bool:
    return len(row) > 0 and row[-1] == _STUB_BYTE and row.endswith(_STUB_END)


def full_size(row: bytes) -> int:
    """The size in bytes of this row, or of the row that this stub stands for."""
    return int.from_bytes(row[-_STUB_TRAILER_BYTES : -len(_STUB_END)], "big") if is_stub(row) else len(row)


def decode_metadata(row: bytes) -> KeyValue:
    """Like `decode_pair`, but it also takes a stub, whose value is empty."""
    return decode_pair(row[:-_STUB_TRAILER_BYTES] if is_stub(row) else row)


def without_values(table: TableView) -> TableView:
    """The same table, but its current rows may be stubs. Replicas differ in that, so no result may depend on it."""
    with_stubs: Callable[[], TableView] | None = getattr(table, "with_stubs", None)
    return table if with_stubs is None else with_stubs()


def key_of(row: bytes) -> bytes:
    """The key of the change in this row, without decoding its value."""
    return stored_key(row, pair_offset(row))


def version_of(row: bytes) -> int:
    """The key's version after the change in this row, without decoding its value. 0 means a deletion."""
    return stored_version(row, pair_offset(row))


def change_id_of(row: bytes) -> bytes:
    """The id of the change in this row."""
    return row[_CHANGE_ID:_LINKS]


def revision_of(row: bytes) -> int:
    """The revision of the change in this row."""
    revision: int = _unpack_revision(row)[0]
    return revision


def summarize(row: bytes) -> bytes:
    """The parts of a row that the next put of its key needs, in about 17 bytes: see `database.rows.indexed`."""
    levels, number, revision, sub = _unpack_header(row)
    start = _LINKS + CHANGE_ID_BYTES * levels
    pair, links = decode_metadata(row), row[_LINKS + CHANGE_ID_BYTES : start]
    return _encode((revision, sub, number, links, pair.create_revision, pair.version, pair.lease))


def _expand(summary: bytes) -> tuple[bytes, KeyValue]:
    """The header and the pair of a summarized row. The link of level 0, the key and the value are empty."""
    revision, sub, number, links, created, version, owner = _decode_summary(summary)
    header = _pack_header(1 + len(links) // CHANGE_ID_BYTES, number, revision, sub) + _NO_LINK + links
    return header, _KeyValue(b"", created, revision, version, b"", owner)


def history_key(row: bytes) -> bytes:
    """The key of the history row (`h`) for the change that this row or summary describes."""
    if row[0] == _SUMMARY:
        return layout.HISTORY + encode_change_id(*_decode_summary(row)[:2])
    return layout.HISTORY + row[_CHANGE_ID:_LINKS]


def next_header(previous: bytes | None, change_id: bytes) -> bytes:
    """The header of a new change, from the row of the key's previous change.

    `_put_indexed` duplicates one case of this function.
    """
    if previous is None:
        return _FIRST_HEADER + change_id
    last = previous[_CHANGE_ID:_LINKS]
    if previous[0] < 2 and previous[8] < _LINK_FACTOR:  # The frequent case: the number fits in the last byte.
        return _SHORT_HEADERS[previous[8]] + change_id + last
    number = int.from_bytes(previous[1:9], "big")
    links, multiple = last, _LINK_FACTOR
    while number % multiple == 0:
        links += last
        multiple *= _LINK_FACTOR
    links += previous[_LINKS + len(links) : pair_offset(previous)]  # The higher levels keep their links.
    return _pack_counts(len(links) // CHANGE_ID_BYTES, number + 1) + change_id + links


def linked_change(row: bytes, level: int = 0) -> bytes:
    """The id of the earlier change of the same key that a level links to."""
    start = _LINKS + CHANGE_ID_BYTES * level
    return row[start : start + CHANGE_ID_BYTES]


def current(table: TableView, key: bytes) -> KeyValue | None:
    """The key's current value, or None."""
    row = table.get(layout.CURRENT + key)
    return None if row is None else decode_pair(row)


def rows_of(table: TableView, keys: Sequence[bytes]) -> list[bytes | None]:
    """The current rows of these keys, to be decoded by `decode_pair`. If they are large, only the first ones."""
    get, bytes_left = table.get, MAX_POINT_READ_BYTES
    rows: list[bytes | None] = []
    for key in keys:
        rows.append(row := get(layout.CURRENT + key))
        if row is not None and (bytes_left := bytes_left - len(row)) < 0:
            break
    return rows


def put(table: Table, command: Put, revision: int, sub: int) -> tuple[KeyValue | None, KeyValue] | Failure:
    """Set the key at this revision. Returns the key before and after the change.

    If the command doesn't need the previous value, the old pair may be `UNREAD`.
    """
    key, value, owner = command.key, command.value, command.lease
    keeps_value, keeps_lease = command.ignore_value, command.ignore_lease
    keeps = keeps_value or keeps_lease
    if (keeps or not key) and (refused := put_error(command)):
        return refused
    current_name = layout.CURRENT + key
    row = table.get(current_name) if command.prev_kv or keeps_value else table.summary(current_name)
    old: KeyValue | None
    reported: KeyValue | None = UNREAD  # Equals `old`, but stays `UNREAD` if only a summary was read.
    if row is not None and row[0] == _SUMMARY:
        if not keeps and (new := _put_indexed(table, command, current_name, row, revision, sub)) is not None:
            return UNREAD, new
        row, old = _expand(row)
    else:
        old = reported = None if row is None else decode_pair(row)
    if owner and not lease.exists(table, owner):
        return error_messages.LEASE_NOT_FOUND
    if keeps:
        if old is None:
            return error_messages.KEY_NOT_FOUND
        value = old.value if keeps_value else value
        owner = old.lease if keeps_lease else owner
    if old is None:
        before = 0
        new = _KeyValue(key, revision, revision, 1, value, owner)
    else:
        before = old.lease
        new = _KeyValue(key, old.create_revision, revision, old.version + 1, value, owner)
    if owner != before:
        lease.move_key(table, key, before, owner)
        if reported is UNREAD:
            reported = _unread(before)
    if row is None and (row := table.peek(layout.DELETED + key)) is not None:
        table.delete(layout.DELETED + key)
    change_id = encode_change_id(revision, sub)
    row = next_header(row, change_id) + _encode(new)
    table.append_with_copy(layout.HISTORY + change_id, current_name, row)
    return reported, new


def _put_indexed(
    table: Table, command: Put, current_name: bytes, last: bytes, revision: int, sub: int
) -> KeyValue | None:
    """A fast path of `put`, for a key with the summary `last`.

    Returns None if the key's lease or a link above level 0 would change.
    The results must equal those of `next_header` and `summarize`, or members would have different states.
    """
    last_revision, last_sub, number, links, created, version, owner = _decode_summary(last)
    if owner != command.lease or number % _LINK_FACTOR == 0 or (owner and not lease.exists(table, owner)):
        return None
    new = _KeyValue(command.key, created, revision, version + 1, command.value, owner)
    header = _pack_linked_header(1 + len(links) // CHANGE_ID_BYTES, number + 1, revision, sub, last_revision, last_sub)
    summary = _encode((revision, sub, number + 1, links, created, version + 1, owner))
    table.append_with_copy(layout.HISTORY + change_id_of(header), current_name, header + links + _encode(new), summary)
    return new


def append_change(table: Table, pair: KeyValue, sub: int) -> None:
    """Append a change of a restored history. Version 0 means a deletion.

    `sub`: the number of the change in its revision. Earlier changes of the key may be missing.
    """
    current_row = table.get(layout.CURRENT + pair.key)
    deletion = table.get(layout.DELETED + pair.key) if current_row is None else None
    append_after(table, current_row, deletion, pair, sub)


def append_after(table: Table, current_row: bytes | None, deletion: bytes | None, pair: KeyValue, sub: int) -> None:
    """`append_change` for a caller that knows the key's rows `c` and `d`."""
    key = pair.key
    row = row_of(restored_header(current_row or deletion, pair, sub), pair)
    table.put(layout.HISTORY + change_id_of(row), row)
    if pair.version:
        table.put(layout.CURRENT + key, row)
        if deletion is not None:
            table.delete(layout.DELETED + key)
    else:
        table.put(layout.DELETED + key, row)
        if current_row is not None:
            table.delete(layout.CURRENT + key)
    before = 0 if current_row is None else stored_lease(current_row, pair_offset(current_row))
    now = pair.lease if pair.version else 0
    if before != now:
        lease.move_key(table, key, before, now)


def restored_header(previous: bytes | None, pair: KeyValue, sub: int) -> bytes:
    """The header for `append_change`. `previous`: the key's last row so far, or only its header."""
    change_id = encode_change_id(pair.mod_revision, sub)
    if previous is None and pair.version != 1:  # The previous change was compacted, so the link leads nowhere.
        return _SHORT_HEADERS[1] + change_id + _NO_LINK
    return next_header(previous, change_id)


def row_of(header: bytes, pair: KeyValue) -> bytes:
    return header + _encode(pair)


def rebuild_indexes(table: Table) -> Iterator[None]:
    """Rebuild the rows that the history determines: each key's last change, and the keys attached to leases."""
    for start, stop in ((layout.CURRENT, layout.DELETED_END), layout.span(layout.LEASE_KEYS)):
        for rows in scan_in_slices(table, start, stop):
            for row_key, _ in rows:
                table.delete(row_key)
            yield
    for rows in scan_in_slices(table, layout.HISTORY, layout.HISTORY_END):
        for _, row in rows:
            _index_change(table, row)
        yield


def _index_change(table: Table, row: bytes) -> None:
    """Update the rebuilt rows for the next change in the history."""
    pair = decode_pair(row)
    old = current(table, pair.key)
    kind, other = (layout.CURRENT, layout.DELETED) if pair.version else (layout.DELETED, layout.CURRENT)
    table.delete(other + pair.key)
    table.put(kind + pair.key, row)
    before, now = old.lease if old else 0, pair.lease if pair.version else 0
    if before != now:
        lease.move_key(table, pair.key, before, now)


def put_error(command: Put) -> Failure | None:
    """The error of a command that contradicts itself, or None."""
    if not command.key:
        return error_messages.EMPTY_KEY
    if command.ignore_value and command.value:
        return error_messages.VALUE_PROVIDED
    if command.ignore_lease and command.lease:
        return error_messages.LEASE_PROVIDED
    return None


def delete_range(table: Table, command: DeleteRange, revision: int, sub: int) -> list[KeyValue] | Failure:
    """Delete the keys in the range at this revision. Returns the deleted keys in order.

    `sub`: the number of the first change in this revision.
    """
    if not command.key:
        return error_messages.EMPTY_KEY
    return list(_delete_each(table, command, revision, sub))


def delete_into(
    changes: list[Change],
    table: Table,
    command: DeleteRange,
    revision: int,
    with_results: bool = True,
    limit: int = UNLIMITED_ROWS,
) -> tuple[KeyValue, ...]:
    """Delete the keys of a valid command. Returns them if it has `prev_kv`, and the results are wanted.

    `changes`: the earlier changes of this revision. The deletions are appended.
    `limit`: the `row_cost` after which no further key is deleted.
    """
    previous = []
    for old in _delete_each(table, command, revision, len(changes), limit):
        changes.append(Change(revision, old.key, kept(old), None))
        if with_results and command.prev_kv:
            previous.append(old)
    return tuple(previous)


def kept(old: KeyValue | None, sent_bytes: int = 0) -> KeyValue | None:
    """The previous pair as a `Change` has it. Watchers read a larger one from the history.

    `sent_bytes`: the size of the value in the command. So the memory of an entry's changes follows the entry's size.
    """
    return old if old is None or len(old.value) <= MAX_KEPT_VALUE_BYTES + sent_bytes else _unread(old.lease)


def _unread(owner: int) -> KeyValue:
    """`UNREAD` with the pair's lease, which must learn that a key has left it."""
    return _KeyValue(b"", 0, 0, 0, b"", owner) if owner else UNREAD


def is_unread(old: KeyValue | None) -> bool:
    """True if a `Change` lacks its previous pair."""
    return old is not None and not old.key


def _delete_each(
    table: Table, command: DeleteRange, revision: int, sub: int, limit: int = UNLIMITED_ROWS
) -> Iterator[KeyValue]:
    for at, row in enumerate(current_rows(table, command.key, command.range_end), sub):
        delete_rows(table, [row], revision, at)
        yield decode_pair(row)
        limit -= row_cost(row)
        if limit <= 0:
            return


def delete_rows(table: Table, old_rows: list[bytes], revision: int, sub: int) -> list[bytes]:
    """Delete the keys with these current rows, and return them. `sub`: the number of the first change."""
    keys: list[bytes] = []
    rows: list[bytes] = []
    put, delete = table.put, table.delete
    # One kind of rows after the other, so that the commit finds them sorted.
    for old in old_rows:
        keys.append(key := key_of(old))
        rows.append(deletion_row(key, old, revision, sub + len(rows)))
        if owner := stored_lease(old, pair_offset(old)):
            lease.move_key(table, key, owner, 0)
        delete(layout.CURRENT + key)
    for index, row in enumerate(rows):
        put(layout.DELETED + keys[index], row)
    for row in rows:
        put(layout.HISTORY + change_id_of(row), row)
    return keys


def deletion_row(key: bytes, current_row: bytes, revision: int, sub: int) -> bytes:
    """The row of the change that deletes a key with this current row."""
    return next_header(current_row, encode_change_id(revision, sub)) + _encode(_KeyValue(key, 0, revision, 0, b""))


def row_cost(row: bytes) -> int:
    """The number of small rows that take as long to process as this one. It is the same for its stub."""
    return 1 + full_size(row) // BYTES_PER_ROW_COST


def read_cost(row: bytes) -> int:
    """Like `row_cost`, but a stub is cheap. Commands must not use it, since it differs between replicas."""
    return 1 + len(row) // BYTES_PER_ROW_COST


def history(table: TableView, first: int) -> Iterator[KeyValue]:
    """All changes from this revision on, in order. Version 0 means a deletion."""
    for _, row in table.scan(layout.HISTORY + encode_change_id(first, 0), layout.HISTORY_END):
        yield decode_pair(row)


def current_rows(table: TableView, key: bytes, range_end: bytes, reverse: bool = False) -> Iterator[bytes]:
    """The current rows of the keys in a range, in the order of keys."""
    if not range_end:
        if (row := table.get(layout.CURRENT + key)) is not None:
            yield row
    elif range_end == OPEN_END or range_end > key:
        start, stop = current_row_bounds(key, range_end)
        for _, row in table.scan(start, stop, reverse):
            yield row


def current_row_bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    """The rows of a range's current keys are between these two."""
    return layout.CURRENT + key, layout.CURRENT_END if range_end == OPEN_END else layout.CURRENT + range_end


def rows_at_revision(table: TableView, key: bytes, range_end: bytes, revision: int) -> Iterator[bytes]:
    """The rows of the keys in a range at an earlier revision, in the order of keys."""
    last = last_change_id(revision)
    for newest in last_changes(table, key, range_end):
        if (row := existing_row_upto(table, newest, last)) is not None:
            yield row


def last_change_id(revision: int) -> bytes:
    """The highest possible change id of a revision."""
    return encode_change_id(revision, 0xFFFFFFFF)


def existing_row_upto(table: TableView, row: bytes | None, last: bytes) -> bytes | None:
    """The last change of this row's key whose id is not above `last`. None if the key did not exist then."""
    while row is not None and row[_CHANGE_ID:_LINKS] > last:
        row = _earlier_row(table, row, last)
    return row if row and version_of(row) else None


def last_changes(table: TableView, key: bytes, range_end: bytes) -> Iterator[bytes]:
    """The row of each key's last change in a range, in the order of keys. It may be a deletion."""
    if not range_end:
        if (only := table.get(layout.CURRENT + key) or table.get(layout.DELETED + key)) is not None:
            yield only
    elif range_end == OPEN_END or range_end > key:
        start, stop = current_row_bounds(key, range_end)
        for _, row in scan_last_changes(table, start, stop, False):
            yield row


def scan_last_changes(table: TableView, start: bytes, stop: bytes, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """A scan of current rows, merged with the deletions of the keys between them. Each key occurs once."""
    existing = table.scan(start, stop, reverse)
    deleted_stop = layout.DELETED_END if stop == layout.CURRENT_END else layout.DELETED + stop[1:]
    deleted = table.scan(layout.DELETED + start[1:], deleted_stop, reverse)
    other, deletion = next(deleted, _NO_ROW)
    for name, row in existing:
        while other and (other[1:] >= name[1:] if reverse else other[1:] <= name[1:]):
            if other[1:] != name[1:]:
                yield other, deletion
            elif row == GAP:  # Only during a large deletion, a key has both rows. One of them is a gap.
                name, row = other, deletion
            other, deletion = next(deleted, _NO_ROW)
        yield name, row
    while other:
        yield other, deletion
        other, deletion = next(deleted, _NO_ROW)


def _earlier_row(table: TableView, row: bytes, last: bytes) -> bytes | None:
    """Follow the link of `linked_change_upto`.

    None means that the key did not exist: of the changes before the compact revision, a compaction keeps each key's
    last one, unless it is a deletion.
    """
    change_id = linked_change_upto(row, last)
    return table.get(layout.HISTORY + change_id) if change_id else None


def linked_change_upto(row: bytes, last: bytes) -> bytes:
    """The earliest linked change after `last`, or else the previous change. Empty: this is the key's first change."""
    for level in reversed(range(row[0])):
        change_id = linked_change(row, level)
        if change_id > last or level == 0:
            return change_id
    return b""


def range_error(query: Range) -> Failure | None:
    """The error of an invalid query, or None."""
    if not query.key:
        return error_messages.EMPTY_KEY
    order, target = query.sort_order, query.sort_target
    if (order or target) and not (0 <= order <= SortOrder.DESCEND and 0 <= target <= SortTarget.VALUE):
        return error_messages.INVALID_SORT_OPTION
    return None


def revision_error(requested: int, revision: int, compact_revision: int) -> Failure | None:
    """The error for a revision that can't be read, or None."""
    if requested > revision:
        return error_messages.FUTURE_REVISION
    return error_messages.COMPACTED if requested < compact_revision else None


def is_point_read(query: Range) -> bool:
    """True if the query asks for one key with its value, and for nothing else."""
    return not (
        query.range_end
        or query.keys_only
        or query.count_only
        or query.sort_order
        or query.sort_target
        or is_filtered(query)
    )


def needs_values(query: Range) -> bool:
    """True if the query returns values, or sorts by them."""
    return not query.count_only and (not query.keys_only or query.sort_target == SortTarget.VALUE)


def is_filtered(query: Range) -> bool:
    return bool(
        query.min_mod_revision or query.max_mod_revision or query.min_create_revision or query.max_create_revision
    )


def is_limited_before_sorting(query: Range) -> bool:
    """True if the limit is applied in the order of keys, before any sorting."""
    return query.limit > 0 and query.sort_order == SortOrder.NONE and not is_filtered(query)


def matches_filters(query: Range, pair: KeyValue) -> bool:
    """True if the pair's revisions are within the query's bounds; 0 means no bound."""
    mod, create = pair.mod_revision, pair.create_revision
    return (
        (not query.min_mod_revision or mod >= query.min_mod_revision)
        and (not query.max_mod_revision or mod <= query.max_mod_revision)
        and (not query.min_create_revision or create >= query.min_create_revision)
        and (not query.max_create_revision or create <= query.max_create_revision)
    )
