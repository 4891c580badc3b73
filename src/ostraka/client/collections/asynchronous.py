"""`AsyncCollection`: typed rows with indexes, alone or in a transaction.

The *spellings* of a key are its possible encodings: the current one, and that of old releases. A field's *form* is the
way in which the row's class serializes it. A *slip* is a selection that is probably a mistake, such as one with an
*idle bound*: a `start` or `end` that leaves all keys of the prefix, or none.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from typing import TYPE_CHECKING, Any, Final, Generic, Literal, Self, TypedDict, Unpack, overload
from uuid import UUID

from ostraka.client.awaited import awaited_in
from ostraka.client.collections.bulk import BulkDelete, BulkWrite
from ostraka.client.collections.drop import drop
from ostraka.client.collections.following import AsyncFollower
from ostraka.client.collections.indexes import CheckedSchema, Indexes, IndexSchema
from ostraka.client.collections.keys import KeyField
from ostraka.client.collections.many_keys import key_list, read_rows
from ostraka.client.collections.new_rows import NewRows
from ostraka.client.collections.ranges import PairScan, Ranges, spellings
from ostraka.client.collections.reading import RowReader
from ostraka.client.collections.rewrite import Rewrite
from ostraka.client.collections.row_types import Names, Row, RowType
from ostraka.client.collections.slips import (
    refuse_idle_bounds,
    refuse_unfit_bounds,
    refuse_unnamed_fields,
    refuse_wide_deletion,
)
from ostraka.client.collections.watches import AsyncRowWatch, RowChange
from ostraka.client.collections.zones import ZoneCheck
from ostraka.client.connections import forks
from ostraka.client.connections.inline import to_loop
from ostraka.client.results import KeyValue
from ostraka.client.transactions import AsyncTransaction, Result
from ostraka.client.typed_json.rules import ValueRule
from ostraka.client.watch import Bookmark
from ostraka.errors import AlreadyExists, Conflict, Refused
from ostraka.model import key_layouts
from ostraka.model.shapes import get_field

if TYPE_CHECKING:
    from ostraka.client.asynchronous import AsyncClient

READ_ROWS: Final = 100  # Rows that are read at a time.

FieldValue = str | int | float | Decimal | date | timedelta | UUID | Enum | None
RowKey = FieldValue | tuple[FieldValue, ...]
"""The value of a field, or those of several fields."""


@dataclass(frozen=True)
class Unique:
    """The declaration of a unique index: see `unique`."""

    names: tuple[str, ...]


def unique(*names: str) -> Unique:
    """An index in which no two rows have the same values in these fields, unless one of the values is None."""
    return Unique(names)


class Selection(TypedDict, total=False):
    """A range of rows. The values are those of the first fields of the key, or of `index`."""

    index: Names
    """Use the order of the index that begins with these fields."""
    prefix: RowKey
    """Only rows with exactly these values."""
    start: RowKey
    """Only rows from these values on. With a prefix, repeat its values: `prefix=7, start=(7, monday)`."""
    end: RowKey
    """Only rows before these values, which begin like those of `start`. None is not before any value."""
    reverse: bool
    """Begin with the last row."""


@dataclass(frozen=True)
class Page(Generic[Row]):
    """Some rows, and the cursor for the next page, which is safe in URLs. None: this is the last page."""

    items: list[Row]
    cursor: str | None


@dataclass(frozen=True)
class _Selected:
    """A scan of the selected rows, or of their entries in `index`."""

    transaction: AsyncTransaction
    index: IndexSchema | None
    ranges: Ranges
    pairs: PairScan


_awaited: Final = awaited_in(lambda collection, _: collection._transaction)


class AsyncCollection(Generic[Row]):
    """Rows of one class, created by `AsyncClient.collection`. Each call is a transaction, except with `within`.

    The methods raise the errors of transactions, and ValueError for a row or key that does not fit the class.
    """

    def __init__(
        self,
        client: AsyncClient,
        name: str,
        row_class: type[Row],
        key: Names,
        indexes: Sequence[Names | Unique],
        values: ValueRule = None,
    ) -> None:
        if not name or "@" in name:
            raise ValueError(f"the name of a collection must not be empty or contain @: {name!r}")
        if isinstance(indexes, str | Unique):
            raise TypeError(f"indexes must be a list: [{indexes!r}]")
        self.name: Final = name
        self._client: Final = client
        self._type: Final = RowType(row_class, key, [*map(_names_of, indexes)], values)
        declared = [
            IndexSchema(self._type.key_fields(_names_of(index)), isinstance(index, Unique)) for index in indexes
        ]
        self._indexes: Final = Indexes(client, name, self._type, declared)
        self._new_rows: Final = NewRows(client, self._indexes)
        self._building = asyncio.Lock()
        self._zones: Final = ZoneCheck(client, self._indexes.row_prefix)
        self._transaction: AsyncTransaction | None = None
        self._reader = self._reader_in(None)
        forks.register(self)

    def _after_fork(self) -> None:
        self._building = asyncio.Lock()

    def within(self, transaction: AsyncTransaction) -> Self:
        """This collection in a transaction of the same client: `await orders.within(t).put(order)`."""
        if transaction._calls is not self._client._calls:
            raise ValueError("the transaction belongs to another client than the collection: use one client for both")
        bound = copy.copy(self)
        bound._transaction, bound._reader = transaction, self._reader_in(transaction)
        return bound

    @_awaited
    async def get(self, key: RowKey) -> Row | None:
        """The row with this key, or None."""
        for encoded in self._spellings(key):
            if (pair := await (self._transaction or self._client).get(self._indexes.row_prefix + encoded)) is not None:
                return (await self._reader.row(pair.key, pair.value))[0]
        if not self._indexes.is_key_checked:
            # In the program's transaction, these reads would cause conflicts.
            async with self._client.transaction() as t:
                await self._indexes.check_lookup(t)
        return None

    @_awaited
    async def get_many(self, keys: Iterable[RowKey]) -> list[Row | None]:
        """The rows with these keys, in their order, all at one revision. A missing row is None."""
        return await read_rows(self._reader, [self._spellings(key) for key in key_list(keys)])

    @_awaited
    async def put(self, row: Row) -> None:
        """Add a row, or replace the one with its key, except for stored fields that the class lacks.

        Raises AlreadyExists if another row has its unique values.
        """
        key, data, replacing = self._type.encode(row)

        async def put(t: AsyncTransaction) -> None:
            await self._indexes.write_row(t, key, replacing(await t._value(self._indexes.row_prefix + key)))

        await self._change(put, [(key, data)])

    @_awaited
    async def put_many(self, rows: Iterable[Row] | AsyncIterable[Row]) -> int:
        """`put` each row in order, in many small transactions and bounded memory. Returns the number of rows.

        Raises PartlyStored, which tells how many rows are stored. With `within`, it raises the errors of `put`.
        """
        return await self._write_many(rows, self._bulk_write(replaces=True))

    @_awaited
    async def insert_many(self, rows: Iterable[Row] | AsyncIterable[Row]) -> int:
        """`insert` each row in order, as `put_many` stores them. Returns the number of rows.

        Raises PartlyStored, whose cause may be AlreadyExists. With `within`, it raises the errors of `insert`.
        """
        return await self._write_many(rows, self._bulk_write(replaces=False))

    async def _write_many(self, rows: Iterable[Row] | AsyncIterable[Row], bulk: BulkWrite[Row]) -> int:
        source = rows if isinstance(rows, AsyncIterable) else _asynchronous(iter(rows))
        with bulk.reporting():
            try:
                async for row in source:
                    if bulk.add(row):
                        await bulk.flush()
            except Exception:
                await bulk.flush()  # The rows before the one that has failed.
                raise
            await bulk.flush()
        return bulk.done

    def _bulk_write(self, replaces: bool) -> BulkWrite[Row]:
        return BulkWrite(self._type, self._indexes, self._change, commits=self._transaction is None, replaces=replaces)

    @_awaited
    async def insert(self, row: Row) -> None:
        """Add a row. Raises AlreadyExists if a row has its key or its unique values."""
        key, _, replacing = self._type.encode(row)
        data = replacing(None)

        async def insert(t: AsyncTransaction) -> CheckedSchema | None:
            if await t._value(self._indexes.row_prefix + key) is not None:
                given = ", ".join(f"{name}={get_field(row, name)!r}" for name in self._type.key_names)
                raise AlreadyExists(f"{self.name} has the row {given} already: use put() to replace it")
            schema = await self._indexes.checked_schema(t)
            await self._indexes.write_row(t, key, data, schema)
            return self._indexes.lasting(t, schema)

        if self._transaction is not None:
            await to_loop()
            await self._change(insert, [(key, data)])
        elif not await self._new_rows.try_insert(key, data):
            self._new_rows.assumed = await self._change(insert, [(key, data)])

    @_awaited
    async def update(self, key: RowKey, /, **fields: Any) -> Row | None:
        """Change these fields of a row, and return the new row: `update(7, state="paid")`. None: there is no such row.

        Raises the errors of `put`, and ValueError for an unknown field or another key. If pydantic refuses a value, its
        ValidationError is the `__cause__` of the ValueError.
        """
        if isinstance(key, self._type.row_class):
            raise TypeError(f"update takes the key of a row, not the row: give its {', '.join(self._type.key_names)}")
        self._type.require_fields(fields)
        if not fields:
            return await self.get(key)
        spellings = self._spellings(key)

        async def update(t: AsyncTransaction) -> Row | None:
            if (found := await self._stored_row(t, spellings)) is None:
                return None
            encoded, stored = found
            stored_key = self._indexes.row_prefix + encoded
            # This reader keeps a varying default that the transaction has already seen.
            row, _ = await self._reader_in(t).row(stored_key, stored)
            new_key, data = self._type.updated(row, fields, stored)
            if new_key not in spellings:
                names = ", ".join(self._type.key_names)
                raise ValueError(f"update can't change the key ({names}): delete and insert the row in one transaction")
            row, _ = await self._indexes.decode(t, stored_key, data)
            await self._indexes.write_row(t, encoded, data)
            return row

        return await self._change(update, [(spellings[0], None)])

    @_awaited
    async def delete(self, key: RowKey) -> Row | None:
        """Delete the row with this key, and return it. None: there was none."""
        spellings = self._spellings(key)

        async def delete(t: AsyncTransaction) -> Row | None:
            if (found := await self._stored_row(t, spellings)) is None:
                return None
            encoded, stored = found
            stored_key = self._indexes.row_prefix + encoded
            row: Row = (await self._indexes.decode(t, stored_key, stored))[0]
            await self._indexes.write_row(t, encoded, None)
            return row

        return await self._change(delete, [(spellings[0], None)])

    async def _stored_row(self, t: AsyncTransaction, spellings: Sequence[bytes]) -> tuple[bytes, bytes] | None:
        """The encoded key and the JSON of the row with one of these keys, or None."""
        for encoded in spellings:
            if (stored := await t._value(self._indexes.row_prefix + encoded)) is not None:
                return encoded, stored
        await self._indexes.check_lookup(t)
        return None

    @_awaited
    async def delete_many(self, **selection: Unpack[Selection]) -> int:
        """Delete the rows of a `Selection`, in many small transactions. Returns their number.

        Name the fields that you compare: `delete_many(index="time", end=cutoff)`. Otherwise it raises ValueError.
        A bound deletes only values of its own kind, and a row that leaves the selection meanwhile stays. A later
        error raises PartlyDeleted, which tells how many rows are deleted.
        With `within`, it raises the errors of a transaction.
        """
        bulk = self._bulk_delete(selection)
        with bulk.reporting():
            await bulk.run()
        return bulk.done

    def _bulk_delete(self, selection: Selection) -> BulkDelete:
        index = self._index_of(selection)
        ranges = self._ranges(index, selection, deletes=True)
        reverse = selection.get("reverse", False)

        async def scan(page: int) -> PairScan:
            return (await self._select_checked(index, ranges, None, reverse, page)).pairs

        return BulkDelete(self._indexes, self._change, self._transaction is None, index, ranges, scan)

    @_awaited
    async def find(self, /, **values: FieldValue) -> list[Row]:
        """All rows with these values in the first fields of an index, in its order: `find(customer="ann")`."""
        names = self._in_index_order(tuple(values))
        selection = Selection(index=names, prefix=tuple(values[name] for name in names))
        return [row async for rows in self._scan_batches(selection) for row in rows]

    @_awaited
    async def count(self, **selection: Unpack[Selection]) -> int:
        """The number of rows in a `Selection`, without fetching them: `count(index="customer", prefix="ann")`."""
        index = self._index_of(selection)
        ranges = self._ranges(index, selection)
        t = await self._checked_transaction(index, ranges)
        return 0 if t is None else await ranges.count(t)

    async def scan(self, **selection: Unpack[Selection]) -> AsyncIterator[Row]:
        """The rows of a `Selection` in order, all at one revision. Iterate with `async for`.

        In a transaction, it visits each row once, in the order that the rows had when it began.
        """
        async for rows in self._scan_batches(selection):
            for row in rows:
                yield row

    async def _scan_batches(self, selection: Selection) -> AsyncIterator[list[Row]]:
        selected = await self._select(selection, None, READ_ROWS)
        while pairs := await selected.pairs.take(READ_ROWS):
            selected.transaction._check_open()
            async for rows in self._batches(selected, pairs):
                yield rows

    @_awaited
    async def page(self, limit: int, *, cursor: str | None = None, **selection: Unpack[Selection]) -> Page[Row]:
        """At most `limit` rows of a `Selection`. `cursor`: that of the page before, with the same selection."""
        if limit < 1:
            raise ValueError(f"the limit of a page is at least 1, not {limit}")
        try:
            after = bytes.fromhex(cursor) if cursor else None
        except ValueError:
            raise ValueError(f"{cursor!r:.80} is not the cursor of a page") from None
        selected = await self._select(selection, after, min(limit, READ_ROWS) + 1)
        pairs = await selected.pairs.take(limit + 1)
        rows = [row async for batch in self._batches(selected, pairs[:limit]) for row in batch]
        return Page(rows, pairs[limit - 1].key.hex() if len(pairs) > limit else None)

    @overload
    def watch(self, *, start_revision: int = 0, bookmarks: Literal[False] = False) -> AsyncRowWatch[RowChange[Row]]: ...
    @overload
    def watch(self, *, start_revision: int = 0, bookmarks: bool) -> AsyncRowWatch[RowChange[Row] | Bookmark]: ...
    def watch(self, *, start_revision: int = 0, bookmarks: bool = False) -> AsyncRowWatch[Any]:
        """The changes of all rows, from `start_revision` on; 0: from now on. It is never part of a transaction.

        `bookmarks`: also return a `Bookmark` from time to time.
        """
        prefix = self._indexes.row_prefix
        events = self._client.watch(prefix=prefix, start_revision=start_revision, prev_kv=True, bookmarks=bookmarks)  # type: ignore[call-overload]
        return AsyncRowWatch(events, self._reader_in(None))

    def follow(self, position: str | None = None) -> AsyncFollower[Row]:
        """The existing rows, and then each change, in batches. `position`: continue after the item that had it.

        A `Restart` comes first, and again if the changes after the position are lost: then discard your rows.
        It is never part of a transaction. Raises ValueError at a row that does not fit the class.
        """
        return AsyncFollower(self._reader_in(None), position)

    async def drop(self) -> None:
        """Remove the collection with its rows, indexes and schema. A later write begins a new one.

        In a sharded keyspace, an error may leave some rows of a large collection, with their indexes: call it again.
        """
        if self._transaction is not None:
            raise ValueError("drop() can't be part of a transaction: call it without within()")
        await drop(self._client, self._indexes)

    async def build_indexes(self) -> None:
        """Complete the declared indexes, in many small transactions. Otherwise the first call that needs them does it.

        Raises Refused if existing rows don't allow an index.
        """
        await to_loop()
        async with self._building:
            for index in self._indexes.declared:
                while not await self._client.transactional(self._indexes.build_step)(index):
                    pass

    async def drop_index(self, index: Names | Unique) -> None:
        """Remove an index, in many small transactions. A program that still declares it builds it again."""
        fields = tuple(map(KeyField, self._type.stored_names(_names_of(index))))
        name = IndexSchema(fields, isinstance(index, Unique)).name
        await self._client.transactional(self._indexes.begin_drop)(name)
        while not await self._client.transactional(self._indexes.drop_step)(name):
            pass

    async def rewrite(
        self,
        name: str,
        function: Callable[[Any], Row | Awaitable[Row]] | None = None,
        *,
        old_class: type | None = None,
        remove: Sequence[str] = (),
        progress: Callable[[int], object] | None = None,
    ) -> int:
        """Replace each row by the function's result, in many small transactions. Returns the number of rows.

        A rewrite changes each row once: another call with the same `name` only continues it. `old_class`: the function
        gets rows of this class. `remove`: stored fields to remove. `progress` gets the number of finished rows.
        """
        if not isinstance(name, str) or not name:
            raise TypeError('a rewrite needs a name, under which its progress is stored: rewrite("add-tax", function)')
        if self._transaction is not None:
            raise ValueError("a rewrite has its own transactions: call it without within()")
        rewrite = Rewrite(self._type, self._indexes, function, old_class, remove)
        return await rewrite.run(self._client, self.name.encode() + key_layouts.REWRITES + name.encode(), progress)

    def _ranges(self, index: IndexSchema | None, selection: Selection, deletes: bool = False) -> Ranges:
        fields = [self._type.searched[field.name] for field in (self._type.key if index is None else index.fields)]
        base = self._indexes.row_prefix if index is None else self._indexes.prefix_of(index)
        try:
            ranges = Ranges(base, fields, selection.get("prefix", ()), selection.get("start"), selection.get("end"))
        except ValueError as error:
            refuse_unfit_bounds(selection, fields, error)
            raise
        if deletes:
            refuse_wide_deletion(selection, fields, ranges)
            firsts = [self._type.searched[declared.fields[0].name].name for declared in self._indexes.declared]
            refuse_unnamed_fields(selection, fields, firsts)
        else:
            refuse_idle_bounds(selection, fields, ranges)
        return ranges

    def _reader_in(self, t: AsyncTransaction | None) -> RowReader[Row]:
        return RowReader(self._client, self._type, self._indexes, t)

    def _spellings(self, key: RowKey) -> list[bytes]:
        fields = [self._type.searched[field.name] for field in self._type.key]
        return spellings(fields, key, len(fields))

    async def _change(
        self, change: Callable[[AsyncTransaction], Awaitable[Result]], rows: Sequence[tuple[bytes, bytes | None]]
    ) -> Result:
        """Run a change of rows in a transaction. `rows`: their keys, each with its new JSON or None."""
        adds = any(data is not None for _, data in rows)

        async def run(t: AsyncTransaction) -> Result:
            async with t._exclusive:
                await self._indexes.load_for_write(t, rows)
                for index in self._indexes.declared:
                    if adds or not await self._indexes.is_needless(t, index):
                        await self._require_ready(t, index)
                return await change(t)

        return await (self._client._transact(run) if self._transaction is None else run(self._transaction))

    async def _require_ready(self, t: AsyncTransaction, index: IndexSchema) -> None:
        """Build a missing index. A small collection needs one step, which is done in this transaction."""
        if not await self._indexes.build_step(t, index):
            await self.build_indexes()
            raise Conflict(f"an index of {self.name} was built after this transaction had begun: run it again")

    def _index_of(self, selection: Selection) -> IndexSchema | None:
        if unknown := selection.keys() - Selection.__optional_keys__:
            raise TypeError(f"rows are selected by index, prefix, start, end and reverse, not by {min(unknown)}")
        return self._index_for(selection["index"]) if "index" in selection else None

    async def _select(self, selection: Selection, after: bytes | None, page: int) -> _Selected:
        index = self._index_of(selection)
        ranges = self._ranges(index, selection)
        reverse = selection.get("reverse", False)
        if index is not None and self._transaction is None:
            # The index is usually ready, so this is checked afterwards, with the schema that comes with the rows.
            t = await self._reader.transaction()
            entries = ranges.scan(t, after, reverse, page)
            await self._indexes.load_for_lookup(t, entries, page)
            if await self._indexes.is_ready(t, index) and not await self._reader.complete_index(t, index, ranges):
                await self._indexes.check_lookup(t, index.fields)
                await self._zones.check(ranges)
                return _Selected(t, index, ranges, entries)
        return await self._select_checked(index, ranges, after, reverse, page)

    async def _select_checked(
        self, index: IndexSchema | None, ranges: Ranges, after: bytes | None, reverse: bool, page: int
    ) -> _Selected:
        """As `_select`, but the index is checked first, and no rows are read for its entries."""
        checked = await self._checked_transaction(index, ranges)
        if checked is None:
            return _Selected(await self._reader.transaction(), index, ranges, PairScan([]))
        # Otherwise a later page would show the rows again that the caller's loop has moved ahead.
        view = checked if self._transaction is None else checked._without_later_writes()
        return _Selected(checked, index, ranges, ranges.scan(view, after, reverse, page))

    async def _checked_transaction(self, index: IndexSchema | None, ranges: Ranges) -> AsyncTransaction | None:
        """A transaction in which these ranges have all selected rows. None: the collection is empty."""
        t = await self._reading_transaction(index)
        if t is not None and index is not None and await self._reader.complete_index(t, index, ranges):
            t = await self._reading_transaction(index)
        if t is not None and (index is not None or (ranges.has_values and not self._indexes.is_key_checked)):
            await self._indexes.check_lookup(t, () if index is None else index.fields)
        await self._zones.check(ranges)
        return t

    def _index_for(self, names: Names) -> IndexSchema | None:
        """The declared index that begins with these fields. None if the key does."""
        wanted = self._type.stored_names(names)
        for index in self._indexes.declared:
            if tuple(field.name for field in index.fields[: len(wanted)]) == wanted:
                return index
        if tuple(field.name for field in self._type.key[: len(wanted)]) != wanted:
            raise ValueError(f"no index of {self.name} begins with {names!r}, in this order: add one to indexes=[…]")
        return None

    def _in_index_order(self, names: tuple[str, ...]) -> tuple[str, ...]:
        """These fields in the order of an index or the key that begins with them. Their given order is preferred."""
        wanted = self._type.stored_names(names)
        candidates = (*(index.fields for index in self._indexes.declared), self._type.key)
        orders = [tuple(field.name for field in fields[: len(wanted)]) for fields in candidates]
        for order in [wanted] if wanted in orders else orders:
            if sorted(order) == sorted(wanted):
                return tuple(names[wanted.index(name)] for name in order)
        raise ValueError(f"no index of {self.name} begins with the fields {names!r}: add one to indexes=[…]")

    async def _reading_transaction(self, index: IndexSchema | None) -> AsyncTransaction | None:
        """A transaction in which this index is complete. None: it is not, but the collection is empty."""
        if self._transaction is not None:
            await to_loop()
            async with self._transaction._exclusive:
                if index is not None:
                    if await self._indexes.is_needless(self._transaction, index):
                        return None
                    await self._require_ready(self._transaction, index)
            await self._indexes.schema(self._transaction)  # It needs a snapshot from now on.
            return self._transaction
        while True:
            t = await self._reader.transaction()
            if index is None or await self._indexes.is_ready(t, index):
                return t
            if await self._indexes.is_needless(t, index):
                return None
            await self.build_indexes()

    async def _batches(self, selected: _Selected, pairs: Sequence[KeyValue]) -> AsyncIterator[list[Row]]:
        """The rows of scanned pairs, each with the transaction's changes until it is yielded."""
        t, index, prefix = selected.transaction, selected.index, self._indexes.row_prefix
        for first in range(0, len(pairs), READ_ROWS):
            some = pairs[first : first + READ_ROWS]
            keys = [pair.key if index is None else prefix + pair.value for pair in some]
            stored = some if index is None else await t._get_all(keys)
            values = [b"" if pair is None else pair.value for pair in stored]
            if self._transaction is None and (rows := self._type.read_plain(values)):
                yield rows
                continue
            for key, pair in zip(keys, stored, strict=True):
                data = None if pair is None else pair.value
                if is_written := key in t._writes:
                    data = await t._value(key)
                elif data is None:
                    raise Refused(f"a row of {self.name} was deleted without its index: rebuild it with drop_index()")
                if data is not None:
                    row, completed = await self._reader.row(key, data, t)
                    if (completed == data and not is_written) or await self._is_selected(selected, key, completed):
                        yield [row]

    async def _is_selected(self, selected: _Selected, key: bytes, row: bytes) -> bool:
        """True if a row that has changed during a scan still belongs to it."""
        if selected.index is None:
            return True
        index = await self._indexes.stored(selected.transaction, selected.index)
        entries = self._indexes.entries(index, key.removeprefix(self._indexes.row_prefix), row)
        return any(entry in selected.ranges for entry in entries)


async def _asynchronous(rows: Iterable[Row]) -> AsyncIterator[Row]:
    for row in rows:
        yield row


def _names_of(index: Names | Unique) -> Names:
    return index.names if isinstance(index, Unique) else index
