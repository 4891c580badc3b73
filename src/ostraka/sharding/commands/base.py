"""The timestamps, ids, ranges and writes of which commands, replies and queries consist."""

from __future__ import annotations

from typing import Annotated, Final, NamedTuple

import msgspec

from ostraka.database.commands import (
    Compare,
    LeaseId,
    Unsigned,
)
from ostraka.model.ids import Count

Timestamp = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
"""A value of the ledger's clock. The clock counts changes, and is no time of day. Clients see it as a revision."""

Sub = Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]
"""The number of a change among all changes of its transaction."""

ABORTED: Final[Timestamp] = 0
"""The commit timestamp of an aborted transaction."""

MAX_RAISED_CLOCK: Final = 1 << 61
"""The highest revision to which a keyspace can be raised."""

UNDECIDED_REVISION: Final = (1 << 62) - 1
"""The revision in replies to an `Execute`, until the ledger has assigned the true one. See `with_revision`."""
assert UNDECIDED_REVISION - MAX_RAISED_CLOCK > 1 << 60, "a raised clock must never reach it"

CLOSED: Final = 1 << 62
"""The version of users and roles that the ledger requires once its keyspace is being deleted. No member has it."""


class TxnId(NamedTuple):
    """The id of one attempt of a transaction. Ids sort by their start, so the older transaction comes first."""

    start: Timestamp  # The timestamp at which the attempt reads.
    node: Unsigned  # The coordinator that runs the attempt.
    life: Count  # A new random number at each start of the node, below 2^63.
    number: Count  # Counts the attempts of this incarnation.


def waiter_of(txn: TxnId) -> TxnId:
    """The id of an attempt in wait queues. It has no start, since the attempt reads only after its wait."""
    return TxnId(0, txn.node, txn.life, txn.number)


class Age(NamedTuple):
    """The rank of a request in all wait queues. The lowest one is next."""

    first_start: Timestamp
    # Above all that its coordinator has seen in queues. The clock alone stands still while requests change nothing.
    arrival: Count


HAD_TURN: Final[Timestamp] = 0
"""The first start in a `Prepare` that takes over the locks of its reservation. It passes all waiters."""

RESERVER: Final = 0
"""The node in the ids of reservations. No node has this id, so no such transaction is ever committed."""


class KeyRange(NamedTuple):
    """The keys from `start` up to `end`, without `end`. An empty `end` means no end. One key k is (k, k + b"\\0")."""

    start: bytes
    end: bytes


ALL_KEYS: Final = (KeyRange(b"", b""),)

Spans = tuple[KeyRange, ...]
"""Ranges that contain all keys of a lease, in their order: see `groups.lease_spans`."""


class Leased(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A value with a lease. `value` None: delete the key only if it has this lease. Since command version 12."""

    value: bytes | None
    lease: LeaseId
    copied: tuple[int, int, int] | None = None  # In a mirror: the source's create revision, mod revision and version.


Value = bytes | Leased | None
"""The value that a transaction writes to a key."""


def value_with(value: bytes, lease: LeaseId) -> Value:
    """The value of a put. `lease` 0: it has none."""
    return Leased(value, lease) if lease else value


def bytes_of(value: Value) -> bytes:
    """A value without its lease; empty for a deletion."""
    return (value.value if isinstance(value, Leased) else value) or b""


class Write(NamedTuple):
    """A write of one key. `value` None: delete the key."""

    key: bytes
    value: Value
    sub: Sub  # The number of this change among all changes of the transaction, in all groups.


class DeletedRange(NamedTuple):
    """A deletion of all keys in a range, except those that its transaction writes. Since command version 13."""

    keys: KeyRange
    lease: LeaseId = 0  # Delete only the keys of this lease; 0: all.
    sub: Sub = 0  # As in `Write`, for the first key. The others follow it.


MAX_PART_KEYS: Final = 16
"""Maximum number of keys that a transaction of a batch writes."""


class Part(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The `BatchPart` of earlier releases."""

    place: Sub  # The number of the transaction in its batch, from 0.
    writes: list[Write]  # Each `sub` is increased by `place` * MAX_PART_KEYS.
    compares: list[Compare]  # Comparisons of single keys, which must be true.
    reads: list[bytes]  # These keys must be unchanged since `start`.
    start: Timestamp


class BatchPart(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The share of one group in one transaction of a batch: see `batches`."""

    place: Sub  # The number of the transaction in its batch, from 0.
    writes: list[Write]  # The writes of both branches. Each `sub` is increased by `place` * MAX_PART_KEYS.
    wanted: list[bytes]  # The coordinator needs the pairs of these keys.
    needs_values: bool
    reads: list[bytes]  # These keys must be unchanged since `start`.
    start: Timestamp
    ranges: tuple[KeyRange, ...] = ()  # They must have no other keys than `wanted`. Since command version 16.
