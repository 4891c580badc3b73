"""`put_many`, `insert_many` and the changes of selections: the effect of a loop, with many rows in each transaction.

One batch is in memory, and batches are committed in order. So after an error, one number tells how far the call came.

Evidence: tests/client/collections/test_collection_bulk.py, tests/client/collections/test_delete_many.py,
          tests/client/collections/test_step_bytes.py.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, ClassVar, Final, Generic, NamedTuple

from ostraka.client.collections.core import CollectionCore
from ostraka.client.collections.keys import key_as_text
from ostraka.client.collections.lookup import Lookup
from ostraka.client.collections.ranges import PairScan
from ostraka.client.collections.rewrite import Converter, Rewrite
from ostraka.client.collections.row_deletion import delete_in_steps
from ostraka.client.collections.row_types import EncodedRow, Row
from ostraka.client.collections.scanning import Found
from ostraka.client.collections.steps import FIRST_PAGE_ROWS, STEP_BYTES, in_parts, rows_per_step
from ostraka.client.collections.zones import ZoneMismatch
from ostraka.client.row_transaction import RowTransaction, SnapshotCompacted
from ostraka.client.transactions import Result
from ostraka.errors import AlreadyExists, NotExecuted, OutcomeUnknown, PartlyDeleted, PartlyStored, TooLarge
from ostraka.system.signals import is_from_signal
from ostraka.text import escaping_logger

log: Final = escaping_logger("ostraka.client")

BATCH_READS: Final = 126  # Keys that a batch reads. With two of the schema, they fit the default of --max-txn-ops.


class _Written(NamedTuple):
    rows: int
    refusal: Exception | None  # The error of the next row.


class _Changed(NamedTuple):
    rows: int
    candidates: int  # The first candidates, which the step has changed or passed over.


class _Bulk(Generic[Row]):
    """The progress of a call."""

    _error: ClassVar[type[PartlyStored | PartlyDeleted]]

    def __init__(self, collection: CollectionCore[Row], page: int) -> None:
        """`page`: the stored rows that are read at a time while their size is unknown."""
        self._page = page
        self._collection: Final = collection
        self._indexes: Final = collection.indexes
        self._commits: Final = collection.transaction is None  # Otherwise the program's commit decides about all rows.
        self._taken = 0  # Rows that are or may be written. After an interrupt, the loop may still send the batch.
        self.done = 0

    @contextmanager
    def reporting(self) -> Iterator[None]:
        """Let errors tell how far the call came."""
        try:
            yield
        except BaseException as error:
            if not self._commits or (isinstance(error, ZoneMismatch) and not self._taken):
                raise
            done = self.done
            uncertain = self._taken - done
            report = self._report(done, uncertain)
            if isinstance(error, Exception):
                raise self._error(f"{report}: {type(error).__name__}: {error}", done, uncertain) from error
            error.add_note(report)  # An interrupt or a cancellation must keep its class.
            raise

    def _report(self, done: int, uncertain: int) -> str:
        raise NotImplementedError

    async def _step(
        self, write: Callable[[RowTransaction, int], Awaitable[Result]], rows: Sequence[tuple[bytes, bytes | None]]
    ) -> Result:
        """As `CollectionCore.change`, for the first rows. `write` gets the number of those that fit one step."""
        first_page = rows[: self._page]

        async def read_and_write(t: RowTransaction) -> Result:
            return await write(t, await self._read_step(t, rows, len(first_page)))

        return await self._collection.change(read_and_write, first_page)

    async def _read_step(self, t: RowTransaction, rows: Sequence[tuple[bytes, bytes | None]], loaded: int) -> int:
        """Read the stored rows until a step is full, and return their number. The first `loaded` ones are fetched."""
        seen: set[bytes] = set()  # The index of a list may name a row several times.
        count = size = 0
        while count < len(rows) and size < STEP_BYTES:
            if count == loaded:
                loaded += rows_per_step(count, size)
                await self._indexes.load_for_write(t, rows[count:loaded])
            key, _ = rows[count]
            if key not in seen:
                seen.add(key)
                size += len(await t.value(self._indexes.row_prefix + key) or b"")
            count += 1
        self._page = rows_per_step(count, size)
        return count


class BulkWrite(_Bulk[Row]):
    """One call of `put_many`, which `replaces` rows, or of `insert_many`."""

    _error = PartlyStored

    def __init__(self, collection: CollectionCore[Row], replaces: bool) -> None:
        collection.refuse_bypass()
        super().__init__(collection, BATCH_READS)  # The stored rows are usually missing, or like the new ones.
        self._replaces: Final = replaces
        self._max_rows: Final = BATCH_READS // (1 + sum(index.unique for index in self._indexes.declared))
        self._batch: list[EncodedRow] = []
        self._bytes = 0

    def add(self, row: Row) -> bool:
        """Add a row to the batch. Returns True if that is full. Raises TypeError or ValueError."""
        encoded = self._collection.row_type.encode(row)
        self._batch.append(encoded)
        self._bytes += len(encoded.data)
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
            await in_parts(self._store, batch)
        except (NotExecuted, ValueError):
            self._taken = self.done
            raise

    async def _store(self, rows: Sequence[EncodedRow]) -> int:
        written = await self._step(partial(self._write, rows), [(row.key, row.data) for row in rows])
        self.done += written.rows
        if written.refusal is not None:
            raise written.refusal
        return written.rows

    async def _write(self, rows: Sequence[EncodedRow], t: RowTransaction, count: int) -> _Written:
        schema = await self._indexes.checked_schema(t)
        for position, row in enumerate(rows[:count]):
            try:
                stored = await t.value(self._indexes.row_prefix + row.key)
                if stored is not None and not self._replaces:
                    exists = f"{self._indexes.name} has the row {key_as_text(row.key)} already"
                    raise AlreadyExists(f"{exists}: use put_many() to replace it")
                await self._indexes.write_row(t, row.key, row.replacing(stored), schema)
            except (AlreadyExists, ValueError) as error:
                return _Written(position, error)  # The rows before it are committed.
        return _Written(count, None)

    def _report(self, done: int, uncertain: int) -> str:
        rest = f"perhaps the next {uncertain}" if uncertain else "no others"
        return f"{'put_many' if self._replaces else 'insert_many'} has stored the first {done} rows, and {rest}"


class SelectionChange(_Bulk[Row]):
    """One call that changes each row of a selection.

    The rows are chosen at one revision. So the call ends although other programs add rows, and it misses no row that
    moves within the selection. Each transaction reads only its own rows, so new rows cause no conflicts.
    """

    def __init__(self, lookup: Lookup[Row], effect: str) -> None:
        """`effect`: the beginning of a report, such as "delete has deleted"."""
        super().__init__(lookup.collection, FIRST_PAGE_ROWS)
        self._effect: Final = effect
        self._lookup: Final = lookup
        self._filter: Final = lookup.filter
        self._plan: Final = lookup.plan

    async def run(self) -> None:
        """Change the selected rows."""
        while True:
            before = self.done
            try:
                return await self._change_scanned(await self._lookup.scanner.open_checked(None, BATCH_READS))
            except SnapshotCompacted:  # A new scan finds the rows that are left.
                if not self._commits or self.done == before:
                    raise

    async def _change_scanned(self, scan: PairScan) -> None:
        while pairs := await scan.take(BATCH_READS):
            if found := await self._filter.candidates(pairs):
                await in_parts(self._change_part, found)

    async def _change_part(self, found: Sequence[Found]) -> int:
        self._taken = self.done + len(found)
        rows = [(row.key.removeprefix(self._indexes.row_prefix), None) for row in found]
        try:
            changed = await self._commit(found, rows)
        except Exception as error:
            if not (isinstance(error, OutcomeUnknown) or is_from_signal(error)):
                self._taken = self.done
            raise
        self.done += changed.rows
        self._taken = self.done
        return changed.candidates

    async def _commit(self, found: Sequence[Found], rows: Sequence[tuple[bytes, None]]) -> _Changed:
        """Change the first of these rows in one transaction. `rows`: for `_step`."""
        raise NotImplementedError

    def _report(self, done: int, uncertain: int) -> str:
        rest = f"perhaps up to {uncertain} others" if uncertain else "no others"
        return f"{self._effect} {done} rows, and {rest}"

    async def _still_selected(self, t: RowTransaction, found: Sequence[Found]) -> dict[bytes, bytes]:
        """The current JSON of those rows that belong to the selection in this transaction, by their keys."""
        reader = self._collection.reader_in(t)
        selected = {}
        for scanned in found:
            key = scanned.key
            if key in selected or (row := await t.value(key)) is None:
                continue
            is_selected = await self._filter.is_selected(reader, t, key, row, is_deletion=True)
            if is_selected and self._plan.query.functions and row != scanned.data:
                # A function may use the program's transaction, which is locked here. So a changed row stays in it.
                is_selected = self._commits and all(await self._filter.accepts([(await reader.row(key, row))[0]]))
            if is_selected:
                selected[key] = row
        return selected


class BulkRewrite(SelectionChange[Row]):
    """One call of a selection's `rewrite`."""

    _error = PartlyStored

    def __init__(self, lookup: Lookup[Row], function: Callable[[Row], Any] | None, converter: Converter | None) -> None:
        if not (lookup.plan.query.tests or lookup.plan.query.functions):
            raise ValueError("the selection has no condition: to change all rows, call the collection's rewrite()")
        super().__init__(lookup, "rewrite has stored")
        self._rewrite: Final = Rewrite(lookup.collection, function, None, (), converter)
        # The rewritten rows that are still selected. Another item of their list, or a new scan, may find them again.
        self._finished: Final[set[bytes]] = set()

    async def _commit(self, found: Sequence[Found], rows: Sequence[tuple[bytes, None]]) -> _Changed:
        async def write(t: RowTransaction, count: int) -> tuple[dict[bytes, bool], int]:
            keys = [*await self._still_selected(t, [row for row in found[:count] if row.key not in self._finished])]
            replaced = await self._rewrite.replace(t, [pair for key in keys if (pair := t.pairs[key]) is not None])
            if replaced < len(keys):  # The new rows have filled the step earlier than the stored ones.
                count = [row.key for row in found].index(keys[replaced])
            is_selected = partial(self._filter.is_selected, self._collection.reader_in(t), t)
            return {key: await is_selected(key, await t.value(key) or b"") for key in keys[:replaced]}, count

        rewritten, candidates = await self._step(write, rows)
        self._finished.update(key for key, is_selected in rewritten.items() if is_selected)
        return _Changed(len(rewritten), candidates)


class BulkDelete(SelectionChange[Row]):
    """One call of `delete_many`, or of a selection's `delete`."""

    _error = PartlyDeleted

    def __init__(self, lookup: Lookup[Row]) -> None:
        query = lookup.plan.query
        if not (query.conditions or query.functions):
            raise ValueError("nothing was deleted, since the selection has no condition: to remove all, call drop()")
        lookup.collection.refuse_bypass()
        super().__init__(lookup, "delete_many has deleted" if query.source else "delete has deleted")
        self._has_warned = False

    async def _commit(self, found: Sequence[Found], rows: Sequence[tuple[bytes, None]]) -> _Changed:
        selected: dict[bytes, bytes] = {}

        async def write(t: RowTransaction, count: int) -> _Changed:
            nonlocal selected
            schema = await self._indexes.checked_schema(t)
            if self._plan.index is not None:
                await self._remove_stale_entries(t, found[:count])
            selected = await self._still_selected(t, found[:count])
            for key in selected:
                await self._indexes.write_row(t, key.removeprefix(self._indexes.row_prefix), None, schema)
            return _Changed(len(selected), count)

        while True:
            try:
                return await self._step(write, rows)
            except TooLarge:
                if len(found) > 1 or not self._commits or not selected:
                    raise
            key, row = selected.popitem()
            encoded = key.removeprefix(self._indexes.row_prefix)
            if await delete_in_steps(self._collection.client, self._indexes, encoded, row):
                return _Changed(1, 1)

    async def _remove_stale_entries(self, t: RowTransaction, found: Sequence[Found]) -> None:
        """Remove the entries that a plain delete of their rows has left. Otherwise each call would read them again."""
        without_row = [(row.position, row.key) for row in found if await t.value(row.key) is None]
        await t.load([entry for entry, _ in without_row])
        for entry, key in without_row:
            # Usually the entry was deleted with its row after the scan. A unique one may belong to another row now.
            if await t.value(entry) == key.removeprefix(self._indexes.row_prefix):
                t.set(entry, None)
                if not self._has_warned:
                    self._has_warned = True
                    log.warning(
                        "a row of %s was deleted without its indexes: rebuild them with drop_index()",
                        self._indexes.name,
                    )
