"""`AsyncCollection`: typed rows with indexes, alone or in a transaction.

The *spellings* of a key are its possible encodings: the current one, and that of old releases. A field's *form* is the
way in which the row's class serializes it.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final, Generic, Literal, NoReturn, Self, Unpack, overload
from uuid import UUID

from ostraka.client.awaited import awaited_in
from ostraka.client.collections.bulk import BulkDelete, BulkRewrite, BulkWrite
from ostraka.client.collections.constraints import require_enforced
from ostraka.client.collections.decoding import Projection
from ostraka.client.collections.drop import drop
from ostraka.client.collections.entries import Changes
from ostraka.client.collections.filtering import Wrap
from ostraka.client.collections.following import AsyncFollower
from ostraka.client.collections.guarded_writes import GuardedWrites
from ostraka.client.collections.index_builds import begin_drop, build_step, drop_step
from ostraka.client.collections.indexes import Indexes
from ostraka.client.collections.keys import KeyField, shortened
from ostraka.client.collections.keywords import RangeKeywords
from ostraka.client.collections.lookup import Lookup
from ostraka.client.collections.many_keys import key_list, read_rows
from ostraka.client.collections.planner import Plan, Planner, Query
from ostraka.client.collections.ranges import spellings
from ostraka.client.collections.reading import RowReader
from ostraka.client.collections.rewrite import Converter, Rewrite, require_function
from ostraka.client.collections.row_deletion import delete_in_steps
from ostraka.client.collections.row_types import Names, Row, RowType
from ostraka.client.collections.schema import IndexSchema, SchemaPairs
from ostraka.client.collections.watches import AsyncRowWatch, RowChange
from ostraka.client.collections.zones import ZoneCheck
from ostraka.client.connections import forks
from ostraka.client.connections.inline import to_loop
from ostraka.client.layers import LayerClient, calls_of
from ostraka.client.row_transaction import RowTransaction, read_only, rows_in, transact_rows
from ostraka.client.transactional import is_in_function
from ostraka.client.transactions import AsyncTransaction, Result
from ostraka.client.watch import Bookmark
from ostraka.errors import AlreadyExists, Conflict, Refused, TooLarge
from ostraka.model import key_layouts
from ostraka.values.shapes import get_field
from ostraka.values.typed_json.rules import ValueRule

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


@dataclass(frozen=True)
class Page(Generic[Row]):
    """Some rows, and the cursor for the next page, which is safe in URLs. None: this is the last page."""

    items: list[Row]
    cursor: str | None


_awaited: Final = awaited_in(lambda collection, _: collection._transaction)
_awaited_selection: Final = awaited_in(lambda selection, _: selection._rows._transaction)
_awaited_read: Final = awaited_in(lambda collection, _: collection._transaction, is_read=True)
_awaited_selection_read: Final = awaited_in(lambda selection, _: selection._rows._transaction, is_read=True)


class AsyncCollection(Generic[Row]):
    """Rows of one class, created by `AsyncClient.collection`. Each call is a transaction, except with `within`.

    The methods raise the errors of transactions, and ValueError for a row or key that does not fit the class.
    """

    def __init__(
        self,
        client: LayerClient,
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
        require_enforced(row_class, [self._type.key_names, *[one.names for one in indexes if isinstance(one, Unique)]])
        declared = [
            IndexSchema(self._type.key_fields(_names_of(index)), isinstance(index, Unique)) for index in indexes
        ]
        self._indexes: Final = Indexes(client, name, self._type, declared)
        self._planner: Final = Planner(self._type, self._indexes)
        self._guarded: Final = GuardedWrites(client)
        self._building = asyncio.Lock()
        self._zones: Final = ZoneCheck(client, self._indexes.row_prefix)
        self._transaction: RowTransaction | None = None
        self._reader = self._reader_in(None)
        forks.register(self)

    def _after_fork(self) -> None:
        self._building = asyncio.Lock()

    def within(self, transaction: AsyncTransaction) -> Self:
        """This collection in a transaction of the same client: `await orders.within(t).put(order)`."""
        t = rows_in(transaction)
        if not t.belongs_to(self._client):
            raise ValueError("the transaction belongs to another client than the collection: use one client for both")
        bound = copy.copy(self)
        bound._transaction, bound._reader = t, self._reader_in(t)
        return bound

    @_awaited_read
    async def get(self, key: RowKey) -> Row | None:
        """The row with this key, or None."""
        for encoded in self._spellings(key):
            if (pair := await (self._transaction or self._client).get(self._indexes.row_prefix + encoded)) is not None:
                return (await self._reader.row(pair.key, pair.value))[0]
        if not self._indexes.is_key_checked:
            # In the program's transaction, these reads would cause conflicts.
            await self._indexes.check_lookup(read_only(self._client))
        return None

    @_awaited_read
    async def get_many(self, keys: Iterable[RowKey]) -> list[Row | None]:
        """The rows with these keys, in their order, all at one revision. A missing row is None."""
        return await read_rows(self._reader, [self._spellings(key) for key in key_list(keys)])

    @_awaited
    async def put(self, row: Row) -> None:
        """Add a row, or replace the one with its key, except for stored fields that the class lacks.

        Raises AlreadyExists if another row has its unique values.
        """
        key, data, replacing = self._type.encode(row)
        replacements: dict[bytes | None, bytes] = {}  # Another attempt runs no validators for the same stored row.

        async def put(t: Changes) -> None:
            if (stored := await t.value(self._indexes.row_prefix + key)) not in replacements:
                replacements[stored] = replacing(stored)
            await self._indexes.write_row(t, key, replacements[stored])

        await self._change_row(put, key, data)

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
        self._refuse_bypass()
        return BulkWrite(self._type, self._indexes, self._change, commits=self._transaction is None, replaces=replaces)

    @_awaited
    async def insert(self, row: Row) -> None:
        """Add a row. Raises AlreadyExists if a row has its key or its unique values."""
        key, _, replacing = self._type.encode(row)
        data = replacing(None)

        async def insert(t: Changes) -> None:
            if await t.value(self._indexes.row_prefix + key) is not None:
                given = ", ".join(f"{name}={get_field(row, name)!r}" for name in self._type.key_names)
                raise AlreadyExists(f"{self.name} has the row {given} already: use put() to replace it")
            await self._indexes.write_row(t, key, data)

        await self._change_row(insert, key, data, is_new=True)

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
        results: dict[tuple[bytes, int], tuple[Row, bytes]] = {}  # As in `put`, for a stored row and a schema.

        async def update(t: Changes) -> Row | None:
            if (found := await self._stored_row(t, spellings)) is None:
                return None
            encoded, stored = found
            basis = stored, await self._indexes.schema_revision(t)
            if basis not in results:
                results[basis] = await self._updated(t, self._indexes.row_prefix + encoded, stored, fields, spellings)
            row, data = results[basis]
            await self._indexes.write_row(t, encoded, data)
            return row

        return await self._change_row(update, spellings[0])

    async def _updated(
        self, t: Changes, key: bytes, stored: bytes, fields: Mapping[str, Any], spellings: Sequence[bytes]
    ) -> tuple[Row, bytes]:
        """A stored row with these fields, and its JSON."""
        if self._transaction is None:
            row, _ = await self._indexes.decode(t, key, stored)
        else:  # The reader keeps a varying default that the program's transaction has already seen.
            row, _ = await self._reader.row(key, stored)
        new_key, data = self._type.updated(row, fields, stored)
        if new_key not in spellings:
            names = ", ".join(self._type.key_names)
            raise ValueError(f"update can't change the key ({names}): delete and insert the row in one transaction")
        row, _ = await self._indexes.decode(t, key, data)
        return row, data

    @_awaited
    async def delete(self, key: RowKey) -> Row | None:
        """Delete the row with this key, and return it. None: there was none."""
        spellings = self._spellings(key)
        chosen: list[tuple[bytes, bytes, Row]] = []

        async def delete(t: Changes) -> Row | None:
            if (found := await self._stored_row(t, spellings)) is None:
                return None
            encoded, stored = found
            stored_key = self._indexes.row_prefix + encoded
            row: Row = (await self._indexes.decode(t, stored_key, stored))[0]
            chosen.append((encoded, stored, row))
            await self._indexes.write_row(t, encoded, None)
            return row

        while True:
            try:
                return await self._change_row(delete, spellings[0])
            except TooLarge:
                if not chosen or self._transaction is not None:
                    raise
            encoded, stored, row = chosen.pop()
            await to_loop()
            if await delete_in_steps(self._client, self._indexes, encoded, stored):
                return row

    async def _stored_row(self, t: Changes, spellings: Sequence[bytes]) -> tuple[bytes, bytes] | None:
        """The encoded key and the JSON of the row with one of these keys, or None."""
        for encoded in spellings:
            if (stored := await t.value(self._indexes.row_prefix + encoded)) is not None:
                return encoded, stored
        await self._indexes.check_lookup(t)
        return None

    @_awaited
    async def delete_many(self, **selection: Unpack[RangeKeywords]) -> int:
        """Delete the rows of a range, in many small transactions. Returns their number.

        Name the fields that you compare: `delete_many(index="time", end=cutoff)`. Otherwise it raises ValueError.
        A bound deletes only values of its own kind, and a row that leaves the selection meanwhile stays. A later
        error raises PartlyDeleted, which tells how many rows are deleted.
        With `within`, it raises the errors of a transaction.
        """
        bulk = self._bulk_delete(selection)
        with bulk.reporting():
            await bulk.run()
        return bulk.done

    def _bulk_delete(self, keywords: RangeKeywords) -> BulkDelete[Row]:
        self._refuse_bypass()
        return BulkDelete(self, Lookup(self, self._planner.plan_range(keywords, deletes=True)))

    def where(self, /, *conditions: Mapping[str, Any] | Callable[[Row], object], **fields: Any) -> AsyncSelection[Row]:
        """The rows that fulfill all conditions: `where(state="paid", total=at_least(100))`. It reads nothing yet.

        A keyword gives a field a value, or a condition such as `between` or `one_of`. A dict does that for paths, as in
        `{"lines.sku": "A-17"}`. A function gets a row, and returns True to select it. Raises TypeError or ValueError.
        """
        return AsyncSelection(self, Query().where(self._type, (*conditions, fields)))

    @_awaited_read
    async def find(self, /, *conditions: Mapping[str, Any] | Callable[[Row], object], **fields: Any) -> list[Row]:
        """The rows that fulfill all conditions, as a list: `find(customer="ann")` is `list(where(customer="ann"))`."""
        return [row async for rows in self.where(*conditions, **fields)._lookup().batches() for row in rows]

    @_awaited_read
    async def count(self, **selection: Unpack[RangeKeywords]) -> int:
        """The number of rows in a range, without fetching them: `count(index="customer", prefix="ann")`."""
        return await self._lookup(selection).count()

    async def scan(self, **selection: Unpack[RangeKeywords]) -> AsyncIterator[Row]:
        """The rows of a range in order, all at one revision. Iterate with `async for`.

        In a transaction, it visits each row once, in the order that the rows had when it began.
        """
        async for rows in self._lookup(selection).batches():
            for row in rows:
                yield row

    @_awaited_read
    async def page(self, limit: int, cursor: str | None = None, **selection: Unpack[RangeKeywords]) -> Page[Row]:
        """At most `limit` rows of a range. `cursor`: that of the page before, with the same selection."""
        return Page(*await self._lookup(selection).page(limit, cursor))

    def _lookup(self, keywords: RangeKeywords) -> Lookup[Row]:
        return Lookup(self, self._planner.plan_range(keywords))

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

        An error may leave some rows of a large collection, with their indexes: call it again.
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
                while not await transact_rows(self._client, build_step, self._indexes, index):
                    pass

    async def drop_index(self, index: Names | Unique) -> None:
        """Remove an index, in many small transactions. A program that still declares it builds it again."""
        fields = tuple(map(KeyField, self._type.stored_names(_names_of(index))))
        name = IndexSchema(fields, isinstance(index, Unique)).name
        await transact_rows(self._client, begin_drop, self._indexes, name)
        while not await transact_rows(self._client, drop_step, self._indexes, name):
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
        return await self._rewrite(name, function, old_class, remove, progress)

    async def _rewrite(
        self,
        name: str,
        function: Callable[[Any], Row | Awaitable[Row]] | None,
        old_class: type | None,
        remove: Sequence[str],
        progress: Callable[[int], object] | None,
        converter: Converter | None = None,
    ) -> int:
        if not isinstance(name, str) or not name:
            raise TypeError('a rewrite needs a name, under which its progress is stored: rewrite("add-tax", function)')
        rewrite = self._new_rewrite(function, old_class, remove, converter)
        return await rewrite.run(self._client, self.name.encode() + key_layouts.REWRITES + name.encode(), progress)

    def _new_rewrite(
        self,
        function: Callable[[Any], Any] | None,
        old_class: type | None,
        remove: Sequence[str],
        converter: Converter | None,
    ) -> Rewrite[Row]:
        if self._transaction is not None:
            raise ValueError("a rewrite has its own transactions: call it without within()")
        return Rewrite(self._type, self._indexes, function, old_class, remove, converter)

    def _refuse_bypass(self) -> None:
        """Raise Refused if a write would survive the rollback of its caller. Call it in the program's thread."""
        if self._transaction is None and is_in_function(calls_of(self._client)):
            raise Refused(
                f"{self.name} was not changed, since this write bypasses the transaction of its function or step: "
                "add .within(t). If it must survive a rollback, make it after the function"
            )

    def _reader_in(self, t: RowTransaction | None) -> RowReader[Row]:
        return RowReader(self._client, self._type, self._indexes, t)

    def _spellings(self, key: RowKey) -> list[bytes]:
        fields = [self._type.searched[field.name] for field in self._type.key]
        return [*map(shortened, spellings(fields, key, len(fields)))]

    async def _change_row(
        self,
        change: Callable[[Changes], Awaitable[Result]],
        key: bytes,
        data: bytes | None = None,
        is_new: bool = False,
    ) -> Result:
        """Run a change of one row: as a guarded write if possible, or else as `_change` does. It may begin inline."""
        if self._transaction is not None:
            await to_loop()
            return await self._change(change, [(key, data)])
        self._refuse_bypass()
        if guarded := await self._guarded.attempt(change, self._indexes.row_prefix + key, is_new):
            return guarded[0]

        async def with_schema(t: RowTransaction) -> tuple[Result, SchemaPairs | None]:
            return await change(t), await self._indexes.lasting(t)

        result, self._guarded.assumed = await self._change(with_schema, [(key, data)])
        return result

    async def _change(
        self, change: Callable[[RowTransaction], Awaitable[Result]], rows: Sequence[tuple[bytes, bytes | None]]
    ) -> Result:
        """Run a change of rows in a transaction. `rows`: their keys, each with its new JSON or None."""
        adds = any(data is not None for _, data in rows)

        async def run(t: RowTransaction) -> Result:
            async with t.exclusive:
                await self._indexes.load_for_write(t, rows)
                for index in self._indexes.declared:
                    if adds or not await self._indexes.is_needless(t, index):
                        await self._require_ready(t, index)
                return await change(t)

        return await (transact_rows(self._client, run) if self._transaction is None else run(self._transaction))

    async def _require_ready(self, t: RowTransaction, index: IndexSchema) -> None:
        """Build a missing index. A small collection needs one step, which is done in this transaction."""
        if not await build_step(t, self._indexes, index):
            await self.build_indexes()
            raise Conflict(f"an index of {self.name} was built after this transaction had begun: run it again")


class AsyncSelection(Generic[Row]):
    """Some rows of a collection, created by `where`. It never changes, and each use reads the rows again."""

    def __init__(self, rows: AsyncCollection[Row], query: Query) -> None:
        self._rows: Final = rows
        self._query: Final = query
        self._plan: Plan | None = None  # It is kept, since the work for a `one_of` would be repeated for each page.

    def __bool__(self) -> NoReturn:
        raise TypeError("a selection has no truth value, since it reads nothing yet: test first() or count()")

    def where(self, /, *conditions: Mapping[str, Any] | Callable[[Row], object], **fields: Any) -> AsyncSelection[Row]:
        """The rows that also fulfill these conditions: see the collection's `where`."""
        return AsyncSelection(self._rows, self._query.where(self._rows._type, (*conditions, fields)))

    def order_by(self, *fields: str, reverse: bool = False) -> AsyncSelection[Row]:
        """The same rows in the order of these fields, and then of the key. None is first. `reverse` reverses all."""
        return AsyncSelection(self._rows, self._query.order_by(self._rows._type, fields, reverse))

    def explain(self) -> str:
        """A text that names the index, the filtered fields, and the fields by which the client sorts."""
        return self._lookup().plan.explain()

    async def __aiter__(self) -> AsyncIterator[Row]:
        """All rows at one revision. Raises Refused if no index has their order, and they are too many to sort."""
        async for rows in self._lookup().batches():
            for row in rows:
                yield row

    def values(self, *fields: str) -> AsyncIterator[tuple[Any, ...]]:
        """A tuple with these fields for each row: `values("owner", "amount")`. It is faster than building the rows.

        Without `order_by`, it may use another index than a loop over the rows. Raises TypeError or ValueError.
        """
        return _items_of(self._values(fields))

    def _values(self, fields: Sequence[str], wrap: Wrap | None = None) -> AsyncIterator[list[tuple[Any, ...]]]:
        projection = Projection(self._rows._type, fields)
        wanted = projection.indexable if self._rows._transaction is None else ()
        return Lookup(self._rows, self._rows._planner.plan(self._query, wanted=wanted), wrap).values(projection)

    @_awaited_selection_read
    async def count(self) -> int:
        """The number of rows. They are fetched only if they must be filtered."""
        return await self._lookup(is_ordered=False).count()

    @_awaited_selection_read
    async def first(self) -> Row | None:
        """The first row, or None."""
        return next(iter((await self._lookup().page(1, None))[0]), None)

    @_awaited_selection_read
    async def page(self, limit: int, cursor: str | None = None, *, offset: int = 0) -> Page[Row]:
        """At most `limit` rows. `cursor`: continue after the page that had it. `offset`: skip so many rows first."""
        return Page(*await self._lookup().page(limit, cursor, offset))

    @_awaited_selection
    async def delete(self) -> int:
        """Delete the rows, in many small transactions. Returns their number. Raises ValueError without a condition.

        A row that leaves the selection meanwhile stays. A later error raises PartlyDeleted, which tells how many rows
        are deleted. With `within`, it raises the errors of a transaction.
        """
        bulk = self._bulk_delete()
        with bulk.reporting():
            await bulk.run()
        return bulk.done

    async def rewrite(self, function: Callable[[Row], Row | Awaitable[Row]]) -> int:
        """Replace each row by the function's result, in many small transactions. Returns the number of rows.

        Each call changes the rows that are selected then, so let the function take them out of the selection. A row
        that leaves it meanwhile stays as it is. A later error raises PartlyStored, which tells how many are changed.
        """
        require_function(function)
        bulk = self._bulk_rewrite(function)
        with bulk.reporting():
            await bulk.run()
        return bulk.done

    def _bulk_rewrite(
        self, function: Callable[[Row], Any] | None, wrap: Wrap | None = None, converter: Converter | None = None
    ) -> BulkRewrite[Row]:
        if not (self._query.tests or self._query.functions):
            raise ValueError("the selection has no condition: to change all rows, call the collection's rewrite()")
        rewrite = self._rows._new_rewrite(function, None, (), converter)
        return BulkRewrite(self._rows, self._lookup(wrap, is_ordered=False), rewrite)

    def _bulk_delete(self, wrap: Wrap | None = None) -> BulkDelete[Row]:
        if not (self._query.tests or self._query.functions):
            raise ValueError("nothing was deleted, since the selection has no condition: to remove all, call drop()")
        self._rows._refuse_bypass()
        return BulkDelete(self._rows, self._lookup(wrap, is_ordered=False))

    def _lookup(self, wrap: Wrap | None = None, is_ordered: bool = True) -> Lookup[Row]:
        if not is_ordered:
            return Lookup(self._rows, self._rows._planner.plan(Query(self._query.tests, self._query.functions)), wrap)
        self._plan = self._plan or self._rows._planner.plan(self._query)
        return Lookup(self._rows, self._plan, wrap)


async def _items_of(batches: AsyncIterator[list[Result]]) -> AsyncIterator[Result]:
    async for batch in batches:
        for item in batch:
            yield item


async def _asynchronous(rows: Iterable[Row]) -> AsyncIterator[Row]:
    for row in rows:
        yield row


def _names_of(index: Names | Unique) -> Names:
    return index.names if isinstance(index, Unique) else index
