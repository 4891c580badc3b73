"""The ranges of keys that a selection of rows covers."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Any, Final

from ostraka.client.collections.keys import NULL
from ostraka.client.collections.search_fields import SearchField
from ostraka.client.operations import prefix_end
from ostraka.client.results import KeyValue
from ostraka.client.transactions import AsyncTransaction
from ostraka.model.shapes import SCALARS


class Ranges:
    """The selected keys among the rows, or among the entries of an index. All of those begin with `base`."""

    def __init__(self, base: bytes, fields: Sequence[SearchField], prefix: Any, start: Any, end: Any) -> None:
        """Raises ValueError. `start` and `end` may be None."""
        fixed = encode_values(fields, prefix)
        starts, ends = (
            encode_values(fields, () if each is None else each, bounds_from=len(fixed)) for each in (start, end)
        )
        common = base + b"".join(fixed)
        low = first = max(common, base + b"".join(starts))
        high = prefix_end(common) if end is None else min(prefix_end(common), base + b"".join(ends))
        ranges = []
        # None sorts first, but is not "before" a value. As in SQL, rows are left out where it would decide that.
        for count in range(len(ends)):
            nulls = base + b"".join(ends[:count]) + NULL
            if fields[count].is_optional and ends[count] != NULL and not first.startswith(nulls):
                if low != nulls.removesuffix(NULL):  # Otherwise no key is between them.
                    ranges.append((low, min(nulls, high)))
                low = max(low, prefix_end(nulls))
        ranges.append((low, high))
        if start is None and end is None:
            ranges = sorted((base + each, prefix_end(base + each)) for each in spellings(fields, prefix))
        self.bounds: Final = [(one, other) for one, other in ranges if one < other]
        self.has_values: Final = bool(fixed or starts or ends)

    def __contains__(self, key: bytes) -> bool:
        return any(start <= key < end for start, end in self.bounds)

    async def scan(self, t: AsyncTransaction, after: bytes | None, reverse: bool, page: int) -> AsyncIterator[KeyValue]:
        """The pairs in these ranges."""
        for start, end in reversed(self.bounds) if reverse else self.bounds:
            async for pair in t.scan(start, end, after=after, reverse=reverse, page=page):
                yield pair


def spellings(fields: Sequence[SearchField], key: Any, fewest: int = 0) -> list[bytes]:
    """The encodings of search values: converted and serialized, and then as they are given, if that is another one.

    Releases before 0.4.0 neither converted the values of rows nor serialized search values.
    """
    converted = b"".join(encode_values(fields, key, fewest))
    with suppress(ValueError):
        given = b"".join(
            field.encode_as_given(value) if type(value) in SCALARS else field.encode(value)
            for field, value in zip(fields, key if isinstance(key, tuple) else (key,), strict=False)
        )
        return [converted] if given == converted else [converted, given]
    return [converted]


def encode_values(
    fields: Sequence[SearchField], key: Any, fewest: int = 0, bounds_from: int | None = None
) -> list[bytes]:
    """Encode the search values of the first fields. From the position `bounds_from` on, their order matters."""
    values = key if isinstance(key, tuple) else (key,)
    if not fewest <= len(values) <= len(fields):
        raise ValueError(f"{key!r:.80} does not fit the fields ({', '.join(field.stored.name for field in fields)})")
    if bounds_from is not None and len(values) > bounds_from:
        values = (*values[:-1], fields[len(values) - 1].rounded_up(values[-1]))
    return [
        fields[position].encode(value, is_bound=bounds_from is not None and position >= bounds_from)
        for position, value in enumerate(values)
    ]
