"""The conditions of a selection, and their meaning for the values of a row.

A condition compares values as keys have them. So a range of an index and a filter of rows agree by construction.

Evidence: tests/client/collections/test_where.py.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import product
from typing import Any, Final, NamedTuple, NoReturn

from ostraka.client.collections.keys import NULL, TIME, _encode, encode_key, has_zone, in_order, json_type, shortened
from ostraka.client.collections.ranges import UNLIMITED, Interval, is_within, spellings
from ostraka.client.collections.search_fields import SearchField, shown
from ostraka.client.collections.zones import TimeBound, require_zone
from ostraka.client.operations import prefix_end

_NO_KEY_VALUE: Final = b"z#"  # Stands for a value that no key can have, such as a dict. It sorts last.
_NUMBERS: Final = (b"m", b"q")  # The range of all encoded numbers.

RowValues = Mapping[SearchField, Sequence[Any]]
"""The JSON values that a row has in some fields. Bytes stand for a value that is encoded already."""


class _Bound(NamedTuple):
    value: Any
    is_upper: bool
    is_included: bool


class Condition:
    """A condition for the value of a field, as in `where(total=at_least(100))`."""

    def __init__(self, text: str, bounds: Sequence[_Bound] = (), values: Sequence[Any] = ()) -> None:
        if any(bound.value is None for bound in bounds):
            raise ValueError(f"{text} has None as a bound: omit this condition, or select None with field=None")
        self._text: Final = text
        self._bounds: Final = bounds
        self._values: Final = values

    def __repr__(self) -> str:
        return self._text

    def __bool__(self) -> NoReturn:
        raise TypeError(f"{self} can't be used with and, or, not or if: write where(x=one).where(x=other)")

    def __eq__(self, other: object) -> bool:
        # Otherwise `row.state != one_of(…)` in a function would select all rows, also for a deletion.
        if not isinstance(other, Condition):
            raise TypeError(f"{self} can't be used with == or !=: in a function, use Python's in, not in, < and >")
        return self is other

    __hash__ = object.__hash__


def between(first: Any, last: Any) -> Condition:
    """The condition `first <= value <= last`, for `where`."""
    return Condition(f"between({shown(first)}, {shown(last)})", [_Bound(first, False, True), _Bound(last, True, True)])


def at_least(bound: Any) -> Condition:
    """The condition `value >= bound`, for `where`."""
    return Condition(f"at_least({shown(bound)})", [_Bound(bound, is_upper=False, is_included=True)])


def at_most(bound: Any) -> Condition:
    """The condition `value <= bound`, for `where`."""
    return Condition(f"at_most({shown(bound)})", [_Bound(bound, is_upper=True, is_included=True)])


def before(bound: Any) -> Condition:
    """The condition `value < bound`, for `where`."""
    return Condition(f"before({shown(bound)})", [_Bound(bound, is_upper=True, is_included=False)])


def after(bound: Any) -> Condition:
    """The condition `value > bound`, for `where`."""
    return Condition(f"after({shown(bound)})", [_Bound(bound, is_upper=False, is_included=False)])


def one_of(values: Iterable[Any]) -> Condition:
    """The condition `value in values`, for `where`. Without values, it selects nothing."""
    if isinstance(values, str | bytes) or not isinstance(values, Iterable):
        raise TypeError(f"one_of takes a list of values: write one_of([{values!r:.80}])")
    return Condition("one_of(…)", values=tuple(values))


class FieldTest(NamedTuple):
    """A condition for one field: a set of encoded values, or else the ranks from `low` on and before `high`."""

    field: SearchField
    values: frozenset[bytes] | None
    low: bytes = b""
    high: bytes = b""
    kinds: frozenset[tuple[bytes, bool]] = frozenset()  # Those of the bounds: see `SearchField.kind_of_value`.
    zones: frozenset[bool] = frozenset()  # For each bound that is a time: True if it has a zone.

    @property
    def is_exact(self) -> bool:
        """False if its keys may belong to other rows: with text among the dates of a union, or without the field."""
        if self.values is not None:
            return not (NULL in self.values and self.field.may_lack_value)
        is_text = self.field.number_of or self.low.startswith(b"s")
        return not is_text or len(self.field.classes) == 1

    @property
    def fields(self) -> tuple[SearchField, ...]:
        return (self.field,)

    @property
    def edges(self) -> tuple[Sequence[bytes], ...]:
        return (self.low,), (self.high,)

    @property
    def times(self) -> list[TimeBound]:
        return [TimeBound(self.field, zoned, TIME) for zoned in self.zones]

    def intervals(self, unstored_defaults: Collection[SearchField] = ()) -> list[Interval]:
        return [(self.low, self.high)]

    def holds(self, row: RowValues, is_deletion: bool = False) -> bool:
        """True if one of the row's values fulfills it. Raises ZoneMismatch."""
        values = row[self.field]
        for zoned in self.zones:
            require_zone(self.field, zoned, values)
        # A deletion is final, so it also spares a value of another kind in a row that does not fit the class.
        return any(self._accepts(_encoded(self.field, value), is_deletion) for value in values)

    def _accepts(self, encoded: bytes, checks_kind: bool) -> bool:
        if self.values is not None:
            return encoded in self.values
        if not self.low <= _rank(self.field, encoded) < self.high:
            return False
        return (self.is_exact and not checks_kind) or self.kinds == {self.field.kind_of_value(encoded)}

    def joined(self, other: FieldTest) -> FieldTest:
        """The test for values that fulfill both."""
        if self.values is not None:
            return FieldTest(self.field, frozenset(value for value in self.values if other._accepts(value, False)))
        if other.values is not None:
            return other.joined(self)
        if len(self.zones | other.zones) > 1:
            raise ValueError(f"only one bound of {self.field.name} has a time zone: give both one, or none")
        low, high = max(self.low, other.low), min(self.high, other.high)
        if low >= high:
            return FieldTest(self.field, frozenset())
        return FieldTest(self.field, None, low, high, self.kinds | other.kinds, self.zones | other.zones)


class Span:
    """A condition for several fields: as a tuple, their values are from `start` on, and before `end`.

    Both have the JSON values of the first fields. `end` may be None. Raises ValueError.
    """

    def __init__(self, fields: Sequence[SearchField], start: Sequence[Any], end: Sequence[Any] | None) -> None:
        self.fields: Final = fields[: max(len(start), len(end or ()))]
        self._has_end: Final = end is not None
        self.edges: Final[list[Sequence[bytes]]] = []  # The encoded values of `start`, and those of `end`.
        self.times: Final[list[TimeBound]] = []
        for forms in (start, end or ()):
            edge: list[bytes] = []
            for field, form in zip(fields, forms, strict=False):
                if field.stored.kind == "time" and (zoned := has_zone(form)) is not None:
                    self.times.append(TimeBound(field, zoned, shortened(b"".join(edge)) + TIME))
                edge.append(encode_key([field.stored], [form], is_searched=True))
            self.edges.append(edge)
        self._edge_ranks: Final = [[*map(_rank, fields, edge)] for edge in self.edges]
        self._intervals: Final = self.intervals()

    def intervals(self, unstored_defaults: Collection[SearchField] = ()) -> list[Interval]:
        """The selected ranks, in order. In these fields, null stands for the default."""
        starts, ends = self._edge_ranks
        low = first = b"".join(starts)
        high = b"".join(ends) if self._has_end else UNLIMITED
        intervals = []
        # None sorts first, but is not "before" a value. As in SQL, rows are left out where it would decide that.
        for count, (field, end) in enumerate(zip(self.fields, ends, strict=False)):
            nulls = b"".join(ends[:count]) + NULL
            is_default_before = field in unstored_defaults and sort_key(field, field.stored.default) < end
            if field.null_means_none and not is_default_before and end != NULL and not first.startswith(nulls):
                if low != nulls.removesuffix(NULL):  # Otherwise no key is between them.
                    intervals.append((low, min(nulls, high)))
                low = max(low, prefix_end(nulls))
        intervals.append((low, high))
        return [(one, other) for one, other in intervals if one < other]

    def holds(self, row: RowValues, is_deletion: bool = False) -> bool:
        """As for a `FieldTest`."""
        for time in self.times if is_deletion else ():
            require_zone(time.field, time.has_zone, row[time.field])
        for values in product(*[row[field] for field in self.fields]):
            encoded = [*map(_encoded, self.fields, values)]
            ranks = [*map(_rank, self.fields, encoded)]
            if is_within(b"".join(ranks), self._intervals) and (not is_deletion or self._has_kinds(encoded, ranks)):
                return True
        return False

    def _has_kinds(self, encoded: Sequence[bytes], ranks: Sequence[bytes]) -> bool:
        """False if a bound is compared with a value of another kind, such as a date with a number.

        The encoding gives them an order, but it has no meaning.
        """
        for edge, edge_ranks in zip(self.edges, self._edge_ranks, strict=True):
            for position, bound in enumerate(edge):
                kind_of = self.fields[position].kind_of_value
                if kind_of(encoded[position]) != kind_of(bound):
                    return False
                if ranks[position] != edge_ranks[position]:
                    break  # This field decides, so the later ones are not compared.
        return True


def field_test(field: SearchField, condition: Any) -> FieldTest:
    """The test for a `Condition`, or for equality with any other value. Raises TypeError or ValueError."""
    if not isinstance(condition, Condition):
        return FieldTest(field, frozenset(_spellings(field, condition)))
    bounds, values = condition._bounds, condition._values  # noqa: SLF001 - users get this class, but not these.
    if not bounds:
        return FieldTest(field, frozenset(key for value in values for key in _spellings(field, value)))
    first, *others = [_bound_test(field, bound, condition) for bound in bounds]
    if others and others[0].kinds != first.kinds:
        raise ValueError(f"the bounds of {field.name}={condition} can't be compared: give two values of one type")
    return first.joined(others[0]) if others else first


def sort_key(field: SearchField, value: Any) -> bytes:
    """Bytes that have the order of a field's JSON values. Joined, they have the order of tuples."""
    return _rank(field, _encoded(field, value))


def _spellings(field: SearchField, value: Any) -> list[bytes]:
    if isinstance(value, list | tuple | set | frozenset | range | Mapping | Condition):
        raise ValueError(
            f"{field.name} can't be compared with a whole {type(value).__name__}: give one value, or one_of(values), "
            "or a function of the row"
        )
    field.refuse_day(value)
    try:
        return spellings([field], (value,))
    except ValueError:
        _require_key_value(field, field.stored_form(value))
        raise


def _require_key_value(field: SearchField, form: Any) -> None:
    """The error of `encode_key` would speak of an index, which the field need not have."""
    if _encoded(field, form) == _NO_KEY_VALUE:
        expected = "a string, a number or a bool" if field.stored.kind == "json" else f"a finite {field.stored.kind}"
        raise ValueError(
            f"{field.name} can be compared only with {expected}: give one, or a function of the row"
        ) from None


def _bound_test(field: SearchField, bound: _Bound, condition: Condition) -> FieldTest:
    if not field.is_comparable(bound.value):
        raise ValueError(
            f"{field.name}={condition} has a bound that can't be compared with this field: "
            "give a value of its declared type, or a function of the row"
        )
    is_edge_after_value = bound.is_included == bound.is_upper  # As with `at_most` and `after`.
    if is_edge_after_value:
        field.refuse_day(bound.value)
    rounded = field.rounded_up(bound.value)
    form = field.stored_form(rounded, is_bound=True)
    _require_key_value(field, form)
    encoded = encode_key([field.stored], [form], is_searched=True)
    rank = _rank(field, encoded)
    # A bound that was rounded up, such as noon for a date, lies before this rank. No value equals it.
    is_value = rounded is bound.value or encoded == field.encode(bound.value)
    edge = prefix_end(rank) if is_value and is_edge_after_value else rank
    # The range ends with the values of the bound's type. So None is never in it.
    first, end = _NUMBERS if json_type(rank) == b"n" else (rank[:1], prefix_end(rank[:1]))
    low, high = (first, edge) if bound.is_upper else (edge, end)
    zoned = has_zone(form) if field.stored.kind == "time" else None
    zones = frozenset(() if zoned is None else [zoned])
    return FieldTest(field, None, low, high, frozenset([field.kind_of_value(encoded)]), zones)


def _encoded(field: SearchField, value: Any) -> bytes:
    if type(value) is bytes:
        return value
    try:
        return f"{_encode(field.stored.kind, value)}#".encode()  # Unlike a key, it may have any length.
    except (ArithmeticError, ValueError):
        return _NO_KEY_VALUE


def _rank(field: SearchField, encoded: bytes) -> bytes:
    return in_order(encoded, field.number_of) if field.number_of else encoded
