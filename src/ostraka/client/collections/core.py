"""`CollectionCore`: the state of a collection, and the transactions in which its rows change."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable, Sequence
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from typing import Final, Generic, Self
from uuid import UUID

from ostraka.client.collections.entries import Changes
from ostraka.client.collections.guarded_writes import GuardedWrites
from ostraka.client.collections.index_builds import build_step
from ostraka.client.collections.indexes import Indexes
from ostraka.client.collections.keys import shortened
from ostraka.client.collections.planner import Planner
from ostraka.client.collections.ranges import spellings
from ostraka.client.collections.reading import RowReader
from ostraka.client.collections.row_types import Row, RowType
from ostraka.client.collections.schema import IndexSchema, SchemaPairs
from ostraka.client.collections.zones import ZoneCheck
from ostraka.client.connections import forks
from ostraka.client.connections.inline import to_loop
from ostraka.client.layers import LayerClient, calls_of
from ostraka.client.row_transaction import RowTransaction, rows_in, transact_rows
from ostraka.client.transactional import is_in_function
from ostraka.client.transactions import AsyncTransaction, Result
from ostraka.errors import Conflict, Refused

FieldValue = str | int | float | Decimal | date | timedelta | UUID | Enum | None
RowKey = FieldValue | tuple[FieldValue, ...]
"""The value of a field, or those of several fields."""


class CollectionCore(Generic[Row]):
    """A collection as the other modules of this package see it. Users get an `AsyncCollection`, which hides it."""

    def __init__(self, client: LayerClient, row_type: RowType[Row], indexes: Indexes) -> None:
        self.name: Final = indexes.name
        self.client: Final = client
        self._calls: Final = calls_of(client)
        self.row_type: Final = row_type
        self.indexes: Final = indexes
        self.planner: Final = Planner(self.row_type, self.indexes)
        self._guarded: Final = GuardedWrites(client)
        self._building = asyncio.Lock()
        self.zones: Final = ZoneCheck(client, self.indexes.row_prefix)
        self.transaction: RowTransaction | None = None  # The program's transaction, after `within`.
        self.reader = self.reader_in(None)
        forks.register(self)

    def _after_fork(self) -> None:
        self._building = asyncio.Lock()

    def within(self, transaction: AsyncTransaction) -> Self:
        t = rows_in(transaction)
        if not t.belongs_to(self.client):
            raise ValueError("the transaction belongs to another client than the collection: use one client for both")
        bound = copy.copy(self)
        bound.transaction, bound.reader = t, self.reader_in(t)
        return bound

    def refuse_bypass(self) -> None:
        """Raise Refused if a write would survive the rollback of its caller. Call it in the program's thread."""
        if self.transaction is None and is_in_function(self._calls):
            raise Refused(
                f"{self.name} was not changed, since this write bypasses the transaction of its function or step: "
                "add .within(t) to it, and to each read there, or concurrent changes are lost. If the write must "
                "survive a rollback, make it after the function"
            )

    def reader_in(self, t: RowTransaction | None) -> RowReader[Row]:
        return RowReader(self.client, self.row_type, self.indexes, t)

    def spellings(self, key: RowKey) -> list[bytes]:
        fields = [self.row_type.searched[field.name] for field in self.row_type.key]
        return [*map(shortened, spellings(fields, key, len(fields)))]

    async def change_row(
        self,
        change: Callable[[Changes], Awaitable[Result]],
        key: bytes,
        data: bytes | None = None,
        is_new: bool = False,
    ) -> Result:
        """Run a change of one row: as a guarded write if possible, or else as `change` does. It may begin inline."""
        if self.transaction is not None:
            await to_loop()
            return await self.change(change, [(key, data)])
        self.refuse_bypass()
        if guarded := await self._guarded.attempt(change, self.indexes.row_prefix + key, is_new):
            return guarded[0]

        async def with_schema(t: RowTransaction) -> tuple[Result, SchemaPairs | None]:
            return await change(t), await self.indexes.assumable_schema(t)

        result, self._guarded.assumed = await self.change(with_schema, [(key, data)])
        return result

    async def change(
        self, change: Callable[[RowTransaction], Awaitable[Result]], rows: Sequence[tuple[bytes, bytes | None]]
    ) -> Result:
        """Run a change of rows in a transaction. `rows`: their keys, each with its new JSON or None."""
        adds = any(data is not None for _, data in rows)

        async def run(t: RowTransaction) -> Result:
            async with t.exclusive:
                await self.indexes.load_for_write(t, rows)
                for index in self.indexes.declared:
                    if adds or not await self.indexes.is_needless(t, index):
                        await self.require_ready(t, index)
                return await change(t)

        return await (transact_rows(self.client, run) if self.transaction is None else run(self.transaction))

    async def require_ready(self, t: RowTransaction, index: IndexSchema) -> None:
        """Build a missing index. A small collection needs one step, which is done in this transaction."""
        if not await build_step(t, self.indexes, index):
            await self.build_indexes()
            raise Conflict(f"an index of {self.name} was built after this transaction had begun: run it again")

    async def build_indexes(self) -> None:
        await to_loop()
        async with self._building:
            for index in self.indexes.declared:
                while not await transact_rows(self.client, build_step, self.indexes, index):
                    pass
