"""`AsyncCollection`: typed rows with indexes, alone or in a transaction."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import TYPE_CHECKING, Final, Generic, Self, TypedDict, Unpack
from uuid import UUID

import msgspec

from ostraka.client.collections.indexes import Indexes, IndexSchema, take
from ostraka.client.collections.keys import KeyField, encode_key, values_of
from ostraka.client.collections.row_types import Names, Row, RowType
from ostraka.client.kv import AsyncScan
from ostraka.client.operations import prefix_end
from ostraka.client.results import KeyValue
from ostraka.client.transactions import Answer, AsyncTransaction
from ostraka.client.watch import AsyncWatch, Event, EventKind
from ostraka.errors import AlreadyExists, Conflict, Refused

if TYPE_CHECKING:
    from ostraka.client.asynchronous import AsyncClient

READ_ROWS: Final = 100  # Rows that are read at a time.

FieldValue = str | int | float | Decimal | date | UUID | Enum | None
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
    """Only rows from these values on."""
    end: RowKey
    """Only rows before these values."""
    reverse: bool
    """Begin with the last row."""


@dataclass(frozen=True)
class Page(Generic[Row]):
    """Some rows, and the cursor for the next page, which is safe in URLs. None: this is the last page."""

    items: list[Row]
    cursor: str | None


@dataclass(frozen=True)
class RowChange(Generic[Row]):
    """The change of a row. `row`: None if it was deleted. `previous`: None if it is new, or that one is compacted."""

    row: Row | None
    previous: Row | None
    revision: int


class AsyncCollection(Generic[Row]):
    """Rows of one class, created by `AsyncClient.collection`. Each call is a transaction, except with `within`.

    The methods raise the errors of transactions, and ValueError for a row or key that does not fit the class.
    """

    def __init__(
        self, client: AsyncClient, name: str, row_class: type[Row], key: Names, indexes: Sequence[Names | Unique]
    ) -> None:
        if not name or "@" in name:
            raise ValueError(f"the name of a collection must not be empty or contain @: {name!r}")
        if isinstance(indexes, str | Unique):
            raise TypeError(f"indexes must be a list: [{indexes!r}]")
        self.name: Final = name
        self._client: Final = client
        self._type: Final = RowType(row_class)
        self._key: Final = self._type.key_fields(key)
        self._indexes: Final = Indexes(name, self._key, [self._schema_of(each) for each in indexes])
        self._building: Final = asyncio.Lock()
        self._transaction: AsyncTransaction | None = None

    def within(self, transaction: AsyncTransaction) -> Self:
        """This collection in a transaction of the same client: `await orders.within(t).put(order)`."""
        if transaction._calls is not self._client._calls:
            raise ValueError("the transaction belongs to another client than the collection: use one client for both")
        bound = copy.copy(self)
        bound._transaction = transaction
        return bound

    async def get(self, key: RowKey) -> Row | None:
        """The row with this key, or None."""
        pair = await (self._transaction or self._client).get(self._indexes.row_prefix + self._whole_key(key))
        return None if pair is None else self._type.decode(pair)

    async def put(self, row: Row) -> None:
        """Add a row, or replace the one with its key. Raises AlreadyExists if another row has its unique values."""
        key, data = self._encode(row)
        await self._change(lambda t: self._indexes.write_row(t, key, data))

    async def insert(self, row: Row) -> None:
        """Add a row. Raises AlreadyExists if a row has its key or its unique values."""
        key, data = self._encode(row)

        async def insert(t: AsyncTransaction) -> None:
            if await t._value(self._indexes.row_prefix + key) is not None:
                raise AlreadyExists(f"{self.name} has the row {key!r} already: use put() to replace it")
            await self._indexes.write_row(t, key, data)

        await self._change(insert)

    async def delete(self, key: RowKey) -> Row | None:
        """Delete the row with this key, and return it. None: there was none."""
        encoded = self._whole_key(key)

        async def delete(t: AsyncTransaction) -> Row | None:
            if (row := await self.within(t).get(key)) is not None:
                await self._indexes.write_row(t, encoded, None)
            return row

        return await self._change(delete)

    async def find(self, /, **values: FieldValue) -> list[Row]:
        """All rows with these values in the first fields of an index, in its order: `find(customer="ann")`."""
        return [row async for row in self.scan(index=tuple(values), prefix=tuple(values.values()))]

    async def scan(self, **selection: Unpack[Selection]) -> AsyncIterator[Row]:
        """The rows of a `Selection` in order, all at one revision. Iterate with `async for`."""
        t, scan = await self._select(selection, None, READ_ROWS)
        while pairs := await take(scan, READ_ROWS):
            for row in await self._rows(t, pairs):
                yield row

    async def page(self, limit: int, *, cursor: str | None = None, **selection: Unpack[Selection]) -> Page[Row]:
        """At most `limit` rows of a `Selection`. `cursor`: that of the page before, with the same selection."""
        if limit < 1:
            raise ValueError(f"the limit of a page is at least 1, not {limit}")
        try:
            after = bytes.fromhex(cursor) if cursor else None
        except ValueError:
            raise ValueError(f"{cursor!r:.80} is not the cursor of a page") from None
        t, scan = await self._select(selection, after, min(limit, READ_ROWS) + 1)
        pairs = await take(scan, limit + 1)
        return Page(await self._rows(t, pairs[:limit]), pairs[limit - 1].key.hex() if len(pairs) > limit else None)

    def watch(self, *, start_revision: int = 0) -> AsyncRowWatch[Row]:
        """The changes of all rows, from `start_revision` on; 0: from now on. It is never part of a transaction."""
        events = self._client.watch(prefix=self._indexes.row_prefix, start_revision=start_revision, prev_kv=True)
        return AsyncRowWatch(events, self._type)

    async def build_indexes(self) -> None:
        """Complete the declared indexes, in many small transactions. Otherwise the first call that needs them does it.

        Raises Refused if existing rows don't allow an index.
        """
        async with self._building:
            for index in self._indexes.declared:
                while not await self._client.transactional(self._indexes.build_step)(index):
                    pass

    async def drop_index(self, index: Names | Unique) -> None:
        """Remove an index, in many small transactions. A program that still declares it builds it again."""
        name = self._schema_of(index).name
        await self._client.transactional(self._indexes.begin_drop)(name)
        while not await self._client.transactional(self._indexes.drop_step)(name):
            pass

    def _schema_of(self, index: Names | Unique) -> IndexSchema:
        names = index.names if isinstance(index, Unique) else index
        return IndexSchema(self._type.key_fields(names), isinstance(index, Unique))

    def _encode(self, row: Row) -> tuple[bytes, bytes]:
        """The encoded key and the JSON of a row."""
        data = self._type.encode(row)
        values = values_of(self._key, msgspec.json.decode(data))
        if None in values:
            raise ValueError(f"{self._key[values.index(None)].name} is in the key of {self.name}, so it can't be None")
        return encode_key(self._key, values), data

    def _whole_key(self, key: RowKey) -> bytes:
        return _encode_values(self._key, key, len(self._key))

    async def _change(self, change: Callable[[AsyncTransaction], Awaitable[Answer]]) -> Answer:
        async def run(t: AsyncTransaction) -> Answer:
            async with t._exclusive:
                await self._require_ready(t, self._indexes.declared)
                return await change(t)

        return await (self._client.transactional(run)() if self._transaction is None else run(self._transaction))

    async def _require_ready(self, t: AsyncTransaction, indexes: Sequence[IndexSchema]) -> None:
        """Build missing indexes. A small collection needs one step, which is done in this transaction."""
        for index in indexes:
            if not await self._indexes.build_step(t, index):
                await self.build_indexes()
                raise Conflict(f"an index of {self.name} was built after this transaction had begun: run it again")

    async def _select(self, selection: Selection, after: bytes | None, page: int) -> tuple[AsyncTransaction, AsyncScan]:
        """A scan of the selected rows or entries, and its transaction."""
        if unknown := selection.keys() - Selection.__optional_keys__:
            raise TypeError(f"rows are selected by index, prefix, start, end and reverse, not by {min(unknown)}")
        index = self._index_for(selection["index"]) if "index" in selection else None
        fields = self._key if index is None else index.fields
        base = self._indexes.row_prefix if index is None else self._indexes.prefix_of(index)
        prefix = base + _encode_values(fields, selection.get("prefix", ()))
        start, end = max(prefix, base + _encode_values(fields, selection.get("start", ()))), prefix_end(prefix)
        if selection.get("end") is not None:
            end = min(end, base + _encode_values(fields, selection["end"]))
        t = await self._reading_transaction(index)
        return t, t.scan(start, end, after=after, reverse=selection.get("reverse", False), page=page)

    def _index_for(self, names: Names) -> IndexSchema | None:
        """The declared index that begins with these fields. None if the key does."""
        fields = self._type.key_fields(names)
        for index in self._indexes.declared:
            if index.fields[: len(fields)] == fields:
                return index
        if self._key[: len(fields)] != fields:
            raise ValueError(f"no index of {self.name} begins with {names!r}, in this order: add one to indexes=[…]")
        return None

    async def _reading_transaction(self, index: IndexSchema | None) -> AsyncTransaction:
        """A transaction in which this index is complete."""
        if self._transaction is not None:
            async with self._transaction._exclusive:
                await self._require_ready(self._transaction, () if index is None else (index,))
            return self._transaction
        while True:
            t = await self._client.transaction().__aenter__()  # A read-only transaction needs no exit.
            if index is None or await self._indexes.is_ready(t, index):
                return t
            await self.build_indexes()

    async def _rows(self, t: AsyncTransaction, pairs: Sequence[KeyValue]) -> list[Row]:
        """Decode rows, or read the rows of an index's entries."""
        prefix, rows = self._indexes.row_prefix, []
        if not pairs or pairs[0].key.startswith(prefix):
            return [self._type.decode(pair) for pair in pairs]
        for first in range(0, len(pairs), READ_ROWS):
            for pair in await asyncio.gather(
                *(t.get(prefix + each.value) for each in pairs[first : first + READ_ROWS])
            ):
                if pair is None:
                    raise Refused(f"a row of {self.name} was deleted without its index: rebuild it with drop_index()")
                rows.append(self._type.decode(pair))
        return rows


class AsyncRowWatch(Generic[Row]):
    """The changes of a collection's rows: use it with `async with` and `async for`, like an `AsyncWatch`."""

    def __init__(self, events: AsyncWatch[Event], row_type: RowType[Row]) -> None:
        self._events: Final = events
        self._type: Final = row_type

    async def __aenter__(self) -> Self:
        await self._events.__aenter__()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self._events.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> RowChange[Row]:
        event = await anext(self._events)
        row = self._type.decode(event.kv) if event.kind == EventKind.PUT else None
        return RowChange(row, None if event.previous is None else self._type.decode(event.previous), event.revision)


def _encode_values(fields: Sequence[KeyField], key: RowKey, fewest: int = 0) -> bytes:
    values = key if isinstance(key, tuple) else (key,)
    if not fewest <= len(values) <= len(fields):
        raise ValueError(f"{key!r:.80} does not fit the fields ({', '.join(field.name for field in fields)})")
    return encode_key(fields, msgspec.to_builtins(values))
