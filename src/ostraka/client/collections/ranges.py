"""The ranges of keys that a selection of rows covers.

Durations and a few other values are stored as text that has another order than they have. A new encoding would lock out
older clients, and could not change the keys of rows. So the client sorts all keys that agree in the fields before such
a field, by their *ranks*: the keys that they would have with numbers.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ostraka.client.collections.keys import NULL, TIME, encode_key, has_zone, in_order
from ostraka.client.collections.search_fields import SearchField
from ostraka.client.operations import prefix_end
from ostraka.client.results import KeyValue
from ostraka.client.row_transaction import RowTransaction
from ostraka.values.shapes import SCALARS

if TYPE_CHECKING:
    from ostraka.client.collections.conditions import FieldTest

SORTED_PAGE_KEYS: Final = 500  # Keys that are read at a time, if the client sorts them.


class TimeBound(NamedTuple):
    """A time that bounds a range."""

    field: SearchField
    has_zone: bool
    prefix: bytes  # The common prefix of the keys whose time is compared with it.


class PairScan:
    """The pairs of several sources in order. Each call of a source gives its next page, or none at its end."""

    def __init__(self, sources: list[Callable[[], Awaitable[list[KeyValue]]]]) -> None:
        self._sources: Final = sources
        self._ahead: Final[list[KeyValue]] = []  # Pairs that are read, but not taken.

    async def peek(self, count: int) -> list[KeyValue]:
        """The next pairs. They are fewer than `count` only at the end."""
        while len(self._ahead) < count and self._sources:
            if page := await self._sources[0]():
                self._ahead.extend(page)
            else:
                del self._sources[0]
        return self._ahead[:count]

    async def take(self, count: int) -> list[KeyValue]:
        """As `peek`, but the scan continues after them."""
        pairs = await self.peek(count)
        del self._ahead[:count]
        return pairs


class Ranges:
    """The selected keys among the rows, or among the entries of an index. All of them begin with `base`."""

    _bounds: list[tuple[bytes, bytes]]  # The ranges of the selected ranks, in order.
    _to_sort: list[tuple[bytes, bytes]]  # The stored keys that the client must read, if a field is ranked.
    compared_count: int  # The number of first fields that have a value or a bound.
    has_values: bool
    time_bounds: Sequence[TimeBound]

    def __init__(self, base: bytes, fields: Sequence[SearchField], ranked_from: int, has_bounds: bool) -> None:
        """`ranked_from`: the number of first fields whose order does not matter."""
        self.base: Final = base
        self.fields: Final = fields
        self._has_bounds: Final = has_bounds
        self._ranked: Final = {
            position: field.number_of
            for position, field in enumerate(fields)
            if field.number_of and position >= ranked_from
        }
        self._leading: Final = min(self._ranked, default=0)  # The number of fields whose stored order is right.

    @property
    def is_sorted_by_client(self) -> bool:
        """True if a scan reads many keys before it gives the first one, and may leave out some."""
        return bool(self._ranked)

    def null_prefixes(self, position: int) -> list[bytes]:
        """The prefixes of the keys that have null in this field, where the selection compares it or begins with it."""
        raise NotImplementedError

    def assume_default(self, position: int) -> None:
        """Note that null in this field may stand for the field's default, which the program can't store."""

    def __contains__(self, key: bytes) -> bool:
        rank = self._rank(key)
        following = bisect_right(self._bounds, rank, key=itemgetter(0))
        return following > 0 and rank < self._bounds[following - 1][1]

    def selects(self, key: bytes) -> bool:
        """As `in`, but null never stands for a default: see `assume_default`."""
        return key in self

    def first_of(self, keys: Iterable[bytes], reverse: bool) -> bytes | None:
        """The one of these keys that a scan meets first, or None."""
        return (max if reverse else min)((key for key in keys if key in self), key=self._rank, default=None)

    def _values(self, key: bytes) -> list[bytes]:
        return [part + b"#" for part in key.removeprefix(self.base).split(b"#")[:-1]]

    def _ranks(self, values: Sequence[bytes]) -> list[bytes]:
        return [self._rank_at(position, value) for position, value in enumerate(values)]

    def _rank_at(self, position: int, value: bytes) -> bytes:
        return in_order(value, self._ranked[position]) if position in self._ranked else value

    def _rank(self, key: bytes) -> bytes:
        return self.base + b"".join(self._ranks(self._values(key))) if self._ranked else key

    def _group(self, key: bytes) -> bytes:
        """The common prefix of the keys that are sorted together with this one."""
        return self.base + b"".join(self._values(key)[: self._leading])

    def scan(self, t: RowTransaction, after: bytes | None, reverse: bool, page: int) -> PairScan:
        """The pairs in these ranges. `t` must get no further writes."""
        if self._ranked:
            return PairScan([partial(_page_of_one, self._sorted(t, after, reverse))])
        bounds = reversed(self._bounds) if reverse else self._bounds
        return PairScan([t.pages(*bound, after, reverse, page) for bound in bounds])

    async def count(self, t: RowTransaction) -> int:
        """The number of keys in these ranges. The cluster counts them, unless a bound needs their ranks."""
        total = 0
        for start, end in self._to_sort if self._ranked else self._bounds:
            if not (self._ranked and self._has_bounds):
                total += (await t.range(start, end, count_only=True)).count
            elif start < end:
                async for pair in t.scan(start, end, keys_only=True, page=SORTED_PAGE_KEYS):
                    total += pair.key in self
        return total

    async def _sorted(self, t: RowTransaction, after: bytes | None, reverse: bool) -> AsyncIterator[KeyValue]:
        for start, end in reversed(self._to_sort) if reverse else self._to_sort:
            async for group in self._groups(t, start, end, after, reverse):
                for pair in sorted(group, key=lambda pair: self._rank(pair.key), reverse=reverse):
                    if after is None or (pair.key != after and (self._rank(pair.key) < self._rank(after)) == reverse):
                        yield pair

    async def _groups(
        self, t: RowTransaction, start: bytes, end: bytes, after: bytes | None, reverse: bool
    ) -> AsyncIterator[list[KeyValue]]:
        if after is not None and reverse:
            end = min(end, prefix_end(self._group(after)))
        elif after is not None:
            start = max(start, self._group(after))
        group: list[KeyValue] = []
        if start < end:
            async for pair in t.scan(start, end, reverse=reverse, page=SORTED_PAGE_KEYS):
                if group and self._group(pair.key) != self._group(group[0].key):
                    yield group
                    group = []
                if pair.key in self:
                    group.append(pair)
        yield group


class ValueRanges(Ranges):
    """The keys that begin with one of some `prefixes`, and perhaps have their next value in the range of a test."""

    def __init__(
        self,
        base: bytes,
        fields: Sequence[SearchField],
        prefixes: Sequence[tuple[bytes, ...]],
        bounded: FieldTest | None = None,
        is_ordered: bool = False,
    ) -> None:
        """`prefixes`: encoded values of the first fields, in order. `is_ordered`: the next field gives the order."""
        fixed_count = len(prefixes[0]) if prefixes else 0
        super().__init__(base, fields, fixed_count, bounded is not None)
        self._prefixes: Final = prefixes
        self.compared_count = fixed_count + (bounded is not None)
        self._deciding_count: Final = max(self.compared_count, fixed_count + is_ordered, 1)
        self.has_values = self.compared_count > 0
        self.time_bounds = ()
        starts = [base + b"".join(prefix) for prefix in prefixes]
        self._bounds = self._to_sort = [(start, prefix_end(start)) for start in starts]
        if bounded is not None:
            self._bounds = [(start + bounded.low, start + bounded.high) for start in starts]
            if not bounded.field.number_of:
                self._to_sort = self._bounds
            self.time_bounds = [
                TimeBound(bounded.field, zoned, start + TIME) for zoned in bounded.zones for start in starts
            ]

    @property
    def is_empty(self) -> bool:
        return not self._bounds

    def null_prefixes(self, position: int) -> list[bytes]:
        earlier = {b"".join(prefix[:position]) for prefix in self._prefixes if position < self._deciding_count}
        return [self.base + spelling + NULL for spelling in sorted(earlier)]


class KeywordRanges(Ranges):
    """The keys of `prefix=`, `start=` and `end=`."""

    def __init__(self, base: bytes, fields: Sequence[SearchField], prefix: Any, start: Any, end: Any) -> None:
        """`start` and `end` may be None. Raises ValueError."""
        self.fixed_count: Final = len(_values_in(fields, prefix))
        has_bounds = start is not None or end is not None
        super().__init__(base, fields, 0 if has_bounds else self.fixed_count, has_bounds)
        self._prefix: Final = prefix
        self._start: Final = start
        self._end: Final = end
        self._unstored_defaults: Final[set[int]] = set()  # The positions of `assume_default`.
        self._bound_values: Sequence[list[bytes]] = ()  # The encoded values of `start`, and those of `end`.
        self.has_values = self.fixed_count > 0
        self.idle_bounds: list[str] = []
        """The bounds that can't narrow the prefix: they leave all of its keys, or none."""
        if has_bounds or self._ranked:
            self._set_bounds()
        else:
            self._bounds = sorted(
                (base + spelling, prefix_end(base + spelling)) for spelling in spellings(fields, prefix)
            )
        self.compared_count = max([self.fixed_count, *map(len, self._bound_values)])
        self._exact_bounds: Final = self._bounds  # Without `assume_default`.
        self.time_bounds = [
            time for bound in (start, end) if bound is not None for time in self._times_in(bound, self.fixed_count)
        ]

    def _times_in(self, bound: Any, fixed_count: int) -> Iterator[TimeBound]:
        prefix = self.base
        for field, form in zip(self.fields, _stored_forms(self.fields, bound, fixed_count), strict=False):
            if field.stored.kind == "time" and (zoned := has_zone(form)) is not None:
                yield TimeBound(field, zoned, prefix + TIME)
            prefix += encode_key([field.stored], [form])

    def _set_bounds(self) -> None:
        base = self.base
        fields = self.fields
        start, end = self._start, self._end
        fixed = encode_values(fields, self._prefix)
        starts, ends = (
            encode_values(fields, () if bound is None else bound, bounds_from=len(fixed)) for bound in (start, end)
        )
        self._bound_values = (starts, ends)
        self.has_values = bool(fixed or starts or ends)
        self.idle_bounds = [
            name
            for name, bound, values in (("start", start, starts), ("end", end, ends))
            if fixed and bound is not None and (len(values) <= len(fixed) or values[: len(fixed)] != fixed)
        ]
        common = base + b"".join(fixed)
        first_to_sort = max(common, base + b"".join(starts[: self._leading]))
        self._to_sort = [(first_to_sort, min(prefix_end(common), prefix_end(base + b"".join(ends[: self._leading]))))]
        common, starts, ends = self._rank(common), self._ranks(starts), self._ranks(ends)
        low = first = max(common, base + b"".join(starts))
        high = prefix_end(common) if end is None else min(prefix_end(common), base + b"".join(ends))
        ranges = []
        # None sorts first, but is not "before" a value. As in SQL, rows are left out where it would decide that.
        for count in range(len(ends)):
            nulls = base + b"".join(ends[:count]) + NULL
            if not self._may_null_precede(count, ends[count]) and ends[count] != NULL and not first.startswith(nulls):
                if low != nulls.removesuffix(NULL):  # Otherwise no key is between them.
                    ranges.append((low, min(nulls, high)))
                low = max(low, prefix_end(nulls))
        ranges.append((low, high))
        self._bounds = [(one, other) for one, other in ranges if one < other]

    def _may_null_precede(self, position: int, end: bytes) -> bool:
        """True if null in this field may stand for a value before this rank."""
        field = self.fields[position]
        if field.null_means_none and position in self._unstored_defaults:
            return self._rank_at(position, encode_key([field.stored], [field.stored.default])) < end
        return not field.null_means_none

    def null_prefixes(self, position: int) -> list[bytes]:
        given = (encode_values(self.fields, self._prefix), *self._bound_values)
        earlier = {b"".join(values[:position]) for values in given if position < max(len(values), 1)}
        return [self.base + spelling + NULL for spelling in sorted(earlier)]

    def assume_default(self, position: int) -> None:
        """Let `end` take null in this field for the field's default, which the program can't store."""
        self._unstored_defaults.add(position)
        if self._end is not None:
            self._set_bounds()

    def selects(self, key: bytes) -> bool:
        rank = self._rank(key)
        return any(start <= rank < end for start, end in self._exact_bounds)

    def has_kinds_of_bounds(self, key: bytes) -> bool:
        """False if a bound is compared with a value of another kind in this key, such as a date with a number.

        The encoding gives them an order, but it has no meaning.
        """
        values = self._values(key)
        ranks = self._ranks(values)
        for bound in self._bound_values:
            for position, (rank, bound_rank) in enumerate(zip(ranks, self._ranks(bound), strict=False)):
                kind_of = self.fields[position].kind_of_value
                if kind_of(values[position]) != kind_of(bound[position]):
                    return False
                if rank != bound_rank:
                    break  # This field decides, so the later ones are not compared.
        return True


async def _page_of_one(pairs: AsyncIterator[KeyValue]) -> list[KeyValue]:
    return [] if (pair := await anext(pairs, None)) is None else [pair]


def spellings(fields: Sequence[SearchField], key: Any, fewest: int = 0) -> list[bytes]:
    """The encodings of search values: first converted and serialized, then as given if that differs.

    Releases before 0.4.0 neither converted the values of rows nor serialized search values.
    """
    values = _values_in(fields, key, fewest)
    converted = b""
    is_unchanged = True
    for field, value in zip(fields, values, strict=False):
        form = field.stored_form(value)
        converted += encode_key([field.stored], [form])
        is_unchanged = is_unchanged and type(form) is type(value) and form == value
    if is_unchanged:
        return [converted]
    with suppress(ValueError):
        given = b"".join(
            field.encode_as_given(value) if type(value) in SCALARS else field.encode(value)
            for field, value in zip(fields, values, strict=False)
        )
        return [converted] if given == converted else [converted, given]
    return [converted]


def _values_in(fields: Sequence[SearchField], key: Any, fewest: int = 0) -> tuple[Any, ...]:
    """The search values of the first fields. Raises ValueError if they are too few or too many."""
    values = key if isinstance(key, tuple) else (key,)
    if not fewest <= len(values) <= len(fields):
        raise ValueError(f"{key!r:.80} does not fit the fields ({', '.join(field.stored.name for field in fields)})")
    return values


def encode_values(fields: Sequence[SearchField], key: Any, bounds_from: int | None = None) -> list[bytes]:
    """Encode the search values of the first fields. From the position `bounds_from` on, their order matters."""
    forms = _stored_forms(fields, key, bounds_from)
    return [encode_key([field.stored], [form]) for field, form in zip(fields, forms, strict=False)]


def _stored_forms(fields: Sequence[SearchField], key: Any, bounds_from: int | None) -> list[Any]:
    """The search values of the first fields, as the JSON of a row has them. See `encode_values`."""
    values = _values_in(fields, key)
    if bounds_from is not None and len(values) > bounds_from:
        values = (*values[:-1], fields[len(values) - 1].rounded_up(values[-1]))
    return [
        fields[position].stored_form(value, is_bound=bounds_from is not None and position >= bounds_from)
        for position, value in enumerate(values)
    ]
