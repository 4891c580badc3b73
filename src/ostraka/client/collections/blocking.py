"""`Collection`, the blocking version of `AsyncCollection`. `threads.blocking` would lose the type of the rows."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Self, Unpack

from ostraka.client.collections.asynchronous import (
    AsyncCollection,
    AsyncRowWatch,
    FieldValue,
    Page,
    RowChange,
    RowKey,
    Selection,
)
from ostraka.client.collections.row_types import Row
from ostraka.client.threads import BlockingContext, BlockingWrapper, blocking

if TYPE_CHECKING:
    from ostraka.client.blocking import Transaction


class RowWatch(BlockingContext[AsyncRowWatch[Row]]):
    """The blocking version of `AsyncRowWatch`: use it with `with` and `for`."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> RowChange[Row]:
        return self._thread.wait(self._wrapped.__anext__())


class Collection(BlockingWrapper[AsyncCollection[Row]]):
    """The blocking version of `AsyncCollection`."""

    @property
    def name(self) -> str:
        """The collection's name."""
        return self._wrapped.name

    def within(self, transaction: Transaction) -> Collection[Row]:
        """This collection in a transaction of the same client: `orders.within(t).put(order)`."""
        return Collection(self._wrapped.within(transaction._wrapped), self._thread)

    def get(self, key: RowKey) -> Row | None:
        """See `AsyncCollection.get`."""
        return self._thread.wait(self._wrapped.get(key))

    def put(self, row: Row) -> None:
        """See `AsyncCollection.put`."""
        self._thread.wait(self._wrapped.put(row))

    def insert(self, row: Row) -> None:
        """See `AsyncCollection.insert`."""
        self._thread.wait(self._wrapped.insert(row))

    def delete(self, key: RowKey) -> Row | None:
        """See `AsyncCollection.delete`."""
        return self._thread.wait(self._wrapped.delete(key))

    def find(self, /, **values: FieldValue) -> list[Row]:
        """See `AsyncCollection.find`."""
        return self._thread.wait(self._wrapped.find(**values))

    def scan(self, **selection: Unpack[Selection]) -> Iterator[Row]:
        """See `AsyncCollection.scan`. Iterate with `for`."""
        rows = self._wrapped.scan(**selection)

        async def next_row() -> Row | None:
            return await anext(rows, None)

        while (row := self._thread.wait(next_row())) is not None:
            yield row

    def page(self, limit: int, *, cursor: str | None = None, **selection: Unpack[Selection]) -> Page[Row]:
        """See `AsyncCollection.page`."""
        return self._thread.wait(self._wrapped.page(limit, cursor=cursor, **selection))

    def watch(self, *, start_revision: int = 0) -> RowWatch[Row]:
        """See `AsyncCollection.watch`. The watch is created when this returns."""

        async def begin() -> AsyncRowWatch[Row]:
            return await self._wrapped.watch(start_revision=start_revision).__aenter__()

        return RowWatch(self._thread.wait(begin()), self._thread)

    build_indexes = blocking(AsyncCollection.build_indexes)
    drop_index = blocking(AsyncCollection.drop_index)
