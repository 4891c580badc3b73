"""The plan of a selection: the ranges of one index or of the key, the filters for the rest, and the order.

The planner has no statistics. It takes the index whose first fields have the most conditions.

Evidence: tests/client/collections/test_where.py. Reasons: docs/decisions/0097-selections-name-their-fields.md.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypedDict

from ostraka.client.collections.conditions import FieldTest, field_test
from ostraka.client.collections.indexes import Indexes
from ostraka.client.collections.keys import NULL
from ostraka.client.collections.ranges import KeywordRanges, Ranges, ValueRanges
from ostraka.client.collections.row_types import Names, RowType
from ostraka.client.collections.schema import IndexSchema
from ostraka.client.collections.search_fields import SearchField
from ostraka.client.collections.slips import (
    refuse_idle_bounds,
    refuse_unfit_bounds,
    refuse_unnamed_fields,
    refuse_wide_deletion,
)

MAX_RANGES: Final = 1000  # A further `one_of` is filtered if it would multiply the ranges beyond this number.


class Query(NamedTuple):
    """The conditions and the order of a selection."""

    tests: tuple[FieldTest, ...] = ()  # Those for equality are first.
    functions: tuple[Callable[[Any], object], ...] = ()
    order: tuple[SearchField, ...] | None = None  # It ends with the fields of the key. None: any order.
    reverse: bool = False

    def where(self, row_type: RowType[Any], conditions: Iterable[Any]) -> Query:
        """This query with further conditions: functions, or mappings from fields. Raises TypeError or ValueError."""
        tests, functions = list(self.tests), self.functions
        for condition in conditions:
            if isinstance(condition, Mapping):
                for name, value in condition.items():
                    _add(tests, field_test(_field(row_type, name), value))
            elif callable(condition):
                functions += (condition,)
            else:
                raise TypeError(
                    f"where takes keywords, dicts of fields, and functions of the row, not {type(condition).__name__}: "
                    'write where(state="paid")'
                )
        # A time zone matters only in the rows that have the right values, as with an index that begins with these.
        tests.sort(key=lambda test: test.values is None)
        return Query(tuple(tests), functions, self.order, self.reverse)

    def order_by(self, row_type: RowType[Any], names: Sequence[str], reverse: bool) -> Query:
        """This query with another order. Raises TypeError or ValueError."""
        order = tuple(_field(row_type, name) for name in (*names, *row_type.key_names))
        if lists := [field.name for field in order if field.is_multi]:
            raise ValueError(f"a row has several values of {lists[0]}, so it gives no order: name another field")
        return Query(self.tests, self.functions, order, reverse)


def _field(row_type: RowType[Any], name: Any) -> SearchField:
    if not isinstance(name, str):
        raise TypeError(f"the name of a field is a string, not {name!r:.80}: give each name as its own argument")
    return row_type.field(name)


def _add(tests: list[FieldTest], new: FieldTest) -> None:
    for position, test in enumerate(tests):
        if test.field.name == new.field.name and not new.field.is_multi:  # In a list, each may hold for another item.
            tests[position] = test.joined(new)
            return
    tests.append(new)


@dataclass
class Plan:
    """The way to read a selection."""

    index: IndexSchema | None  # None: the ranges have the rows themselves.
    ranges: Ranges
    reverse: bool
    repeats_rows: bool  # The ranges may have several entries of one row.
    query: Query | None = None  # None: the ranges were given as keywords.
    filters: Sequence[FieldTest] = ()  # The tests that the ranges don't decide.
    functions: Sequence[Callable[[Any], object]] = ()
    sorted_by: Sequence[SearchField] = ()  # Empty: the ranges have the order.

    @property
    def is_filtered(self) -> bool:
        """True if only its row tells whether a key in the ranges is selected."""
        return bool(self.filters or self.functions or self.repeats_rows)

    def cursor_at(self, position: bytes) -> str:
        return self._cursor_tag() + position.hex()

    def position_of(self, cursor: str) -> bytes:
        """The reverse of `cursor_at`. Raises ValueError."""
        tag = self._cursor_tag()
        with suppress(ValueError):
            if isinstance(cursor, str) and cursor.startswith(tag):
                return bytes.fromhex(cursor.removeprefix(tag))
        raise ValueError(
            f"{cursor!r:.80} is not the cursor of a page with these conditions, this order and these indexes: "
            "begin again without a cursor"
        )

    def _cursor_tag(self) -> str:
        """A checksum of all that gives a position its meaning. Bounds may move, as with `before(now)`."""
        if self.query is None:
            return ""
        tests = sorted((test.field.name, sorted(test.values or ())) for test in self.query.tests)
        order = [field.name for field in self.sorted_by]
        return f"{zlib.crc32(repr((self.ranges.base, tests, len(self.functions), order, self.reverse)).encode()):08x}-"

    def explain(self) -> str:
        assert isinstance(self.ranges, ValueRanges)
        if self.ranges.is_empty:
            return "reads no rows, since no value fulfills the conditions"
        names = [field.name for field in self.ranges.fields]
        source = f"the {'key' if self.index is None else 'index'} ({', '.join(names)})"
        compared = ", ".join(names[: self.ranges.compared_count])
        steps = [f"looks up {compared} in {source}" if compared else f"reads all rows in the order of {source}"]
        if filtered := [test.field.name for test in self.filters] + ["a function"] * len(self.functions):
            steps.append(f"filters by {', '.join(filtered)}")
        if self.sorted_by:
            steps.append(f"sorts by {', '.join(field.name for field in self.sorted_by)}")
        return "; ".join(steps)


class _Source(NamedTuple):
    """An index, or the key (None)."""

    declared: IndexSchema | None
    fields: list[SearchField]
    list_field: str | None  # The name of its field in a list.


@dataclass
class _Path:
    """The use of an index, or of the key, for a query."""

    index: IndexSchema | None
    fields: Sequence[SearchField]
    equal: list[FieldTest]  # The tests of its first fields.
    bounded: FieldTest | None  # That of the next field.
    has_order: bool


class RangeKeywords(TypedDict, total=False):
    """A range of rows. The values are those of the first fields of the key, or of `index`."""

    index: Names
    """Use the order of the index that begins with these fields."""
    prefix: Any
    """Only rows with exactly these values."""
    start: Any
    """Only rows from these values on. With a prefix, repeat its values: `prefix=7, start=(7, monday)`."""
    end: Any
    """Only rows before these values, which begin like those of `start`. None is not before any value."""
    reverse: bool
    """Begin with the last row."""


class Planner:
    """Makes the plans for one collection."""

    def __init__(self, row_type: RowType[Any], indexes: Indexes) -> None:
        self._type: Final = row_type
        self._indexes: Final = indexes
        self._sources: Final = [self._source(index) for index in (*indexes.declared, None)]
        self._key: Final = self._sources[-1].fields

    def _source(self, index: IndexSchema | None) -> _Source:
        fields = [self._type.searched[field.name] for field in (self._type.key if index is None else index.fields)]
        return _Source(index, fields, next((field.name for field in fields if field.is_multi), None))

    def _base_of(self, index: IndexSchema | None) -> bytes:
        return self._indexes.row_prefix if index is None else self._indexes.prefix_of(index)

    # ---- Conditions --------------------------------------------------------------------------------------------------

    def plan(self, query: Query, avoids_sort: bool = False) -> Plan:
        """The best plan. `avoids_sort`: an index that has the order is better than any other."""
        if any(test.values == frozenset() for test in query.tests):
            return Plan(None, ValueRanges(self._base_of(None), self._key, []), query.reverse, False, query)
        best = self._best_path(query, avoids_sort)
        prefixes: list[tuple[bytes, ...]] = [()]
        for test in best.equal:
            prefixes = [(*prefix, value) for prefix in prefixes for value in sorted(test.values or ())]
        ranges = ValueRanges(self._base_of(best.index), best.fields, prefixes, best.bounded, query.order is not None)
        decided = [test for test in (*best.equal, best.bounded) if test is not None and test.is_exact]
        filters = [test for test in query.tests if test not in decided]
        repeats_rows = any(field.is_multi for field in _varying(best.fields, best.equal))
        sorted_by = () if best.has_order else self._deciding(query.order or (), query)
        return Plan(best.index, ranges, query.reverse, repeats_rows, query, filters, query.functions, sorted_by)

    def _best_path(self, query: Query, avoids_sort: bool) -> _Path:
        tests = {test.field.name: test for test in reversed(query.tests)}
        # A row with an empty list has no entry. Only a condition on that list makes sure that it is not selected.
        usable = [source for source in self._sources if source.list_field is None or source.list_field in tests]
        narrowed = [] if avoids_sort else [source for source in usable if source.fields[0].name in tests]
        paths = [self._path(source.declared, source.fields, tests, query) for source in narrowed or usable]
        if len(paths) == 1:
            return paths[0]
        return max(paths, key=lambda path: (avoids_sort and path.has_order, _merit(path, query)))

    def _path(
        self, index: IndexSchema | None, fields: Sequence[SearchField], tests: Mapping[str, FieldTest], query: Query
    ) -> _Path:
        equal: list[FieldTest] = []
        bounded = None
        ranges = 1
        for field in fields:
            if (test := tests.get(field.name)) is None:
                break
            if test.values is None:
                bounded = test
                break
            if ranges * len(test.values) > max(MAX_RANGES, ranges, len(test.values)):
                break
            ranges *= len(test.values)
            equal.append(test)
        return _Path(index, fields, equal, bounded, self._has_order(fields, equal, query))

    def _has_order(self, fields: Sequence[SearchField], equal: Sequence[FieldTest], query: Query) -> bool:
        if query.order is None:
            return True
        given = [*_varying(fields, equal), *self._key]
        names = [field.name for field in self._deciding(given, query)]
        # The client sorts keys by their ranks only in the index's own fields, and only after those with given values.
        ranked = [field.name for field in fields[len(equal) :]]
        if any(field.number_of and field.name in names and field.name not in ranked for field in given):
            return False
        return names == [field.name for field in self._deciding(query.order, query)]

    def _deciding(self, order: Sequence[SearchField], query: Query) -> list[SearchField]:
        """The fields of an order that can differ between two selected rows that agree in the earlier ones."""
        known = {test.field.name for test in query.tests if _has_one_value(test) and not test.field.is_multi}
        deciding = []
        for field in order:
            if field.name not in known and not known.issuperset(self._type.key_names):
                deciding.append(field)
                known.add(field.name)
        return deciding

    # ---- Keywords ----------------------------------------------------------------------------------------------------

    def plan_range(self, keywords: RangeKeywords, deletes: bool = False) -> Plan:
        """The plan that these keywords name. Raises TypeError or ValueError."""
        if unknown := keywords.keys() - RangeKeywords.__optional_keys__:
            raise TypeError(
                f"rows are selected by index, prefix, start, end and reverse, not by {min(unknown)}: "
                f"to select by a field, begin with where({min(unknown)}=…)"
            )
        index, fields, list_field = self._source_for(keywords["index"]) if "index" in keywords else self._sources[-1]
        prefix, start, end = keywords.get("prefix", ()), keywords.get("start"), keywords.get("end")
        try:
            ranges = KeywordRanges(self._base_of(index), fields, prefix, start, end)
        except ValueError as error:
            refuse_unfit_bounds(keywords, fields, error)
            raise
        if deletes:
            refuse_wide_deletion(keywords, fields, ranges)
            refuse_unnamed_fields(keywords, fields, [source.fields[0].name for source in self._sources[:-1]])
        else:
            refuse_idle_bounds(keywords, fields, ranges)
        filters = []
        for field, value in zip(fields, prefix if isinstance(prefix, tuple) else (prefix,), strict=False):
            field.refuse_day(value)
            if value is None and field.may_lack_value:
                filters.append(field_test(field, None))
        repeats_rows = list_field is not None and any(field.is_multi for field in fields[ranges.fixed_count :])
        return Plan(index, ranges, keywords.get("reverse", False), repeats_rows, filters=filters)

    def _source_for(self, names: Names) -> _Source:
        """The index or the key that begins with these fields. They must include its list: see `_best_path`."""
        wanted = self._type.stored_names(names)
        for source in self._sources:
            first = source.fields[: len(wanted)]
            has_list = source.list_field is None or any(field.is_multi for field in first)
            if has_list and tuple([field.stored.name for field in first]) == wanted:
                return source
        raise ValueError(
            f"no index of {self._indexes.name} begins with {names!r}, in this order: add one to indexes=[…]"
        )


def _has_one_value(test: FieldTest) -> bool:
    return test.values is not None and len(test.values) == 1


def _varying(fields: Sequence[SearchField], equal: Sequence[FieldTest]) -> list[SearchField]:
    """The fields of an index in which the selected entries can differ."""
    return [test.field for test in equal if not _has_one_value(test)] + [*fields[len(equal) :]]


def _merit(path: _Path, query: Query) -> tuple[int, ...]:
    """The greatest is the best. Among equals, the first declared index wins, and the key is last."""
    is_unique = path.index is None or (path.index.unique and all(NULL not in (t.values or ()) for t in path.equal))
    is_narrowed = bool(path.equal or path.bounded)
    return (
        is_unique and len(path.equal) == len(path.fields),  # Each range has one row at most.
        len(path.equal),
        path.bounded is not None,
        path.has_order,
        path.index is None and not is_narrowed,  # An index would only add requests.
        path.equal == list(query.tests[: len(path.equal)]),  # `find` prefers the order of its keywords.
    )
