"""The plan of a selection: the ranges of one index or of the key, the filters for the rest, and the order.

The planner has no statistics. It takes the index whose first fields have the most conditions.

Evidence: tests/client/collections/test_where.py. Reasons: docs/decisions/0097-selections-name-their-fields.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any, Final, NamedTuple
from zlib import crc32

from ostraka.client.collections.conditions import FieldTest, Span, field_test
from ostraka.client.collections.indexes import Indexes
from ostraka.client.collections.keys import NULL
from ostraka.client.collections.keywords import RangeKeywords, conditions_of, refuse_unnamed_fields
from ostraka.client.collections.ranges import Ranges
from ostraka.client.collections.row_types import Names, RowType
from ostraka.client.collections.schema import IndexSchema
from ostraka.client.collections.search_fields import SearchField

MAX_RANGES: Final = 1000  # A further `one_of` is filtered if it would multiply the ranges beyond this number.


class Query(NamedTuple):
    """The conditions and the order of a selection."""

    tests: tuple[FieldTest, ...] = ()  # Those for equality are first.
    functions: tuple[Callable[[Any], object], ...] = ()
    order: tuple[SearchField, ...] | None = None  # It ends with the fields of the key. None: any order.
    reverse: bool = False
    source: _Source | None = None  # The index or key that the keywords of a range name. None: the planner chooses.
    span: Span | None = None  # Their `start` and `end`, for the fields after those of the tests.

    @property
    def conditions(self) -> tuple[FieldTest | Span, ...]:
        """All that a selected row fulfills, except for the functions."""
        return (*self.tests, self.span) if self.span else self.tests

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

    query: Query
    index: IndexSchema | None  # None: the ranges have the rows themselves.
    ranges: Ranges
    repeats_rows: bool = False  # The ranges may have several entries of one row.
    filters: Sequence[FieldTest] = ()  # The tests that the ranges don't decide.
    sorted_by: Sequence[SearchField] = ()  # The order, if the client must sort all rows.
    merged_by: Sequence[SearchField] = ()  # The order, if each range has it, but not their sequence.
    rechecks_only: bool = False  # The filters only leave out rows that lack a field, and so don't fit the class.
    _identity: int | None = None

    @property
    def is_filtered(self) -> bool:
        """True if only its row tells whether a key in the ranges is selected."""
        return bool(self.filters or self.query.functions or self.repeats_rows)

    @property
    def is_counted_by_keys(self) -> bool:
        """True if a count or an offset needs no rows."""
        return not (self.query.functions or self.repeats_rows) and (self.rechecks_only or not self.filters)

    @property
    def identity(self) -> int:
        """A checksum of all that gives a position its meaning. Bounds may move, as with `before(now)`."""
        if self._identity is None:
            query = self.query
            tests = sorted((test.field.name, sorted(test.values or ())) for test in query.tests)
            order = [field.name for field in self.sorted_by or self.merged_by], bool(self.merged_by), query.reverse
            meaning = (self.ranges.base, tests, len(query.functions), order, query.source is None)
            self._identity = crc32(repr(meaning).encode())
        return self._identity

    def explain(self) -> str:
        if not self.ranges.intervals:
            return "reads no rows, since no value fulfills the conditions"
        names = [field.name for field in self.ranges.fields]
        source = f"the {'key' if self.index is None else 'index'} ({', '.join(names)})"
        compared = ", ".join(names[: self.ranges.compared_count])
        steps = [f"looks up {compared} in {source}" if compared else f"reads all rows in the order of {source}"]
        if filtered := [test.field.name for test in self.filters] + ["a function"] * len(self.query.functions):
            steps.append(f"filters by {', '.join(filtered)}")
        if self.sorted_by:
            steps.append(f"sorts by {', '.join(field.name for field in self.sorted_by)}")
        if self.merged_by:
            steps.append(f"merges by {', '.join(field.name for field in self.merged_by)}")
        return "; ".join(steps)


class _Source(NamedTuple):
    """An index, or the key (None)."""

    declared: IndexSchema | None
    base: bytes  # The common prefix of its keys.
    fields: list[SearchField]
    list_field: str | None  # The name of its field in a list.


@dataclass
class _Path:
    """The use of an index, or of the key, for a query."""

    source: _Source
    equal: list[FieldTest]  # The tests of its first fields.
    bounded: FieldTest | None  # That of the next field.
    has_order: bool = True
    needs_merge: bool = False  # Only each of its ranges has the order.


class Planner:
    """Makes the plans for one collection."""

    def __init__(self, row_type: RowType[Any], indexes: Indexes) -> None:
        self._type: Final = row_type
        self._indexes: Final = indexes
        self._sources: Final = [self._source(index) for index in (*indexes.declared, None)]
        self._key: Final = self._sources[-1].fields

    def _source(self, index: IndexSchema | None) -> _Source:
        fields = [self._type.searched[field.name] for field in (self._type.key if index is None else index.fields)]
        base = self._indexes.row_prefix if index is None else self._indexes.prefix_of(index)
        return _Source(index, base, fields, next((field.name for field in fields if field.is_multi), None))

    # ---- Conditions --------------------------------------------------------------------------------------------------

    def plan(self, query: Query, avoids_sort: bool = False, wanted: Sequence[str] = ()) -> Plan:
        """The best plan. `avoids_sort`: an index that has the order is better than any other.

        `wanted`: the fields that the caller needs, if an index can give them in place of the rows.
        """
        if frozenset() in [test.values for test in query.tests]:
            return Plan(query, None, Ranges(self._indexes.row_prefix, self._key, []))
        best = self._best_path(query, avoids_sort, wanted)
        source = best.source
        prefixes = [*product(*[sorted(test.values or ()) for test in best.equal])]
        ranges = Ranges(source.base, source.fields, prefixes, query.span or best.bounded, query.order is not None)
        filters = [test for test in query.tests if not (test in (*best.equal, best.bounded) and test.is_exact)]
        repeats_rows = bool(source.list_field) and any(field.is_multi for field in _varying(source.fields, best.equal))
        plan = Plan(query, source.declared, ranges, repeats_rows, filters)
        plan.rechecks_only = all(test in best.equal for test in filters)
        if not best.has_order:
            plan.sorted_by = self._deciding(query.order or (), query)
        elif best.needs_merge:
            plan.merged_by = self._deciding(query.order or (), query)
        return plan

    def _best_path(self, query: Query, avoids_sort: bool, wanted: Sequence[str]) -> _Path:
        if query.source is not None:
            return _Path(query.source, [*query.tests], None)
        tests = {test.field.name: test for test in reversed(query.tests)}
        # A row with an empty list has no entry. Only a condition on that list makes sure that it is not selected.
        usable = [source for source in self._sources if source.list_field is None or source.list_field in tests]
        narrowed = [] if avoids_sort else [source for source in usable if source.fields[0].name in tests]
        paths = [self._path(source, tests, query) for source in narrowed or usable]
        if len(paths) == 1:
            return paths[0]

        def merit(path: _Path) -> tuple[bool, tuple[int, ...]]:
            return avoids_sort and path.has_order, _merit(path, query, self._covers(path, query, wanted))

        return max(paths, key=merit)

    def _covers(self, path: _Path, query: Query, wanted: Sequence[str]) -> bool:
        """True if the entries of an index decide all conditions, and have the wanted fields."""
        index, fields = path.source.declared, path.source.fields
        if not wanted or index is None or query.functions or any(field.number_of for field in fields):
            return False
        decides = len(path.equal) + (path.bounded is not None) == len(query.tests)
        return decides and {field.name for field in (*fields, *self._key)}.issuperset(wanted)

    def _path(self, source: _Source, tests: Mapping[str, FieldTest], query: Query) -> _Path:
        fields = source.fields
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
        rest = fields[len(equal) :]
        if self._has_order(_varying(fields, equal), rest, query):
            return _Path(source, equal, bounded)
        # A merge compares stored keys, so it can't use ranks.
        can_merge = not any(field.number_of for field in rest) and self._has_order(rest, rest, query)
        return _Path(source, equal, bounded, has_order=can_merge, needs_merge=can_merge)

    def _has_order(self, varying: Sequence[SearchField], rest: Sequence[SearchField], query: Query) -> bool:
        """True if entries that differ in these fields have the query's order. `rest`: those without given values."""
        if query.order is None:
            return True
        given = [*varying, *self._key]
        names = [field.name for field in self._deciding(given, query)]
        # The client sorts keys by their ranks only in the index's own fields, and only after those with given values.
        ranked = [field.name for field in rest]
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
        source = self._source_for(keywords["index"]) if "index" in keywords else self._sources[-1]
        tests, span = conditions_of(keywords, source.fields, deletes)
        if deletes:
            refuse_unnamed_fields(keywords, source.fields, [index.fields[0].name for index in self._sources[:-1]])
        return self.plan(Query(tests, reverse=keywords.get("reverse", False), source=source, span=span))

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


def _merit(path: _Path, query: Query, covers: bool) -> tuple[int, ...]:
    """The greatest is the best. Among equals, the first declared index wins, and the key is last."""
    index = path.source.declared
    is_unique = index is None or (index.unique and all(NULL not in (t.values or ()) for t in path.equal))
    is_narrowed = bool(path.equal or path.bounded)
    return (
        is_unique and len(path.equal) == len(path.source.fields),  # Each range has one row at most.
        len(path.equal),
        path.bounded is not None,
        path.has_order,
        not path.needs_merge,
        covers,
        index is None and not is_narrowed,  # An index would only add requests.
        path.equal == list(query.tests[: len(path.equal)]),  # `find` prefers the order of its keywords.
    )
