"""The spans of a lease: a few short key ranges that contain all keys that it has ever had.

The ledger stores them, so that a coordinator asks only their owners for the lease's keys. Unlike a list of groups, they
stay true when ranges move.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import Final

from ostraka.database.commands import LeaseId
from ostraka.sharding.commands import KeyRange, Leased, Spans, Value
from ostraka.sharding.groups.locks import merged, range_of

MAX_SPANS: Final = 8
MAX_BOUND_BYTES: Final = 128  # The span of a longer key contains all keys that begin with the same bytes.


def spans_by_lease(values: Iterable[tuple[bytes, Value]]) -> dict[LeaseId, Spans]:
    """The spans of the keys that these writes attach to leases."""
    by_lease: dict[LeaseId, list[KeyRange]] = {}
    for key, value in values:
        if isinstance(value, Leased):
            by_lease.setdefault(value.lease, []).append(_span_of(key))
    return {lease: joined(spans) for lease, spans in by_lease.items()}


def joined(ranges: Iterable[KeyRange]) -> Spans:
    """At most `MAX_SPANS` ranges that contain these. The gaps between the least similar keys remain."""
    spans = merged(ranges)
    if len(spans) <= MAX_SPANS:
        return tuple(spans)
    gaps = sorted(range(1, len(spans)), key=lambda at: _common_bytes(spans[at - 1].end, spans[at].start))
    bounds = [0, *sorted(gaps[: MAX_SPANS - 1]), len(spans)]
    return tuple([KeyRange(spans[first].start, spans[stop - 1].end) for first, stop in pairwise(bounds)])


def _common_bytes(lower: bytes, higher: bytes) -> int:
    return next((at for at in range(len(lower)) if lower[at] != higher[at]), len(lower))


def _span_of(key: bytes) -> KeyRange:
    if len(key) <= MAX_BOUND_BYTES:
        return range_of(key)
    stem = key[:MAX_BOUND_BYTES].rstrip(b"\xff")
    return KeyRange(key[:MAX_BOUND_BYTES], stem and stem[:-1] + bytes([stem[-1] + 1]))
