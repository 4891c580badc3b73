"""The conditions that only a row can decide, and the last check of a row before its deletion."""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from ostraka.client.collections.conditions import FieldTest, RowValues, Span
from ostraka.client.collections.keys import field_values, lacks_field
from ostraka.client.collections.reading import RowReader
from ostraka.client.collections.scanning import Found, Scanner
from ostraka.client.collections.search_fields import SearchField
from ostraka.client.results import KeyValue
from ostraka.client.row_transaction import RowTransaction
from ostraka.values.typed_json.nodes import node_of

Wrap = Callable[[Callable[[Any], Any]], Any]
"""Makes a coroutine function that calls this function in the program's thread."""


class RowFilter:
    """Selects among the rows of a scanner."""

    def __init__(self, scanner: Scanner, wrap: Wrap | None) -> None:
        self._scanner: Final = scanner
        self._plan: Final = scanner.plan
        self._reader: Final = scanner.reader
        self._wrap: Final = wrap

    async def matches(self, after: bytes | None = None) -> AsyncGenerator[list[Found], None]:
        """The selected rows after a position, in batches."""
        scanner = self._scanner
        scan = await scanner.open(after, scanner.batch_rows)
        while pairs := await scan.take(scanner.batch_rows):
            yield await self.matching(await scanner.read(pairs))

    async def matching(self, found: list[Found]) -> list[Found]:
        """The given rows that pass the filters, with the transaction's changes."""
        plan, t = self._plan, self._scanner.t
        if not (plan.filters or plan.query.functions or plan.sorted_by):
            return found
        matching = []
        for row in found:
            data = await t.value(row.key) if row.key in t.writes else self._scanner.stored_json(row)
            if data is not None and await self._passes(self._reader, t, row.key, data, plan.filters):
                matching.append(Found(row.position, row.key, data))
        if not plan.query.functions or not matching:
            return matching
        rows = [(await self._reader.row(row.key, row.data or b"", t))[0] for row in matching]
        return [row for row, is_accepted in zip(matching, await self.accepts(rows), strict=True) if is_accepted]

    async def candidates(self, pairs: Sequence[KeyValue]) -> list[Found]:
        """The scanned pairs that a change must look at: those that match, and the entries that have no row."""
        if not (self._plan.filters or self._plan.query.functions):
            return self._scanner.places(pairs)
        found = await self._scanner.read(pairs)
        stale = [row for row in found if row.data is None and row.key not in self._scanner.t.writes]
        return stale + await self.matching([row for row in found if row not in stale])

    async def accepts(self, rows: list[Any]) -> list[bool]:
        """For each row, True if all functions accept it."""
        accepts = partial(_accepts, self._plan.query.functions)
        return accepts(rows) if self._wrap is None else await self._wrap(accepts)(rows)

    async def is_selected(
        self, reader: RowReader[Any], t: RowTransaction, key: bytes, data: bytes, is_deletion: bool = False
    ) -> bool:
        """True if a row fulfills all conditions but the functions. It need not fit the class. Raises ZoneMismatch."""
        query = self._plan.query
        # An index has no row whose list is empty. Keywords may name such an index without a condition for its list.
        lists = [field for field in query.source.fields if field.is_multi] if query.source else []
        if lists and not all((await self._values(reader, t, key, data, lists)).values()):
            return False
        return await self._passes(reader, t, key, data, query.conditions, is_deletion)

    async def _passes(
        self,
        reader: RowReader[Any],
        t: RowTransaction,
        key: bytes,
        data: bytes,
        conditions: Sequence[FieldTest | Span],
        is_deletion: bool = False,
    ) -> bool:
        if not conditions:
            return True
        fields = [field for condition in conditions for field in condition.fields]
        values = await self._values(reader, t, key, data, fields)
        return all(condition.holds(values, is_deletion) for condition in conditions)

    async def values(self, row: Found, fields: Sequence[SearchField]) -> RowValues:
        """The JSON values of these fields. For one that the row lacks, they are those that the class gives it."""
        return await self._values(self._reader, self._scanner.t, row.key, row.data or b"", fields)

    async def _values(
        self, reader: RowReader[Any], t: RowTransaction, key: bytes, data: bytes, fields: Sequence[SearchField]
    ) -> RowValues:
        try:
            document = msgspec.json.decode(data, type=dict)
        except msgspec.DecodeError:  # A plain put has replaced the row. Only a scanned key still tells some values.
            ranges = self._plan.ranges
            in_key = {} if self._plan.index else dict(zip(ranges.fields, ranges.values_in(key), strict=False))
            return {field: [in_key[field]] if field in in_key else [] for field in fields}
        values = {field: _values_in(field, document) for field in fields}
        lacking = [
            f for f in fields if (f.stored.path or f.stored.name not in document) and lacks_field(data, [f.stored])
        ]
        if lacking:
            try:
                completed = node_of((await reader.row(key, data, t))[0], deep=True).json
            except ValueError:  # It does not fit the class, so only declared defaults count.
                without_default = [field for field in lacking if field.may_lack_value]
                values |= {field: [value for value in values[field] if value is not None] for field in without_default}
            else:
                values |= {field: _values_in(field, completed) for field in lacking}
        return values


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
