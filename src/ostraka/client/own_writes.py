"""The writes that a transaction keeps until its commit, and their effect on the results of its reads."""

from __future__ import annotations

from collections.abc import Mapping
from operator import attrgetter
from typing import Any, Final, NamedTuple

from ostraka.api import etcd
from ostraka.client.results import Order, SortBy
from ostraka.errors import (
    Refused,
)
from ostraka.model.decimal_text import add_to_text

UNCOMMITTED: Final = (1 << 62) - 1
"""The revision of a transaction's own writes in its reads, until it commits. It is greater than all others."""

_SORT_FIELDS: Final[dict[int, str]] = {
    SortBy.KEY: "key",
    SortBy.VERSION: "version",
    SortBy.CREATE_REVISION: "create_revision",
    SortBy.MOD_REVISION: "mod_revision",
    SortBy.VALUE: "value",
}


class Write(NamedTuple):
    """The last write of a key."""

    value: bytes | None  # None: the key is deleted.
    lease: int = 0
    ttl: int | None = None
    amount: int | None = None  # The number that the cluster adds to the key. Then `value` has no meaning.
    keeps_lease: bool = False  # `lease` is the one that the key has in the snapshot.


def add_to_value(key: bytes, value: bytes | None, amount: int) -> bytes:
    total = add_to_text(b"0" if value is None else value, amount)
    if total is None:
        raise Refused(f"can't add to the key {key[:64]!r}: its value and the sum must be whole numbers of 64 bits")
    return total


def with_own_writes(
    query: etcd.RangeRequest, found: Any, own: Mapping[bytes, bytes | None], before: Mapping[bytes, Any]
) -> Any:
    """The result of a query, as a RangeResponse: the pairs `found` in the snapshot, changed by the own writes.

    `before`: the written keys as they are in the snapshot.
    """
    count = found.count
    pairs = [pair for pair in found.kvs if pair.key not in own]
    for key, value in own.items():
        old = before[key]
        count += (value is not None) - (old is not None)
        if value is not None:
            created, version = (UNCOMMITTED, 0) if old is None else (old.create_revision, old.version)
            pair = etcd.KeyValue(
                key=key, value=value, create_revision=created, mod_revision=UNCOMMITTED, version=version + 1
            )
            if _matches_filters(query, pair):
                pairs.append(pair)
    pairs.sort(key=attrgetter("key"))
    if query.sort_order:
        pairs.sort(key=attrgetter(_SORT_FIELDS[query.sort_target]), reverse=query.sort_order == Order.DESCEND)
    if query.count_only:
        return etcd.RangeResponse(header=found.header, count=count)
    more = found.more or 0 < query.limit < len(pairs)
    if more:
        del pairs[query.limit :]
    if query.keys_only:
        for pair in pairs:
            pair.value = b""
    return etcd.RangeResponse(header=found.header, kvs=pairs, more=more, count=count)


def _matches_filters(query: etcd.RangeRequest, pair: Any) -> bool:
    """True if the pair's revisions are within the query's bounds; 0 means no bound."""
    return all(
        (not low or revision >= low) and (not high or revision <= high)
        for revision, low, high in (
            (pair.mod_revision, query.min_mod_revision, query.max_mod_revision),
            (pair.create_revision, query.min_create_revision, query.max_create_revision),
        )
    )
