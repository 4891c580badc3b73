"""The order of a range's result, and its effect on the limit."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import Any, Final

from ostraka.database.commands import KeyValue, Range
from ostraka.database.etcd_enums import SortOrder, SortTarget
from ostraka.database.mvcc import BYTES_PER_ROW_COST, is_filtered, is_limited_before_sorting

SPARE_PAIRS: Final = 16
"""Number of small pairs that a sorted read collects beyond twice its limit, so that it sorts less often."""

_SORT_KEYS: Final[dict[int, Callable[[KeyValue], Any]]] = {
    SortTarget.KEY: attrgetter("key"),
    SortTarget.VERSION: attrgetter("version"),
    SortTarget.CREATE: attrgetter("create_revision"),
    SortTarget.MOD: attrgetter("mod_revision"),
    SortTarget.VALUE: attrgetter("value"),
}


def is_as_stored(query: Range) -> bool:
    """True if the result has the first keys of the range in their order. Such keys need no decoding."""
    return query.sort_target == SortTarget.KEY and query.sort_order != SortOrder.DESCEND and not is_filtered(query)


def wants_last_keys(query: Range) -> bool:
    """True if the range is best read backwards."""
    return query.limit > 0 and query.sort_order == SortOrder.DESCEND and query.sort_target == SortTarget.KEY


def ends_at_limit(query: Range, backwards: bool) -> bool:
    """True if a scan in this direction has the result as soon as it has passed the limit."""
    if query.limit <= 0 or backwards != wants_last_keys(query):
        return False
    return query.sort_target == SortTarget.KEY or is_limited_before_sorting(query)


def sort(query: Range, pairs: list[KeyValue]) -> None:
    """Sort the pairs, and drop those beyond the limit. One more stays, which tells that more exist."""
    if query.sort_order != SortOrder.NONE or query.sort_target != SortTarget.KEY:
        pairs.sort(key=_SORT_KEYS[query.sort_target], reverse=query.sort_order == SortOrder.DESCEND)
    if query.limit > 0:
        del pairs[query.limit + 1 :]


def has_surplus(limit: int, pairs: list[KeyValue]) -> bool:
    """True if `sort` would now free much memory."""
    if limit <= 0 or len(pairs) <= 2 * limit:
        return False
    return len(pairs) > 2 * limit + SPARE_PAIRS or len(pairs[-1].key) + len(pairs[-1].value) > BYTES_PER_ROW_COST
