"""The keys with leases in a data group. It has the rows `k` of `database.lease`, but only the ledger has the leases."""

from __future__ import annotations

from bisect import bisect_right

from ostraka.database.commands import KeyValue, LeaseId
from ostraka.database.lease import attached_keys
from ostraka.model.machine import Table
from ostraka.sharding.commands import Leased, ReadLeaseKeys, Timestamp
from ostraka.sharding.groups.locks import contains
from ostraka.sharding.groups.overlay import DELETED_KEY_BYTES


def leased_version(key: bytes, old: KeyValue | None, write: Leased, timestamp: Timestamp) -> KeyValue | None:
    """The next version of a key, as `mvcc.append_change` takes it. None: the write changes nothing."""
    if write.copied is not None:
        return KeyValue(key, *write.copied, write.value or b"", write.lease)
    if write.value is None:
        return KeyValue(key, 0, timestamp, 0, b"") if old is not None and old.lease == write.lease else None
    created, version = (timestamp, 0) if old is None else (old.create_revision, old.version)
    return KeyValue(key, created, timestamp, version + 1, write.value, write.lease)


def read_lease_keys(table: Table, query: ReadLeaseKeys) -> list[tuple[bytes, LeaseId]]:
    """Answer a query, whose ranges are in order. The cost does not depend on the keys between the ranges."""
    pairs, left = [], query.max_bytes
    starts = [keys.start for keys in query.ranges]
    for lease in query.leases if starts else ():
        keys = attached_keys(table, lease, starts[0])
        while left >= 0 and (key := next(keys, None)) is not None:
            following = bisect_right(starts, key)
            if contains(query.ranges[following - 1], key):
                pairs.append((key, lease))
                left -= DELETED_KEY_BYTES + len(key)
            else:
                keys = attached_keys(table, lease, starts[following]) if following < len(starts) else iter(())
    return pairs
