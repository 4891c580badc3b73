"""The execution of a plan. It joins the steps: `scanning`, `filtering`, `sorting`, `paging` and `decoding`.

Evidence: tests/client/collections/test_where.py, tests/client/collections/test_lookup_requests.py.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Any, Final, Generic, TypeVar

from ostraka.client.collections.core import CollectionCore
from ostraka.client.collections.decoding import Projection, RowDecoder
from ostraka.client.collections.filtering import RowFilter, Wrap
from ostraka.client.collections.paging import Pager
from ostraka.client.collections.planner import Plan, Query
from ostraka.client.collections.row_types import Row
from ostraka.client.collections.scanning import Found, Scanner
from ostraka.client.collections.sorting import TooManyToSort, sorted_rows

READ_ROWS: Final = 100  # Rows that are read at a time.
READ_ENTRIES: Final = 1000  # Entries that are read at a time, if their rows are not needed.

Item = TypeVar("Item")


class SelectionCore(Generic[Row]):
    """A query with its collection. Users get an `AsyncSelection`, which hides it."""

    def __init__(self, collection: CollectionCore[Row], query: Query) -> None:
        self.collection: Final = collection
        self.transaction: Final = collection.transaction
        self.query: Final = query
        self._plan: Plan | None = None  # It is kept, since the work for a `one_of` would be repeated for each page.

    def lookup(self, wrap: Wrap | None = None, is_ordered: bool = True) -> Lookup[Row]:
        planner = self.collection.planner
        if not is_ordered:
            return Lookup(self.collection, planner.plan(Query(self.query.tests, self.query.functions)), wrap)
        self._plan = self._plan or planner.plan(self.query)
        return Lookup(self.collection, self._plan, wrap)

    def values(self, fields: Sequence[str], wrap: Wrap | None = None) -> AsyncIterator[list[tuple[Any, ...]]]:
        projection = Projection(self.collection.row_type, fields)
        wanted = projection.indexable if self.transaction is None else ()
        return Lookup(self.collection, self.collection.planner.plan(self.query, wanted=wanted), wrap).values(projection)


class Lookup(Generic[Row]):
    """One call that reads a selection."""

    def __init__(self, collection: CollectionCore[Row], plan: Plan, wrap: Wrap | None = None) -> None:
        self.collection: Final = collection
        self._wrap: Final = wrap
        self.plan: Final = plan
        self.scanner: Final = Scanner(collection, plan, READ_ROWS)
        self.filter: Final = RowFilter(self.scanner, wrap)
        self.decoder: Final[RowDecoder[Row]] = RowDecoder(self.scanner, self.filter)

    async def count(self) -> int:
        if not self.plan.is_counted_by_keys:
            return sum([len(found) async for found in self.filter.matches()])
        return await self.scanner.count()

    async def page(self, limit: int, cursor: str | None, offset: int = 0) -> tuple[list[Row], str | None]:
        """Some rows, and the cursor after them."""
        found, cursor = await Pager(self.scanner, self.filter).page(limit, cursor, offset)
        return [row async for rows in self.decoder.decoded(found) for row in rows], cursor

    def batches(self) -> AsyncIterator[list[Row]]:
        """All rows, each with the transaction's changes until it is yielded."""
        return self.converted(lambda lookup, found: lookup.decoder.decoded(found))

    def values(self, projection: Projection) -> AsyncIterator[list[tuple[Any, ...]]]:
        """As `batches`, for some fields of the rows."""
        plan = self.plan
        needs_rows = plan.is_filtered or plan.sorted_by or self.scanner.is_in_transaction
        if plan.index is None or needs_rows or not projection.is_in(plan.ranges):
            return self.converted(partial(Lookup._projected, projection=projection))
        return self._values_in_index(projection)

    async def converted(
        self, convert: Callable[[Lookup[Row], list[Found]], AsyncIterator[Item]]
    ) -> AsyncIterator[Item]:
        """Convert all selected rows. In a transaction, that is done one by one, since its loop may change them."""
        scanner = self.scanner
        if not self.plan.sorted_by:
            scan = await scanner.open(None, READ_ROWS)
            while pairs := await scan.take(READ_ROWS):
                scanner.t.check_open()
                for some in self._parts(await scanner.read(pairs)):
                    async for item in convert(self, await self.filter.matching(some)):
                        yield item
            return
        try:
            places = await sorted_rows(scanner, self.filter, None, None)
        except TooManyToSort:
            if (plan := self.collection.planner.plan(self.plan.query, avoids_sort=True)).sorted_by:
                raise
            async for item in Lookup(self.collection, plan, self._wrap).converted(convert):
                yield item
            return
        for first in range(0, len(places), READ_ROWS):
            for some in self._parts(await scanner.fetch(places[first : first + READ_ROWS])):
                is_written = some[0].key in scanner.t.writes
                async for item in convert(self, await self.filter.matching(some) if is_written else some):
                    yield item

    def _parts(self, found: list[Found]) -> list[list[Found]]:
        return [[row] for row in found] if self.scanner.is_in_transaction else [found]

    async def _projected(self, found: list[Found], projection: Projection) -> AsyncIterator[list[tuple[Any, ...]]]:
        is_written = self.scanner.is_in_transaction and any(row.key in self.scanner.t.writes for row in found)
        if not is_written and (tuples := projection.of_json([row.data or b"" for row in found])):
            yield tuples
            return
        async for rows in self.decoder.decoded(found):
            yield projection.of_rows(rows)

    async def _values_in_index(self, projection: Projection) -> AsyncIterator[list[tuple[Any, ...]]]:
        scanner = self.scanner
        scan = await scanner.open_checked(None, READ_ENTRIES)
        is_current = await scanner.has_declared_defaults()
        while entries := await scan.take(READ_ENTRIES):
            if is_current and (tuples := projection.of_entries(self.plan.ranges, entries)):
                yield tuples
                continue
            for first in range(0, len(entries), READ_ROWS):
                async for tuples in self._projected(await scanner.read(entries[first : first + READ_ROWS]), projection):
                    yield tuples
