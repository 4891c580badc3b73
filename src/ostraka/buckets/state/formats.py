"""The types of values in the table, besides `Row` and `Knowledge`. Compiled modules can't declare structs."""

from __future__ import annotations

import msgspec

from ostraka.buckets.causality import Actor, Dot
from ostraka.buckets.requests import Session
from ostraka.buckets.values import Delta
from ostraka.buckets.values.lifetimes import Lifetimes
from ostraka.model.ids import Count, NodeId


class Numbers(msgspec.Struct, array_like=True):
    """The counters of a replica, which never go back."""

    disk: Actor = 0  # The id under which this replica writes.
    record: Count = 0  # The number of the last record.
    write: Count = 0  # The number of the last write that this replica has coordinated.
    bucket: Count = 0  # The highest number of a bucket that this replica has known.
    epoch: Count = 0  # The last epoch of the ring that this replica has known.
    drops: Count = 0  # Only earlier versions use this and the following numbers.
    request: Count = 0  # The number of requests whose ids were remembered.
    forgotten: Count = 0  # The number of these whose ids were forgotten.


class StoredDelta(msgspec.Struct, frozen=True, array_like=True):
    """A change of an open row."""

    bucket: Count
    key: bytes
    delta: Delta
    after: Session
    lifetimes: Lifetimes = ()


class Remembered(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A request that a replica remembers."""

    dot: Dot | None  # Its write; None: the request was refused, or its write was dropped with its partition.
    attempt: Count = 0  # The attempt that may still execute it.
    claimants: tuple[NodeId, ...] = ()  # Without `dot`: the members that may have executed it.
