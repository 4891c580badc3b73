"""Reads of rows that another version of their class has written.

A row is incomplete if it lacks a field whose default varies, such as with `default_factory=uuid4`. Its first reader
stores that value, so that all later readers and the indexes have the same one. The write is a part of the
program's transaction only if that one looks the row up by this field. If it is refused, a read fails if the default
differs at each run, and a lookup fails if it would select the wrong rows.

A collection remembers the entries that it can't repair by their number and a revision, so these add no request to a
lookup. It does not remember a refused write, since a refusal can end at any time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, Generic, NamedTuple

import msgspec

from ostraka.api import etcd
from ostraka.client.collections.indexes import Indexes, Unrepairable
from ostraka.client.collections.keys import KeyField, lacks_field
from ostraka.client.collections.ranges import Ranges
from ostraka.client.collections.row_types import Row, RowType
from ostraka.client.collections.schema import IndexSchema
from ostraka.client.collections.steps import next_step
from ostraka.client.connections.inline import to_loop
from ostraka.client.layers import LayerClient
from ostraka.client.operations import prefix_end
from ostraka.client.row_transaction import RowTransaction, read_only, transact_rows
from ostraka.errors import AlreadyExists, NoSpace, OstrakaError, PermissionDenied, Refused
from ostraka.values.typed_json.corrections import SUFFIX, is_correction

MAX_UNREPAIRABLE_SEARCHES: Final = 10_000  # A collection that remembers more of them forgets them all.
CHECKED_ROWS: Final = 25  # Rows whose unique values one request reads. Servers limit its number of operations.

_Repairs = dict[bytes, dict[bytes, bytes]]
"""For the key of a row: its stored JSON with the completed one, as `complete_row` takes them."""


class _Search(NamedTuple):
    """A prefix of marks or index entries, whose values are the keys of rows that may be incomplete."""

    prefix: bytes
    null_position: int | None  # The field of the index that is null in these entries. None: they are marks.
    may_write: bool


class _StoredRow(NamedTuple):
    key: bytes
    value: bytes


class _Completion(NamedTuple):
    """The defaults that a read has chosen. Those of a transaction are stored after its end."""

    reader: RowReader[Any]
    key: bytes
    indexed: Sequence[KeyField]
    chosen: dict[bytes, bytes]

    async def store(self) -> bytes | None:
        """Returns the row's JSON; None if it was not stored. Raises Refused if the next read would then differ."""
        try:
            return await transact_rows(self.reader.client, self.reader.indexes.complete_row, self.key, self.chosen)
        except OstrakaError as error:  # For example, this user may only read.
            row_type = self.reader.row_type
            if all(row_type.decode(self.key, data, self.indexed)[1] == seen for data, seen in self.chosen.items()):
                return None
            raise Refused(
                f"a row lacks a field of {row_type.row_class.__name__} whose default differs at each read, and storing "
                f"it has failed ({error}): let a program that can write call rewrite()"
            ) from error


class RowReader(Generic[Row]):
    """Decodes and completes rows. `own`: the program's transaction."""

    def __init__(
        self, client: LayerClient, row_type: RowType[Row], indexes: Indexes, own: RowTransaction | None
    ) -> None:
        self.client: Final = client
        self.row_type: Final = row_type
        self.indexes: Final = indexes
        self.own: Final = own

    async def transaction(self) -> RowTransaction:
        """The program's transaction, or a new one for reads, which needs no exit."""
        return self.own or read_only(self.client)

    async def row(self, key: bytes, data: bytes, t: RowTransaction | None = None) -> tuple[Row, bytes]:
        """A stored row, and its complete JSON. `t`: a transaction to read the schema. Raises ValueError."""
        row, is_final = self.row_type.read(key, data)
        if is_final:
            return row, data
        t = t or await self.transaction()
        row, completed = await self.indexes.decode(t, key, data)
        if completed == data:
            return row, data
        completion = _Completion(self, key, (await self.indexes.schema(t)).indexed, {data: completed})
        if self.own is not None:
            completed = self.own.afterwards.setdefault(key, completion).chosen.setdefault(data, completed)
        elif (stored := await completion.store()) is not None:
            completed = msgspec.json.encode(_as_stored(*map(msgspec.json.decode, (data, completed, stored))))
        return await self.indexes.decode(t, key, completed)

    async def complete_index(self, t: RowTransaction, index: IndexSchema, ranges: Ranges) -> bool:
        """Complete the rows that a lookup would miss, since the index has them under a wrong default.

        Returns True if it has found any. Otherwise it takes one request at most, even if rows have None in the field.
        Raises Refused if rows stay incomplete, and the lookup would be wrong because of them.
        """
        searches = await self._searches(t, index, ranges)
        known = [self.indexes.unrepairable.get(search, Unrepairable()) for search in searches]
        queries = [
            etcd.RangeRequest(
                key=search.prefix,
                range_end=prefix_end(search.prefix),
                min_mod_revision=unrepairable.revision and unrepairable.revision + 1,
                limit=1,
                keys_only=True,
            )
            for search, unrepairable in zip(searches, known, strict=True)
        ]
        has_found = False
        unfinished = []
        for search, unrepairable, reply in zip(searches, known, await t.ranges(queries), strict=True):
            # An older snapshot or a restored backup can have additional entries that are not newer.
            is_known = not reply.kvs and reply.count <= unrepairable.entries and t.snapshot >= unrepairable.revision
            if reply.count and not is_known:
                has_found = True
                await to_loop()
                if not await self._complete_all(t, index, search):
                    unfinished.append(search)
                    if search.null_position is not None:
                        ranges.assume_default(search.null_position)
        for search in unfinished:
            await self._require_right_selection(index, search, ranges)
        return has_found

    async def _require_right_selection(self, index: IndexSchema, search: _Search, ranges: Ranges) -> None:
        """Raise Refused if the entry of an incomplete row is in the ranges, but its value is not, or the reverse."""
        t = await self.transaction()  # It sees the repairs that have succeeded.
        stored = await self.indexes.stored(t, index)
        after, is_last = None, False
        while not is_last:
            pairs, is_last = await next_step(t, search.prefix, after)
            after = pairs[-1].key if pairs else None
            rows = await _rows_of(t, [self.indexes.row_prefix + pair.value for pair in pairs])
            repairs = await self._repairs(t, rows)
            misplaced = []
            for key, data in rows:
                encoded = key.removeprefix(self.indexes.row_prefix)
                with suppress(ValueError):  # A plain put has replaced the row.
                    if key in repairs:
                        right = self.indexes.entries(stored, encoded, repairs[key][data])
                    else:  # It has None, or does not fit the class. A field that it lacks has the declared default.
                        right = self.indexes.entries(index, encoded, data)
                    is_found = any(entry in ranges for entry in self.indexes.entries(stored, encoded, data))
                    if is_found != any(map(ranges.selects, right)):
                        misplaced.append(key)
            if misplaced and (self.own is None or not repairs.keys() >= set(misplaced)):
                raise Refused(
                    f"a lookup by {', '.join(field.name for field in index.fields)} can't be complete: rows of "
                    f"{self.indexes.name} lack an indexed field, and their default can't be stored. Call rewrite() as "
                    f"a user who may write, with old_class=… if they don't fit {self.row_type.row_class.__name__}"
                )
            if misplaced:
                await self._store_repairs(index, {key: repairs[key] for key in misplaced})

    async def _searches(self, t: RowTransaction, index: IndexSchema, ranges: Ranges) -> list[_Search]:
        stored = await self.indexes.stored(t, index)
        fields = [self.row_type.searched[field.name] for field in index.fields]
        searches = []
        if stored.fields != index.fields or any(field.may_be_computed for field in fields):
            searches.append(_Search(self.indexes.marks_of(index), None, may_write=True))
        for position, field in enumerate(fields):
            if field.stored.path:  # Its marks lead to all incomplete rows.
                continue
            if stored.fields[position].default is None and field.has_default and not field.is_optional:
                # In the program's transaction, writes can fail its commit. So for a later field, it stores only
                # the defaults that decide the result.
                may_write = self.own is None or position == 0
                # Older clients and the build of an index write no marks.
                searches += [_Search(prefix, position, may_write) for prefix in ranges.null_prefixes(position)]
        return searches

    async def _complete_all(self, t: RowTransaction, index: IndexSchema, search: _Search) -> bool:
        """Complete the rows of a search, or remember that none can be repaired. False: some stay incomplete."""
        entries = unrepairable = 0
        has_unfit_rows = False
        null_field = [] if search.null_position is None else [index.fields[search.null_position]]
        has_own_writes = False  # They may never be committed.
        after, is_last = None, False
        while not is_last:
            pairs, is_last = await next_step(t, search.prefix, after)
            if not pairs:
                break
            after = pairs[-1].key
            keys = [self.indexes.row_prefix + pair.value for pair in pairs]
            rows = await _rows_of(t, keys)
            if search.may_write:
                repairs = await self._repairs(t, rows)
            elif any(lacks_field(row.value, index.fields) for row in rows):
                return False
            else:
                repairs = {}
            if search.null_position is None:  # A mark is removed even if its row stays as it is.
                # But only its mark leads to a row without a list, so it stays until a class can read the row.
                kept = {row.key for row in rows if index.has_path and not self.fits(*row)}
                repairs = {key: repairs.get(key, {}) for key in keys if key not in kept}
                has_unfit_rows |= bool(kept)
            has_unfit_rows |= any(row.key not in repairs and lacks_field(row.value, null_field) for row in rows)
            has_own_writes |= any(key in t.writes for key in keys)
            entries += len(keys)
            unrepairable += len(keys) - len(repairs)
            if repairs and not await self._store_repairs(index, repairs):
                return False  # Otherwise each lookup would try all of these rows again.
        if has_unfit_rows:
            return False
        has_own_writes |= any(key.startswith(search.prefix) for key in t.writes)
        if unrepairable == entries > 0 and not has_own_writes:
            if len(self.indexes.unrepairable) >= MAX_UNREPAIRABLE_SEARCHES:
                self.indexes.unrepairable.clear()
            self.indexes.unrepairable[search] = Unrepairable(entries, t.snapshot)
        return True

    def fits(self, key: bytes, data: bytes) -> bool:
        """True if the class can read this row."""
        try:
            self.row_type.read(key, data)
        except ValueError:
            return False
        return True

    async def _repairs(self, t: RowTransaction, rows: Sequence[_StoredRow]) -> _Repairs:
        """The rows that fit the class, and lack a default that must be stored."""
        repairs = {}
        for key, data in rows:
            with suppress(ValueError):
                if (completed := (await self.indexes.decode(t, key, data))[1]) != data:
                    repairs[key] = {data: completed}
        return repairs

    async def _store_repairs(self, index: IndexSchema, repairs: _Repairs) -> bool:
        """Store the defaults of rows, and remove their marks. Returns False if any of that is refused."""
        if self.own is not None:
            async with self.own.exclusive:  # The lookup must find the rows in this transaction's snapshot.
                await self.own.load(list(repairs))
                for key, chosen in repairs.items():
                    seen = self.own.afterwards.get(key)
                    await self.indexes.complete_row(self.own, key, chosen | (seen.chosen if seen else {}))
            return True
        duplicates = await self._duplicates(repairs)
        keys = [key for key in repairs if key not in duplicates]
        # A refusal can end at any time, so it is not remembered. But one row shows if this user can write at all.
        refusals = [await self._try_complete(index, key, repairs[key]) for key in keys[:1]]
        if any(isinstance(refusal, PermissionDenied | NoSpace) for refusal in refusals):
            return False
        refusals += await asyncio.gather(*(self._try_complete(index, key, repairs[key]) for key in keys[1:]))
        return not duplicates and not any(refusals)

    async def _duplicates(self, repairs: _Repairs) -> set[bytes]:
        """The keys of the rows whose defaults a unique index refuses."""
        if not any(index.unique for index in self.indexes.declared):
            return set()
        t = await self.transaction()
        prefix = self.indexes.row_prefix
        rows = [(key.removeprefix(prefix), row) for key, chosen in repairs.items() for row in chosen.values()]
        duplicates = set()
        for first in range(0, len(rows), CHECKED_ROWS):
            await self.indexes.load_for_write(t, rows[first : first + CHECKED_ROWS])
        for key, row in rows:
            try:
                await self.indexes.writes_of(t, await self.indexes.schema(t), key, row)
            except AlreadyExists:
                duplicates.add(prefix + key)
        return duplicates

    async def _try_complete(self, index: IndexSchema, key: bytes, chosen: dict[bytes, bytes]) -> OstrakaError | None:
        """Store a row's defaults, and remove its mark. Returns the error if that is refused."""
        mark = self.indexes.marks_of(index) + key.removeprefix(self.indexes.row_prefix)

        async def complete(t: RowTransaction) -> None:
            await t.load([key, mark])
            await self.indexes.complete_row(t, key, chosen)
            if await t.value(mark) is not None:
                t.set(mark, None)

        try:
            await transact_rows(self.client, complete)
        except (PermissionDenied, NoSpace, AlreadyExists) as error:
            return error
        return None


async def _rows_of(t: RowTransaction, keys: Sequence[bytes]) -> list[_StoredRow]:
    """The existing rows with these keys, as the transaction sees them, usually with one request."""
    rows = []
    for key, pair in zip(keys, await t.get_all(keys), strict=True):
        if key not in t.writes:
            if pair is not None:
                rows.append(_StoredRow(key, pair.value))
        elif (value := await t.value(key)) is not None:
            rows.append(_StoredRow(key, value))
    return rows


def _as_stored(read: Any, completed: Any, stored: Any) -> Any:
    """The JSON that was read, with the stored values of its missing fields. The stored row may be a later version."""
    match read, completed, stored:
        case dict(), dict(), dict():
            merged = {key: _as_stored(part, completed[key], stored.get(key)) for key, part in read.items()}
            for name in (key for key in completed if key not in read and not is_correction(key, completed)):
                source = stored if name in stored else completed
                merged |= {key: source[key] for key in (name, name + SUFFIX) if key in source}
            return merged
        case list(), list(), list():
            return [*map(_as_stored, read, completed, stored), *completed[len(stored) :]]
    return completed
