"""Commands and queries about leases and sessions."""

from __future__ import annotations

import msgspec

from ostraka.database.commands import (
    Command,
    LeaseId,
    Unsigned,
)
from ostraka.model.ids import ClusterTime, Index
from ostraka.model.machine import Query
from ostraka.sharding.commands.base import ALL_KEYS, KeyRange, Spans, Timestamp


class RenewLeases(Command, frozen=True, tag=16):
    """Renew these leases, unless they are ending. Reply: `LeaseRenewed`. Since command version 12."""

    ids: tuple[LeaseId, ...]


class ExpireLeases(Command, frozen=True, tag=17):
    """Begin the end of those leases whose deadline has come. Reply: `EntryTime`. Since command version 12."""

    ids: tuple[LeaseId, ...] = ()


class LeaseSize(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The ledger's estimate of a lease's keys: they have at most `added` - `removed` bytes."""

    since: Index = 0  # The entry with its first put. It differs for a later lease with the same id.
    added: int = 0  # All puts count, since the ledger can't know which keys are new.
    removed: int = 0


class CorrectLeaseSize(Command, frozen=True, tag=19):
    """Raise `LeaseSize.removed` to this value. Reply: `Done`. Since command version 12."""

    lease: LeaseId
    since: Index
    removed: int


class MarkTtlLease(Command, frozen=True, tag=131):
    """Make a new lease a TTL lease: see `TtlLeaseGrant`. Reply: `Done`. Since command version 17."""

    lease: LeaseId
    key_ttl: Unsigned


class BeginSession(Command, frozen=True, tag=18):
    """As `database.commands.RegisterSession`. Repeated, it begins another session. Since command version 12."""

    nonce: Unsigned


class BeginTimedSession(BeginSession, frozen=True, tag=191):
    """Begin a session with the rules of command version 19: see `database.sessions`."""


class LeaseState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A lease. `ending`: the timestamp since which it gets no more keys or renewals; 0: it is alive."""

    ttl: int
    deadline: ClusterTime
    ending: Timestamp
    size: LeaseSize = LeaseSize()  # It is omitted in the list of all leases.
    spans: Spans = ALL_KEYS  # They are omitted there, too.
    is_ttl_lease: bool = False  # Since command version 17.


class ReadLeases(msgspec.Struct, Query[dict[int, LeaseState]], frozen=True, gc=False):
    """Look up these leases in the ledger; None: all, by deadline. Answer: the `LeaseState` of each by its id."""

    ids: tuple[LeaseId, ...] | None


class DueLeases(msgspec.Struct, frozen=True, gc=False):
    """The result of `ReadDueLeases`. `more`: others may be due. `total`: the number of all leases."""

    due: tuple[LeaseId, ...]
    more: bool
    ending: tuple[LeaseId, ...]
    total: int


class ReadDueLeases(msgspec.Struct, Query[DueLeases], frozen=True, gc=False):
    """List up to `limit` alive leases that are due at this time, and as many ending ones."""

    now: ClusterTime
    limit: int


class ReadLeaseKeys(msgspec.Struct, Query[list[tuple[bytes, int]] | None], frozen=True, gc=False):
    """List the keys of these leases in these ranges of a data group, up to the first that exceeds `max_bytes`.

    Answer: a list of (key, lease); None if this group lacks a part of the ranges.
    """

    leases: tuple[LeaseId, ...]
    ranges: tuple[KeyRange, ...]
    max_bytes: int


class TtlLeases(msgspec.Struct, frozen=True, gc=False):
    """The result of `ReadTtlLeases`. `rest`: the `start` of the next query; b"": there are no more leases."""

    ids: tuple[LeaseId, ...]
    rest: bytes


class ReadTtlLeases(msgspec.Struct, Query[TtlLeases], frozen=True, gc=False):
    """List the TTL leases without an early end among the next `limit` leases. Since command version 17."""

    start: bytes  # b"": begin with the first lease.
    limit: int
