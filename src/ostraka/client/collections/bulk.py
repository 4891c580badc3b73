"""`put_many`: the effect of a loop of `put`, with many rows in each transaction.

One batch is in memory, and batches are stored in order. So after an error, one number tells which rows are stored.

Evidence: tests/client/collections/test_collection_bulk.py.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, Generic, NamedTuple

from ostraka.client.collections.indexes import STEP_BYTES, Indexes
from ostraka.client.collections.row_types import Row, RowType
from ostraka.client.transactions import AsyncTransaction
from ostraka.errors import AlreadyExists, NotExecuted, PartlyStored, TooLarge

BATCH_READS: Final = 126  # Keys that a batch reads. With two of the schema, they fit the default of --max-txn-ops.


class _Encoded(NamedTuple):
    key: bytes
    data: bytes
    replacing: Callable[[bytes | None], bytes]  # See `RowType.encode`.


class _Written(NamedTuple):
    rows: int
    refusal: Exception | None  # The error of the next row.


class BulkWrite(Generic[Row]):
    """One call of `put_many`. `change`: see `AsyncCollection._change`."""

    def __init__(self, row_type: RowType[Row], indexes: Indexes, change: Callable[..., Awaitable[Any]]) -> None:
        self._type: Final = row_type
        self._indexes: Final = indexes
        self._change: Final = change
        self._max_rows: Final = BATCH_READS // (1 + sum(index.unique for index in indexes.declared))
        self._batch: list[_Encoded] = []
        self._bytes = 0
        self._taken = 0  # Rows that are or may be stored. After an interrupt, the loop may still send the batch.
        self.stored = 0

    def add(self, row: Row) -> bool:
        """Add a row to the batch. Returns True if that is full. Raises TypeError or ValueError."""
        key, replacing = self._type.encode(row)
        data = replacing(None)
        self._batch.append(_Encoded(key, data, replacing))
        self._bytes += len(data)
        self._taken += 1
        return len(self._batch) >= self._max_rows or self._bytes >= STEP_BYTES

    async def flush(self) -> None:
        """Store the batch, up to a row that is refused. It is empty afterwards, also after an error."""
        batch = self._batch
        self._batch = []
        self._bytes = 0
        if not batch:
            return
        try:
            await self._store(batch)
        except (NotExecuted, ValueError):
            self._taken = self.stored
            raise

    async def _store(self, rows: Sequence[_Encoded]) -> None:
        try:
            written: _Written = await self._change(partial(self._write, rows), [(row.key, row.data) for row in rows])
        except TooLarge:  # The size also depends on the indexes, and on stored fields that the class lacks.
            if len(rows) == 1:
                raise
            half = len(rows) // 2
            await self._store(rows[:half])
            await self._store(rows[half:])
            return
        self.stored += written.rows
        if written.refusal is not None:
            raise written.refusal

    async def _write(self, rows: Sequence[_Encoded], t: AsyncTransaction) -> _Written:
        schema = await self._indexes.checked_schema(t)
        for position, row in enumerate(rows):
            try:
                data = row.replacing(await t._value(self._indexes.row_prefix + row.key))
                if data != row.data and self._type.key_of(data) != row.key:
                    raise ValueError("a row was changed before it was stored: give put_many a new object for each row")
                await self._indexes.write_row(t, row.key, data, schema)
            except (AlreadyExists, ValueError) as error:
                return _Written(position, error)  # The rows before it are committed.
        return _Written(len(rows), None)

    @contextmanager
    def reporting(self, commits: bool) -> Iterator[None]:
        """Let errors tell which rows are stored. `commits`: False in a transaction, whose end decides that."""
        try:
            yield
        except BaseException as error:
            if not commits:
                raise
            stored = self.stored
            uncertain = self._taken - stored
            rest = f"perhaps the next {uncertain}" if uncertain else "no others"
            summary = f"put_many has stored the first {stored} rows, and {rest}"
            if isinstance(error, Exception):
                raise PartlyStored(f"{summary}: {type(error).__name__}: {error}", stored, uncertain) from error
            error.add_note(summary)  # An interrupt or a cancellation must keep its class.
            raise
