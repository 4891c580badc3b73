"""The reads of a plan: the keys in its ranges and their rows, all at one revision."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from ostraka.client.collections.core import CollectionCore
from ostraka.client.collections.merging import merged
from ostraka.client.collections.planner import Plan
from ostraka.client.collections.ranges import PairScan, Ranges
from ostraka.client.collections.schema import IndexSchema
from ostraka.client.connections.inline import to_loop
from ostraka.client.results import KeyValue
from ostraka.client.row_transaction import RowTransaction
from ostraka.errors import Refused

MAX_REMEMBERED_ROWS: Final = 50_000  # Rows whose first entry a scan of a list's index keeps. Then it forgets them all.


class Found(msgspec.Struct, order=True, gc=False):
    """A row that a scan has reached."""

    position: bytes  # The scanned key, or else the values by which the client sorts.
    key: bytes
    data: bytes | None = None  # Its JSON. None: it is not read, or the snapshot lacks it.


class Scanner:
    """Reads the ranges of one plan. `batch_rows`: the rows that one request fetches."""

    t: RowTransaction
    _view: RowTransaction  # The same, without the writes that follow the scan's beginning.

    def __init__(self, collection: CollectionCore[Any], plan: Plan, batch_rows: int) -> None:
        self._collection: Final = collection
        self._indexes: Final = collection.indexes
        self.reader: Final = collection.reader
        self._own: Final = collection.transaction
        self._first_entries: Final[dict[bytes, bytes]] = {}  # By the key of their row: see `_fetch_once`.
        self.name: Final = collection.name
        self.row_prefix: Final = self._indexes.row_prefix
        self.is_in_transaction: Final = self._own is not None
        self.plan: Final = plan
        self.batch_rows: Final = batch_rows
        self.defers_completion = False  # True if the caller will call `has_missed_rows`.

    async def count(self) -> int:
        """The number of keys in the ranges."""
        t = await self._checked_transaction()
        return 0 if t is None else await self.plan.ranges.count(t)

    async def has_declared_defaults(self) -> bool:
        """False if entries have another value than the class for a field that their row lacks."""
        index = self.plan.index
        return index is None or (await self._indexes.stored(self.t, index)).fields == index.fields

    # ---- From keys to rows -------------------------------------------------------------------------------------------

    def places(self, pairs: Sequence[KeyValue]) -> list[Found]:
        """The rows of scanned pairs, without reading them."""
        if self.plan.index is None:
            return [Found(pair.key, pair.key, pair.value) for pair in pairs]
        return [Found(pair.key, self.row_prefix + pair.value) for pair in pairs]

    async def read(self, pairs: Sequence[KeyValue]) -> list[Found]:
        """The rows of scanned pairs. A row with several entries in the ranges belongs to the first of them."""
        plan, places = self.plan, self.places(pairs)
        if plan.index is None:
            return places
        return await (self._fetch_once(plan.index, places) if plan.repeats_rows else self.fetch(places))

    async def _fetch_once(self, declared: IndexSchema, places: Sequence[Found]) -> list[Found]:
        """As `fetch`, for those entries that are the first of their rows.

        Only the row tells that. It is remembered, or a row with n values would be read n times, each with n entries.
        """
        known = self._first_entries
        if len(known) >= MAX_REMEMBERED_ROWS:
            known.clear()
        found = await self.fetch([row for row in places if known.get(row.key, row.position) == row.position])
        index = await self._indexes.stored(self.t, declared)
        for row in found:
            scanned = self._view.writes[row.key].value if row.key in self._view.writes else row.data
            if scanned and row.key not in known:
                with suppress(ValueError):  # A plain put has replaced the row.
                    entries = self._indexes.entries(index, row.key.removeprefix(self.row_prefix), scanned)
                    if (first := self.plan.ranges.first_of(entries, self.plan.query.reverse)) is not None:
                        known[row.key] = first
        return [row for row in found if known.get(row.key, row.position) == row.position]

    async def fetch(self, places: Sequence[Found]) -> list[Found]:
        """These rows with their JSON in the snapshot."""
        keys = list(dict.fromkeys([row.key for row in places]))
        stored: dict[bytes, bytes] = {}
        for first in range(0, len(keys), self.batch_rows):
            pairs = await self.t.get_all(keys[first : first + self.batch_rows])
            stored |= {pair.key: pair.value for pair in pairs if pair is not None}
        return [Found(row.position, row.key, stored.get(row.key)) for row in places]

    def stored_json(self, row: Found) -> bytes:
        """The JSON of a fetched row. Raises Refused if only its entry exists."""
        if row.data is None:
            raise Refused(f"a row of {self.name} was deleted without its index: rebuild it with drop_index()")
        return row.data

    # ---- The beginning of a scan -------------------------------------------------------------------------------------

    async def open(self, after: bytes | None, page: int) -> PairScan:
        """Begin to scan the ranges, `page` keys at a time."""
        plan = self.plan
        if plan.index is not None and self._own is None:
            # The index is usually ready, so this is checked afterwards, with the schema that comes with the rows.
            t = await self.reader.transaction()
            entries = self._scan(t, after, page)
            await self._indexes.load_for_lookup(t, entries, page)
            if await self._indexes.is_ready(t, plan.index) and not await self._completes(t):
                await self._check_values(t)
                self.t = self._view = t
                # Rows that come with their entries would pile up if they are used much later, or never.
                if not (plan.ranges.is_sorted_by_client or plan.repeats_rows or plan.merged_by):
                    t.load_with_later_pages()
                return entries
        return await self.open_checked(after, page)

    async def open_checked(self, after: bytes | None, page: int) -> PairScan:
        """As `open`, but the index is checked first, and no rows are read for its entries."""
        checked = await self._checked_transaction()
        self._first_entries.clear()  # A deletion begins again after a compaction, at another revision.
        self.t = self._view = checked or await self.reader.transaction()
        if checked is None:
            return PairScan([])
        if self._own is not None:  # Otherwise a later page would show the rows again that a loop has moved ahead.
            self._view = checked.without_later_writes()
        return self._scan(self._view, after, page)

    def _scan(self, t: RowTransaction, after: bytes | None, page: int) -> PairScan:
        if self.plan.merged_by:
            return PairScan.of(merged(self.plan, t, after, page))
        return self.plan.ranges.scan(t, after, self.plan.query.reverse, page)

    async def _completes(self, t: RowTransaction) -> bool:
        """See `RowReader.complete_index`."""
        index = self.plan.index
        if index is None or self.defers_completion:
            return False
        return await self.reader.complete_index(t, index, self.plan.ranges)

    async def has_missed_rows(self, ranges: Ranges) -> bool:
        """After a scan with `defers_completion`: True if it may have missed rows in these ranges."""
        index = self.plan.index
        if index is None or not await self._indexes.is_ready(self.t, index):  # Then the collection is empty.
            return False
        return await self.reader.complete_index(self.t, index, ranges)

    async def _checked_transaction(self) -> RowTransaction | None:
        """A transaction in which the ranges have all selected rows. None: the collection is empty."""
        t = await self._reading_transaction()
        if t is not None and await self._completes(t):
            t = await self._reading_transaction()
        if t is not None:
            await self._check_values(t)
        return t

    async def _check_values(self, t: RowTransaction) -> None:
        """Raise an error if the selection's values have another form than the rows', or differ in having a zone."""
        plan = self.plan
        if plan.index is not None:
            await self._indexes.check_lookup(t, plan.index.fields)
        elif plan.ranges.compared_count and not self._indexes.is_key_checked:
            await self._indexes.check_lookup(t)
        if plan.filters:
            await self._indexes.check_lookup(t, [test.field.stored for test in plan.filters])
        await self._collection.zones.check(plan.ranges)

    async def _reading_transaction(self) -> RowTransaction | None:
        """A transaction in which the index is complete. None: it is not, but the collection is empty."""
        index = self.plan.index
        if self._own is not None:
            await to_loop()
            async with self._own.exclusive:
                if index is not None:
                    if await self._indexes.is_needless(self._own, index):
                        return None
                    await self._collection.require_ready(self._own, index)
            await self._indexes.schema(self._own)  # It needs a snapshot from now on.
            return self._own
        while True:
            t = await self.reader.transaction()
            if index is None or await self._indexes.is_ready(t, index):
                return t
            if await self._indexes.is_needless(t, index):
                return None
            await self._collection.build_indexes()
