"""The execution of a plan: it reads the ranges at one revision, fetches their rows, filters them, and sorts them.

Evidence: tests/client/collections/test_where.py, tests/client/collections/test_lookup_requests.py.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Generic

import msgspec

from ostraka.client.collections.conditions import FieldTest, sort_key
from ostraka.client.collections.keys import field_values, lacks_field
from ostraka.client.collections.planner import Plan
from ostraka.client.collections.ranges import PairScan
from ostraka.client.collections.reading import RowReader
from ostraka.client.collections.row_types import Row
from ostraka.client.collections.schema import IndexSchema
from ostraka.client.collections.search_fields import SearchField
from ostraka.client.connections.inline import to_loop
from ostraka.client.results import KeyValue
from ostraka.client.row_transaction import RowTransaction
from ostraka.errors import Refused
from ostraka.system.signals import is_from_signal
from ostraka.values.typed_json.nodes import node_of

if TYPE_CHECKING:
    from ostraka.client.collections.asynchronous import AsyncCollection

READ_ROWS: Final = 100  # Rows that are read at a time.
SKIPPED_KEYS: Final = 1000  # Keys that are read at a time for the offset of a page.
MAX_SORTED_ROWS: Final = 500_000  # Rows that the client sorts. It keeps their keys and the values of the order.
MAX_REMEMBERED_ROWS: Final = 50_000  # Rows whose first entry a scan of a list's index keeps. Then it forgets them all.

Found = tuple[bytes, bytes, bytes | None]
"""A row's position in the order, its stored key, and its JSON. None: it is not read, or the snapshot lacks it."""

Wrap = Callable[[Callable[[Any], Any]], Any]
"""Makes a coroutine function that calls this function in the program's thread."""


class _TooManyToSort(Refused):
    pass


class Lookup(Generic[Row]):
    """One call that reads a selection."""

    _t: RowTransaction
    _view: RowTransaction  # The same, without the writes that follow the scan's beginning.

    def __init__(self, collection: AsyncCollection[Row], plan: Plan, wrap: Wrap | None = None) -> None:
        self._collection: Final = collection
        self._indexes: Final = collection._indexes
        self._reader: Final = collection._reader
        self._own: Final = collection._transaction
        self._wrap: Final = wrap
        self._taken = 0  # The rows from `_complete_rows` so far.
        self._first_entries: Final[dict[bytes, bytes]] = {}  # By the key of their row: see `_fetch_once`.
        self.plan: Final = plan

    # ---- Results -----------------------------------------------------------------------------------------------------

    async def count(self) -> int:
        if self.plan.is_filtered:
            return sum([len(found) async for found in self._matches()])
        t = await self._checked_transaction()
        return 0 if t is None else await self.plan.ranges.count(t)

    async def batches(self) -> AsyncIterator[list[Row]]:
        """All rows, each with the transaction's changes until it is yielded."""
        if self.plan.sorted_by:
            async for rows in self._sorted_batches():
                yield rows
            return
        scan = await self._open(None, READ_ROWS)
        while pairs := await scan.take(READ_ROWS):
            self._t.check_open()
            found = await self.read(pairs)
            for some in [found] if self._own is None else ([one] for one in found):
                async for rows in self._decoded(await self.matching(some)):
                    yield rows

    async def page(self, limit: int, cursor: str | None, offset: int = 0) -> tuple[list[Row], str | None]:
        """Some rows, and the cursor after them."""
        if not isinstance(limit, int) or limit < 1:
            raise ValueError(f"the limit of a page is at least 1, not {limit!r}")
        if not isinstance(offset, int) or offset < 0:
            raise ValueError(f"the offset of a page is at least 0, not {offset!r}")
        after = None if cursor in (None, "") else self.plan.position_of(cursor)
        # One more row shows whether there is a next page.
        if self.plan.sorted_by:
            found = (await self._sorted(after, offset + limit + 1))[offset:]
            if found and found[0][2] is None:
                found[:limit] = await self._fetch(found[:limit])
        elif self.plan.is_filtered:
            found = await self._first_matches(after, offset, limit + 1)
        else:
            found = await self._unfiltered_page(after, offset, limit)
        rows = [row async for batch in self._decoded(found[:limit]) for row in batch]
        return rows, self.plan.cursor_at(found[limit - 1][0]) if len(found) > limit else None

    async def _unfiltered_page(self, after: bytes | None, offset: int, limit: int) -> list[Found]:
        """`limit` rows, and the position of the next. The rows of an index's other entries are not fetched."""
        if offset:
            scan = await self.open_checked(
                after, min(offset + limit, SKIPPED_KEYS if self.plan.index else READ_ROWS) + 1
            )
        else:
            scan = await self._open(after, min(limit, READ_ROWS) + 1)
        while offset and (skipped := await scan.take(min(offset, SKIPPED_KEYS))):
            offset -= len(skipped)
        pairs = await scan.take(limit + 1)
        return await self.read(pairs[:limit]) + [(pair.key, b"", None) for pair in pairs[limit:]]

    async def _first_matches(self, after: bytes | None, offset: int, count: int) -> list[Found]:
        found: list[Found] = []
        async with aclosing(self._matches(after)) as batches:
            async for matching in batches:
                found += matching[offset:]
                offset = max(0, offset - len(matching))
                if len(found) >= count:
                    break
        return found

    async def _matches(self, after: bytes | None = None) -> AsyncGenerator[list[Found], None]:
        scan = await self._open(after, READ_ROWS)
        while pairs := await scan.take(READ_ROWS):
            yield await self.matching(await self.read(pairs))

    # ---- Sorting -----------------------------------------------------------------------------------------------------

    async def _sorted_batches(self) -> AsyncIterator[list[Row]]:
        try:
            places = await self._sorted(None, None)
        except _TooManyToSort:
            assert self.plan.query is not None
            if (plan := self._collection._planner.plan(self.plan.query, avoids_sort=True)).sorted_by:
                raise
            async for rows in Lookup(self._collection, plan, self._wrap).batches():
                yield rows
            return
        for first in range(0, len(places), READ_ROWS):
            found = await self._fetch(places[first : first + READ_ROWS])
            for some in [found] if self._own is None else ([one] for one in found):
                is_written = some[0][1] in self._t.writes
                async for rows in self._decoded(await self.matching(some) if is_written else some):
                    yield rows

    async def _sorted(self, after: bytes | None, count: int | None) -> list[Found]:
        """The first rows after a position. `count` None: all. Only a short page keeps their JSON, to bound memory."""
        plan = self.plan
        count = min(count or MAX_SORTED_ROWS + 1, MAX_SORTED_ROWS + 1)
        may_be_too_many = count > MAX_SORTED_ROWS
        if may_be_too_many and after is None and not plan.is_filtered:
            self._require_sortable(await self.count())
        keeps_json = count <= READ_ROWS + 1 and self._own is None  # A transaction's own writes may still change.
        places: list[Found] = []
        async for found in self._matches():
            for _, key, data in found:
                values = await self._values(self._reader, self._t, key, data, plan.sorted_by)
                position = b"".join(sort_key(field, value) for field in plan.sorted_by for value in values[field])
                if after is None or (position < after if plan.reverse else position > after):
                    places.append((position, key, data if keeps_json else None))
            if may_be_too_many:
                self._require_sortable(len(places))
            elif len(places) >= 2 * count:
                places = sorted(places, reverse=plan.reverse)[:count]
        return sorted(places, reverse=plan.reverse)[:count]

    def _require_sortable(self, count: int) -> None:
        if count > MAX_SORTED_ROWS:
            raise _TooManyToSort(
                f"no index of {self._indexes.name} has the order ({', '.join(f.name for f in self.plan.sorted_by)}), "
                f"and the client sorts at most {MAX_SORTED_ROWS:,} rows: add such an index, or read pages with a cursor"
            )

    # ---- From keys to rows -------------------------------------------------------------------------------------------

    async def doomed(self, pairs: Sequence[KeyValue]) -> list[Found]:
        """The scanned pairs that a deletion must look at: those that match, and the entries that have no row."""
        if not (self.plan.filters or self.plan.functions):
            prefix = self._indexes.row_prefix
            return [(pair.key, pair.key if self.plan.index is None else prefix + pair.value, None) for pair in pairs]
        found = await self.read(pairs)
        stale = [one for one in found if one[2] is None and one[1] not in self._t.writes]
        return stale + await self.matching([one for one in found if one not in stale])

    async def read(self, pairs: Sequence[KeyValue]) -> list[Found]:
        """The rows of scanned pairs. A row with several entries in the ranges belongs to the first of them."""
        plan = self.plan
        if plan.index is None:
            return [(pair.key, pair.key, pair.value) for pair in pairs]
        prefix = self._indexes.row_prefix
        places: list[Found] = [(pair.key, prefix + pair.value, None) for pair in pairs]
        return await (self._fetch_once(plan.index, places) if plan.repeats_rows else self._fetch(places))

    async def _fetch_once(self, declared: IndexSchema, places: Sequence[Found]) -> list[Found]:
        """As `_fetch`, for those entries that are the first of their rows.

        Only the row tells that. It is remembered, or a row with n values would be read n times, each with n entries.
        """
        known = self._first_entries
        if len(known) >= MAX_REMEMBERED_ROWS:
            known.clear()
        found = await self._fetch([place for place in places if known.get(place[1], place[0]) == place[0]])
        index = await self._indexes.stored(self._t, declared)
        for _, key, data in found:
            scanned = self._view.writes[key].value if key in self._view.writes else data
            if scanned and key not in known:
                with suppress(ValueError):  # A plain put has replaced the row.
                    entries = self._indexes.entries(index, key.removeprefix(self._indexes.row_prefix), scanned)
                    if (first := self.plan.ranges.first_of(entries, self.plan.reverse)) is not None:
                        known[key] = first
        return [(entry, key, data) for entry, key, data in found if known.get(key, entry) == entry]

    async def _fetch(self, places: Sequence[Found]) -> list[Found]:
        """These rows with their JSON in the snapshot."""
        keys = list(dict.fromkeys([key for _, key, _ in places]))
        stored: dict[bytes, bytes] = {}
        for first in range(0, len(keys), READ_ROWS):
            pairs = await self._t.get_all(keys[first : first + READ_ROWS])
            stored |= {pair.key: pair.value for pair in pairs if pair is not None}
        return [(position, key, stored.get(key)) for position, key, _ in places]

    async def matching(self, found: list[Found]) -> list[Found]:
        """Those of these rows that pass the filters, with the transaction's changes."""
        plan, t = self.plan, self._t
        if not (plan.filters or plan.functions or plan.sorted_by):
            return found
        matching: list[Found] = []
        for position, key, stored in found:
            data = await t.value(key) if key in t.writes else self._existing(stored)
            if data is not None and await self.passes(self._reader, t, key, data, plan.filters):
                matching.append((position, key, data))
        if not plan.functions or not matching:
            return matching
        rows = [(await self._reader.row(key, data or b"", t))[0] for _, key, data in matching]
        return [one for one, is_accepted in zip(matching, await self.accepts(rows), strict=True) if is_accepted]

    def _existing(self, data: bytes | None) -> bytes:
        if data is None:
            raise Refused(f"a row of {self._indexes.name} was deleted without its index: rebuild it with drop_index()")
        return data

    async def accepts(self, rows: list[Row]) -> list[bool]:
        """For each row, True if all functions accept it."""
        accepts = partial(_accepts, self.plan.functions)
        return accepts(rows) if self._wrap is None else await self._wrap(accepts)(rows)

    async def passes(
        self,
        reader: RowReader[Row],
        t: RowTransaction,
        key: bytes,
        data: bytes,
        tests: Sequence[FieldTest],
        is_deletion: bool = False,
    ) -> bool:
        """True if a row passes these tests. It need not fit the class."""
        values = await self._values(reader, t, key, data, [test.field for test in tests]) if tests else {}
        return all(test.holds(values[test.field], is_deletion) for test in tests)

    async def _values(
        self, reader: RowReader[Row], t: RowTransaction, key: bytes, data: bytes | None, fields: Sequence[SearchField]
    ) -> dict[SearchField, list[Any]]:
        """The JSON values of these fields. For one that the row lacks, they are those that the class gives it."""
        try:
            document = msgspec.json.decode(data or b"", type=dict)
        except msgspec.DecodeError:  # A plain put has replaced the row.
            return {field: [] for field in fields}
        values = {field: _values_in(field, document) for field in fields}
        lacking = [
            f for f in fields if (f.stored.path or f.stored.name not in document) and lacks_field(data, [f.stored])
        ]
        if lacking:
            try:
                completed = node_of((await reader.row(key, data or b"", t))[0], deep=True).json
            except ValueError:  # It does not fit the class, so only declared defaults count.
                without_default = [field for field in lacking if field.may_lack_value]
                values |= {field: [value for value in values[field] if value is not None] for field in without_default}
            else:
                values |= {field: _values_in(field, completed) for field in lacking}
        return values

    async def _decoded(self, found: list[Found]) -> AsyncIterator[list[Row]]:
        """The rows with the transaction's changes, unless they have left the selection."""
        t = self._t
        if self._own is None and (rows := self._collection._type.read_plain([data or b"" for _, _, data in found])):
            yield rows
            return
        done = 0
        while self._own is None and done < len(found):
            # The class's code may be slow. So it runs ahead for at most as many rows as the program has taken.
            wanted = found[done : done + max(self._taken, 1)]
            if complete := self._complete_rows(wanted):
                done += len(complete)
                self._taken += len(complete)
                yield complete
            if len(complete) < len(wanted):
                break
        for _, key, stored in found[done:]:
            is_written = key in t.writes
            if (data := await t.value(key) if is_written else self._existing(stored)) is not None:
                row, completed = await self._reader.row(key, data, t)
                if (completed == data and not is_written) or await self._is_still_selected(key, completed):
                    yield [row]

    def _complete_rows(self, found: list[Found]) -> list[Row]:
        """The first of these rows, up to one that needs a request or has an error."""
        rows = []
        try:
            for _, key, stored in found:
                row, is_final = self._collection._type.read(key, self._existing(stored))
                if not is_final:
                    break
                rows.append(row)
        except Exception as error:  # The program gets the earlier rows first. Then this one is read again.
            if is_from_signal(error):
                raise
        return rows

    async def _is_still_selected(self, key: bytes, data: bytes) -> bool:
        plan = self.plan
        if plan.query is not None:
            return await self.passes(self._reader, self._t, key, data, plan.query.tests)
        if plan.index is None:
            return True
        index = await self._indexes.stored(self._t, plan.index)
        entries = self._indexes.entries(index, key.removeprefix(self._indexes.row_prefix), data)
        return any(entry in plan.ranges for entry in entries)

    # ---- The beginning of a scan -------------------------------------------------------------------------------------

    async def _open(self, after: bytes | None, page: int) -> PairScan:
        """Begin to scan the ranges."""
        index, ranges = self.plan.index, self.plan.ranges
        if index is not None and self._own is None:
            # The index is usually ready, so this is checked afterwards, with the schema that comes with the rows.
            t = await self._reader.transaction()
            entries = ranges.scan(t, after, self.plan.reverse, page)
            await self._indexes.load_for_lookup(t, entries, page)
            if await self._indexes.is_ready(t, index) and not await self._reader.complete_index(t, index, ranges):
                await self._check_values(t)
                self._t = self._view = t
                # Rows that come with their entries would pile up if they are used much later, or never.
                if not (ranges.is_sorted_by_client or self.plan.repeats_rows):
                    t.load_with_later_pages()
                return entries
        return await self.open_checked(after, page)

    async def open_checked(self, after: bytes | None, page: int) -> PairScan:
        """As `_open`, but the index is checked first, and no rows are read for its entries."""
        checked = await self._checked_transaction()
        self._first_entries.clear()  # A deletion begins again after a compaction, at another revision.
        self._t = self._view = checked or await self._reader.transaction()
        if checked is None:
            return PairScan([])
        if self._own is not None:  # Otherwise a later page would show the rows again that a loop has moved ahead.
            self._view = checked.without_later_writes()
        return self.plan.ranges.scan(self._view, after, self.plan.reverse, page)

    async def _checked_transaction(self) -> RowTransaction | None:
        """A transaction in which the ranges have all selected rows. None: the collection is empty."""
        index = self.plan.index
        t = await self._reading_transaction()
        if t is not None and index is not None and await self._reader.complete_index(t, index, self.plan.ranges):
            t = await self._reading_transaction()
        if t is not None:
            await self._check_values(t)
        return t

    async def _check_values(self, t: RowTransaction) -> None:
        """Raise an error if the selection's values have another form than the rows', or differ in having a zone."""
        plan = self.plan
        if plan.index is not None:
            await self._indexes.check_lookup(t, plan.index.fields)
        elif plan.ranges.has_values and not self._indexes.is_key_checked:
            await self._indexes.check_lookup(t)
        if plan.filters:
            await self._indexes.check_lookup(t, [test.field.stored for test in plan.filters])
        await self._collection._zones.check(plan.ranges)

    async def _reading_transaction(self) -> RowTransaction | None:
        """A transaction in which the index is complete. None: it is not, but the collection is empty."""
        index = self.plan.index
        if self._own is not None:
            await to_loop()
            async with self._own.exclusive:
                if index is not None:
                    if await self._indexes.is_needless(self._own, index):
                        return None
                    await self._collection._require_ready(self._own, index)
            await self._indexes.schema(self._own)  # It needs a snapshot from now on.
            return self._own
        while True:
            t = await self._reader.transaction()
            if index is None or await self._indexes.is_ready(t, index):
                return t
            if await self._indexes.is_needless(t, index):
                return None
            await self._collection.build_indexes()


def _values_in(field: SearchField, document: dict[str, Any]) -> list[Any]:
    try:
        return field_values(field.stored, document)
    except ValueError:  # The row has another shape than the path, so no index has it either.
        return []


def _accepts(functions: Sequence[Callable[[Any], object]], rows: Sequence[Any]) -> list[bool]:
    return [all(_truth_of(function(row)) for function in functions) for row in rows]


def _truth_of(result: object) -> bool:
    if isinstance(result, bool):
        return result
    if inspect.iscoroutine(result):
        result.close()  # Otherwise Python would also warn that it was never awaited.
    # These stand for a result that is not computed yet. They are always true, so a deletion would remove all rows.
    if isinstance(result, Awaitable | Iterator | AsyncIterable) or callable(result):
        advice = "call it, as in row.is_paid()" if callable(result) else "return True or False, without async"
        raise TypeError(f"a function of where has returned a {type(result).__name__}: {advice}")
    return bool(result)
