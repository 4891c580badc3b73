"""The ranges of keys that a selection of rows covers.

Durations and a few other values are stored as text that has another order than they have. A new encoding would lock out
older clients, and could not change the keys of rows. So the client sorts all keys that agree in the fields before such
a field, by their *ranks*: the keys that they would have with numbers.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from ostraka.client.collections.keys import NULL, encode_key, in_order, shortened
from ostraka.client.collections.search_fields import SearchField, shown
from ostraka.client.operations import prefix_end
from ostraka.client.results import KeyValue
from ostraka.client.row_transaction import RowTransaction
from ostraka.values.shapes import SCALARS

if TYPE_CHECKING:
    from ostraka.client.collections.conditions import FieldTest, Span

SORTED_PAGE_KEYS: Final = 500  # Keys that are read at a time, if the client sorts them.
UNLIMITED: Final = b"\xff"  # The end of an interval that has no upper bound. No encoded value has this byte.

Interval = tuple[bytes, bytes]
"""The first key or rank, and the one after the last."""


class PairScan:
    """The pairs of several sources in order. Each call of a source gives its next page, or none at its end."""

    def __init__(self, sources: Iterable[Callable[[], Awaitable[list[KeyValue]]]]) -> None:
        self._sources: Final = iter(sources)
        self._source = next(self._sources, None)
        self._ahead: Final[list[KeyValue]] = []  # Pairs that are read, but not taken.

    @classmethod
    def of(cls, pairs: AsyncIterator[KeyValue]) -> PairScan:
        async def page_of_one() -> list[KeyValue]:
            return [] if (pair := await anext(pairs, None)) is None else [pair]

        return cls([page_of_one])

    async def peek(self, count: int) -> list[KeyValue]:
        """The next pairs. They are fewer than `count` only at the end."""
        while len(self._ahead) < count and self._source is not None:
            if page := await self._source():
                self._ahead.extend(page)
            else:
                self._source = next(self._sources, None)
        return self._ahead[:count]

    async def take(self, count: int) -> list[KeyValue]:
        """As `peek`, but the scan continues after them."""
        pairs = await self.peek(count)
        del self._ahead[:count]
        return pairs


class Ranges:
    """The selected keys among the rows, or among the entries of an index. All of them begin with `base`.

    They continue with one of the `prefixes`, and then with values within the `bound`, if there is one.
    """

    def __init__(
        self,
        base: bytes,
        fields: Sequence[SearchField],
        prefixes: Sequence[tuple[bytes, ...]],
        bound: FieldTest | Span | None = None,
        is_ordered: bool = False,
    ) -> None:
        """`prefixes`: encoded values of the first fields, in order. `is_ordered`: the next field gives the order."""
        self.base: Final = base
        self.fields: Final = fields
        self.prefixes: Final = prefixes
        self.bound: Final = bound
        self._is_ordered: Final = is_ordered
        self.fixed_count: Final = len(prefixes[0]) if prefixes else 0
        self.compared_count: Final = self.fixed_count + (len(bound.fields) if bound else 0)
        self.starts: Final = [base + shortened(b"".join(prefix)) for prefix in prefixes]
        self._ranked: Final = {
            position: field.number_of
            for position, field in enumerate(fields)
            if field.number_of and position >= self.fixed_count
        }
        self._leading: Final = min(self._ranked, default=0)  # The number of fields whose stored order is right.
        self._unstored_defaults: Final[set[SearchField]] = set()  # See `assume_default`.
        self.intervals = self._after_each_start(bound.intervals() if bound else [(b"", UNLIMITED)])
        """The selected ranks, in order."""
        self._exact_intervals: Final = self.intervals  # Without `assume_default`.
        self._to_sort = self.intervals  # The stored keys that the client must read, if a field is ranked.
        if bound and self._ranked and self._leading < self.compared_count:
            low, high = (b"".join(edge[: self._leading - self.fixed_count]) for edge in bound.edges)
            self._to_sort = self._after_each_start([(low, prefix_end(high) if high else UNLIMITED)])

    def _after_each_start(self, intervals: Sequence[Interval]) -> list[Interval]:
        return [
            (start + shortened(low), prefix_end(start) if high == UNLIMITED else start + shortened(high))
            for start in self.starts
            for low, high in intervals
            if low < high
        ]

    @property
    def is_sorted_by_client(self) -> bool:
        """True if a scan reads many keys before it gives the first one, and may leave out some."""
        return bool(self._ranked)

    def between(self, first: bytes | None, last: bytes | None) -> Ranges:
        """The ranges of those prefixes that reach from one key to another. None: there is no limit on this side."""
        low = 0 if first is None else max(bisect_right(self.starts, first) - 1, 0)
        high = None if last is None else bisect_right(self.starts, last)
        return Ranges(self.base, self.fields, self.prefixes[low:high], self.bound, self._is_ordered)

    def null_prefixes(self, position: int) -> list[bytes]:
        """The prefixes of the keys that have null in this field, where the selection compares it or begins with it."""
        earlier = {
            b"".join((*prefix, *edge)[:position])
            for edge in (self.bound.edges if self.bound else [()])
            if position < max(self.fixed_count + max(len(edge), self._is_ordered), 1)
            for prefix in self.prefixes
        }
        return [self.base + shortened(spelling) + NULL for spelling in sorted(earlier)]

    def assume_default(self, position: int) -> None:
        """Note that null in this field may stand for the field's default, which the program can't store."""
        if self.bound and self.fields[position] not in self._unstored_defaults:
            self._unstored_defaults.add(self.fields[position])
            is_same = self._to_sort is self.intervals
            self.intervals = self._after_each_start(self.bound.intervals(self._unstored_defaults))
            if is_same:
                self._to_sort = self.intervals

    def __contains__(self, key: bytes) -> bool:
        return is_within(self._rank(key), self.intervals)

    def selects(self, key: bytes) -> bool:
        """As `in`, but null never stands for a default: see `assume_default`."""
        return is_within(self._rank(key), self._exact_intervals)

    def first_of(self, keys: Iterable[bytes], reverse: bool) -> bytes | None:
        """The one of these keys that a scan meets first, or None."""
        return (max if reverse else min)((key for key in keys if key in self), key=self._rank, default=None)

    def values_in(self, key: bytes) -> list[bytes]:
        """The encoded values in a key. An entry may have those of its row's key at its end."""
        return [part + b"#" for part in key.removeprefix(self.base).split(b"#")[:-1]]

    def _rank(self, key: bytes) -> bytes:
        if not self._ranked:
            return key
        return self.base + b"".join(
            in_order(value, self._ranked[position]) if position in self._ranked else value
            for position, value in enumerate(self.values_in(key))
        )

    def _group(self, key: bytes) -> bytes:
        """The common prefix of the keys that are sorted together with this one."""
        return self.base + b"".join(self.values_in(key)[: self._leading])

    def scan(self, t: RowTransaction, after: bytes | None, reverse: bool, page: int) -> PairScan:
        """The pairs in these ranges. `t` must get no further writes."""
        if self._ranked:
            return PairScan.of(self._sorted(t, after, reverse))
        intervals = _remaining(self.intervals, after, reverse)
        return PairScan(t.pages(*interval, after, reverse, page) for interval in intervals)

    async def count(self, t: RowTransaction) -> int:
        """The number of keys in these ranges. The cluster counts them, unless a bound needs their ranks."""
        total = 0
        for start, end in self._to_sort:
            if not (self._ranked and self.bound):
                total += (await t.range(start, end, count_only=True)).count
            else:
                async for pair in t.scan(start, end, keys_only=True, page=SORTED_PAGE_KEYS):
                    total += pair.key in self
        return total

    async def _sorted(self, t: RowTransaction, after: bytes | None, reverse: bool) -> AsyncIterator[KeyValue]:
        for start, end in _remaining(self._to_sort, after, reverse):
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


def is_within(rank: bytes, intervals: Sequence[Interval]) -> bool:
    """True if one of these ordered intervals has the rank."""
    following = bisect_right(intervals, rank, key=itemgetter(0))
    return following > 0 and rank < intervals[following - 1][1]


def _remaining(intervals: Sequence[Interval], after: bytes | None, reverse: bool) -> Iterable[Interval]:
    """The intervals that a scan has not finished at this key, in the order of the scan."""
    if after is None:
        return reversed(intervals) if reverse else intervals
    if reverse:
        return reversed(intervals[: bisect_right(intervals, after, key=itemgetter(0))])
    return intervals[bisect_right(intervals, after, key=itemgetter(1)) :]


def spellings(fields: Sequence[SearchField], key: Any, fewest: int = 0) -> list[bytes]:
    """The encodings of search values: first converted and serialized, then as given if that differs.

    Releases before 0.4.0 neither converted the values of rows nor serialized search values.
    """
    values = search_values(fields, key, fewest)
    converted = b""
    is_unchanged = True
    for field, value in zip(fields, values, strict=False):
        form = field.stored_form(value)
        converted += encode_key([field.stored], [form], is_searched=True)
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


def search_values(fields: Sequence[SearchField], key: Any, fewest: int = 0) -> tuple[Any, ...]:
    """The search values of the first fields. Raises ValueError if they are too few or too many."""
    values = key if isinstance(key, tuple) else (key,)
    if not fewest <= len(values) <= len(fields):
        raise ValueError(f"{shown(key)} does not fit the fields ({', '.join(field.stored.name for field in fields)})")
    return values


def bound_forms(fields: Sequence[SearchField], key: Any, fixed_count: int) -> list[Any]:
    """The values of a bound, as the JSON of a row has them. The order of the first `fixed_count` does not matter."""
    values = search_values(fields, key)
    if len(values) > fixed_count:
        values = (*values[:-1], fields[len(values) - 1].rounded_up(values[-1]))
    return [
        fields[position].stored_form(value, is_bound=position >= fixed_count) for position, value in enumerate(values)
    ]
