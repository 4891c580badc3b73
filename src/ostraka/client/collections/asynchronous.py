"""`AsyncCollection`: typed rows with indexes, alone or in a transaction.

The *spellings* of a key are its possible encodings: the current one, and that of old releases. A field's *form* is the
way in which the row's class serializes it.
"""

from __future__ import annotations

import copy
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Generic, Literal, NoReturn, Self, Unpack, overload

from ostraka.client.awaited import awaited_in
from ostraka.client.collections.bulk import BulkDelete, BulkRewrite, BulkWrite, SelectionChange
from ostraka.client.collections.core import CollectionCore, RowKey
from ostraka.client.collections.drop import drop
from ostraka.client.collections.entries import Changes
from ostraka.client.collections.following import AsyncFollower
from ostraka.client.collections.index_builds import begin_drop, drop_step
from ostraka.client.collections.indexes import Indexes
from ostraka.client.collections.keys import KeyField
from ostraka.client.collections.keywords import RangeKeywords
from ostraka.client.collections.lookup import Lookup, SelectionCore
from ostraka.client.collections.many_keys import key_list, read_rows
from ostraka.client.collections.planner import Query
from ostraka.client.collections.rewrite import Rewrite, require_function
from ostraka.client.collections.row_deletion import delete_in_steps
from ostraka.client.collections.row_types import Names, Row, RowType
from ostraka.client.collections.schema import IndexSchema
from ostraka.client.collections.watches import AsyncRowWatch, RowChange
from ostraka.client.connections.inline import to_loop
from ostraka.client.layers import LayerClient
from ostraka.client.row_transaction import RowTransaction, read_only, transact_rows
from ostraka.client.transactions import AsyncTransaction, Result
from ostraka.client.watch import Bookmark
from ostraka.errors import AlreadyExists, TooLarge
from ostraka.values.shapes import get_field
from ostraka.values.typed_json.rules import ValueRule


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


def _transaction_of(rows: AsyncCollection[Any] | AsyncSelection[Any], _: object) -> RowTransaction | None:
    return rows._core.transaction  # noqa: SLF001 - the classes of this module.


_awaited: Final = awaited_in(_transaction_of)
_awaited_read: Final = awaited_in(_transaction_of, is_read=True)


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
        declared = [
            IndexSchema(self._type.key_fields(_names_of(index)), isinstance(index, Unique)) for index in indexes
        ]
        self._indexes: Final = Indexes(client, name, self._type, declared)
        self._core = CollectionCore(client, self._type, self._indexes)

    def within(self, transaction: AsyncTransaction) -> Self:
        """This collection in a transaction of the same client: `await orders.within(t).put(order)`."""
        bound = copy.copy(self)
        bound._core = self._core.within(transaction)  # noqa: SLF001 - an object of this class.
        return bound

    @_awaited_read
    async def get(self, key: RowKey) -> Row | None:
        """The row with this key, or None."""
        for encoded in self._core.spellings(key):
            pair = await (self._core.transaction or self._client).get(self._indexes.row_prefix + encoded)
            if pair is not None:
                return (await self._core.reader.row(pair.key, pair.value))[0]
        if not self._indexes.is_key_checked:
            # In the program's transaction, these reads would cause conflicts.
            await self._indexes.check_lookup(read_only(self._client))
        return None

    @_awaited_read
    async def get_many(self, keys: Iterable[RowKey]) -> list[Row | None]:
        """The rows with these keys, in their order, all at one revision. A missing row is None."""
        return await read_rows(self._core.reader, [self._core.spellings(key) for key in key_list(keys)])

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

        await self._core.change_row(put, key, data)

    @_awaited
    async def put_many(self, rows: Iterable[Row] | AsyncIterable[Row]) -> int:
        """`put` each row in order, in many small transactions and bounded memory. Returns the number of rows.

        Raises PartlyStored, which tells how many rows are stored. With `within`, it raises the errors of `put`.
        """
        return await self._write_many(rows, BulkWrite(self._core, replaces=True))

    @_awaited
    async def insert_many(self, rows: Iterable[Row] | AsyncIterable[Row]) -> int:
        """`insert` each row in order, as `put_many` stores them. Returns the number of rows.

        Raises PartlyStored, whose cause may be AlreadyExists. With `within`, it raises the errors of `insert`.
        """
        return await self._write_many(rows, BulkWrite(self._core, replaces=False))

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

        await self._core.change_row(insert, key, data, is_new=True)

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
        spellings = self._core.spellings(key)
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

        return await self._core.change_row(update, spellings[0])

    async def _updated(
        self, t: Changes, key: bytes, stored: bytes, fields: Mapping[str, Any], spellings: Sequence[bytes]
    ) -> tuple[Row, bytes]:
        """A stored row with these fields, and its JSON."""
        if self._core.transaction is None:
            row, _ = await self._indexes.decode(t, key, stored)
        else:  # The reader keeps a varying default that the program's transaction has already seen.
            row, _ = await self._core.reader.row(key, stored)
        new_key, data = self._type.updated(row, fields, stored)
        if new_key not in spellings:
            names = ", ".join(self._type.key_names)
            raise ValueError(f"update can't change the key ({names}): delete and insert the row in one transaction")
        row, _ = await self._indexes.decode(t, key, data)
        return row, data

    @_awaited
    async def delete(self, key: RowKey) -> Row | None:
        """Delete the row with this key, and return it. None: there was none."""
        spellings = self._core.spellings(key)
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
                return await self._core.change_row(delete, spellings[0])
            except TooLarge:
                if not chosen or self._core.transaction is not None:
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
        return await _changed(BulkDelete(Lookup(self._core, self._core.planner.plan_range(selection, deletes=True))))

    def where(self, /, *conditions: Mapping[str, Any] | Callable[[Row], object], **fields: Any) -> AsyncSelection[Row]:
        """The rows that fulfill all conditions: `where(state="paid", total=at_least(100))`. It reads nothing yet.

        A keyword gives a field a value, or a condition such as `between` or `one_of`. A dict does that for paths, as in
        `{"lines.sku": "A-17"}`. A function gets a row, and returns True to select it. Raises TypeError or ValueError.
        """
        return AsyncSelection(self._core, Query().where(self._type, (*conditions, fields)))

    @_awaited_read
    async def find(self, /, *conditions: Mapping[str, Any] | Callable[[Row], object], **fields: Any) -> list[Row]:
        """The rows that fulfill all conditions, as a list: `find(customer="ann")` is `list(where(customer="ann"))`."""
        lookup = Lookup(self._core, self._core.planner.plan(Query().where(self._type, (*conditions, fields))))
        return [row async for rows in lookup.batches() for row in rows]

    @_awaited_read
    async def count(self, **selection: Unpack[RangeKeywords]) -> int:
        """The number of rows in a range, without fetching them: `count(index="customer", prefix="ann")`."""
        return await Lookup(self._core, self._core.planner.plan_range(selection)).count()

    async def scan(self, **selection: Unpack[RangeKeywords]) -> AsyncIterator[Row]:
        """The rows of a range in order, all at one revision. Iterate with `async for`.

        In a transaction, it visits each row once, in the order that the rows had when it began.
        """
        async for rows in Lookup(self._core, self._core.planner.plan_range(selection)).batches():
            for row in rows:
                yield row

    @_awaited_read
    async def page(self, limit: int, cursor: str | None = None, **selection: Unpack[RangeKeywords]) -> Page[Row]:
        """At most `limit` rows of a range. `cursor`: that of the page before, with the same selection."""
        return Page(*await Lookup(self._core, self._core.planner.plan_range(selection)).page(limit, cursor))

    @overload
    def watch(self, *, start_revision: int = 0, bookmarks: Literal[False] = False) -> AsyncRowWatch[RowChange[Row]]: ...
    @overload
    def watch(self, *, start_revision: int = 0, bookmarks: bool) -> AsyncRowWatch[RowChange[Row] | Bookmark]: ...
    def watch(self, *, start_revision: int = 0, bookmarks: bool = False) -> AsyncRowWatch[Any]:
        """The changes of all rows, from `start_revision` on; 0: from now on. It is never part of a transaction.

        `bookmarks`: also return a `Bookmark` from time to time.
        """
        prefix = self._indexes.row_prefix
        events = self._client.watch(prefix=prefix, start_revision=start_revision, prev_kv=True, bookmarks=bookmarks)
        return AsyncRowWatch(events, self._core.reader_in(None))

    def follow(self, position: str | None = None) -> AsyncFollower[Row]:
        """The existing rows, and then each change, in batches. `position`: continue after the item that had it.

        A `Restart` comes first, and again if the changes after the position are lost: then discard your rows.
        It is never part of a transaction. Raises ValueError at a row that does not fit the class.
        """
        return AsyncFollower(self._core.reader_in(None), position)

    async def drop(self) -> None:
        """Remove the collection with its rows, indexes and schema. A later write begins a new one.

        An error may leave some rows of a large collection, with their indexes: call it again.
        """
        if self._core.transaction is not None:
            raise ValueError("drop() can't be part of a transaction: call it without within()")
        await drop(self._client, self._indexes)

    async def build_indexes(self) -> None:
        """Complete the declared indexes, in many small transactions. Otherwise the first call that needs them does it.

        Raises Refused if existing rows don't allow an index.
        """
        await self._core.build_indexes()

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
        return await Rewrite(self._core, function, old_class, remove, None).run(name, progress)


class AsyncSelection(Generic[Row]):
    """Some rows of a collection, created by `where`. It never changes, and each use reads the rows again."""

    def __init__(self, collection: CollectionCore[Row], query: Query) -> None:
        self._core: Final = SelectionCore(collection, query)

    def __bool__(self) -> NoReturn:
        raise TypeError("a selection has no truth value, since it reads nothing yet: test first() or count()")

    def where(self, /, *conditions: Mapping[str, Any] | Callable[[Row], object], **fields: Any) -> AsyncSelection[Row]:
        """The rows that also fulfill these conditions: see the collection's `where`."""
        rows = self._core.collection
        return AsyncSelection(rows, self._core.query.where(rows.row_type, (*conditions, fields)))

    def order_by(self, *fields: str, reverse: bool = False) -> AsyncSelection[Row]:
        """The same rows in the order of these fields, and then of the key. None is first. `reverse` reverses all."""
        rows = self._core.collection
        return AsyncSelection(rows, self._core.query.order_by(rows.row_type, fields, reverse))

    def explain(self) -> str:
        """A text that names the index, the filtered fields, and the fields by which the client sorts."""
        return self._core.lookup().plan.explain()

    async def __aiter__(self) -> AsyncIterator[Row]:
        """All rows at one revision. Raises Refused if no index has their order, and they are too many to sort."""
        async for rows in self._core.lookup().batches():
            for row in rows:
                yield row

    def values(self, *fields: str) -> AsyncIterator[tuple[Any, ...]]:
        """A tuple with these fields for each row: `values("owner", "amount")`. It is faster than building the rows.

        Without `order_by`, it may use another index than a loop over the rows. Raises TypeError or ValueError.
        """
        return _items_of(self._core.values(fields))

    @_awaited_read
    async def count(self) -> int:
        """The number of rows. They are fetched only if they must be filtered."""
        return await self._core.lookup(is_ordered=False).count()

    @_awaited_read
    async def first(self) -> Row | None:
        """The first row, or None."""
        return next(iter((await self._core.lookup().page(1, None))[0]), None)

    @_awaited_read
    async def page(self, limit: int, cursor: str | None = None, *, offset: int = 0) -> Page[Row]:
        """At most `limit` rows. `cursor`: continue after the page that had it. `offset`: skip so many rows first."""
        return Page(*await self._core.lookup().page(limit, cursor, offset))

    @_awaited
    async def delete(self) -> int:
        """Delete the rows, in many small transactions. Returns their number. Raises ValueError without a condition.

        A row that leaves the selection meanwhile stays. A later error raises PartlyDeleted, which tells how many rows
        are deleted. With `within`, it raises the errors of a transaction.
        """
        return await _changed(BulkDelete(self._core.lookup(is_ordered=False)))

    async def rewrite(self, function: Callable[[Row], Row | Awaitable[Row]]) -> int:
        """Replace each row by the function's result, in many small transactions. Returns the number of rows.

        Each call changes the rows that are selected then, so let the function take them out of the selection. A row
        that leaves it meanwhile stays as it is. A later error raises PartlyStored, which tells how many are changed.
        """
        require_function(function)
        return await _changed(BulkRewrite(self._core.lookup(is_ordered=False), function, None))


async def _changed(bulk: SelectionChange[Row]) -> int:
    with bulk.reporting():
        await bulk.run()
    return bulk.done


async def _items_of(batches: AsyncIterator[list[Result]]) -> AsyncIterator[Result]:
    async for batch in batches:
        for item in batch:
            yield item


def core_of(collection: AsyncCollection[Row]) -> CollectionCore[Row]:
    """For the blocking version. Users would take a method for a part of the public interface."""
    return collection._core  # noqa: SLF001


def selection_core_of(selection: AsyncSelection[Row]) -> SelectionCore[Row]:
    return selection._core  # noqa: SLF001


async def _asynchronous(rows: Iterable[Row]) -> AsyncIterator[Row]:
    for row in rows:
        yield row


def _names_of(index: Names | Unique) -> Names:
    return index.names if isinstance(index, Unique) else index
