"""Commands that grant, renew and end leases, and their replies."""

from __future__ import annotations

from ostraka.database.commands.base import Command, LeaseId, Reply, Unsigned


class LeaseGrant(Command, frozen=True, tag=10):
    """Create a lease of `ttl` seconds. Errors: the id is 0; the lease exists already; the TTL is too large."""

    id: LeaseId
    ttl: int


class TtlLeaseGrant(LeaseGrant, frozen=True, tag=131):
    """Create a lease that ends soon after its last key: see `database.lease`. Since version 17."""

    key_ttl: Unsigned  # The TTL of its keys. The client may put more keys while the lease has this many seconds left.


class LeaseGranted(Reply, frozen=True, tag=10):
    """The result of a `LeaseGrant`. `ttl`: the granted seconds. `revision`: the store's current one."""

    revision: int
    ttl: int


class LeaseRevoke(Command, frozen=True, tag=11):
    """Revoke a lease and delete all its keys in one revision. Error: the lease doesn't exist."""

    id: LeaseId


class LeaseRevoked(Reply, frozen=True, tag=11):
    """The result of a `LeaseRevoke`. If the lease had keys, `revision` is that of their deletion."""

    revision: int


class LeaseRenew(Command, frozen=True, tag=12):
    """Renew these leases: each lasts a whole TTL from now. One command carries many clients' keep-alives."""

    ids: tuple[LeaseId, ...]


class LeaseRenewed(Reply, frozen=True, tag=12):
    """The result of a `LeaseRenew`. `ttls`: each lease's TTL in seconds, 0 if the lease doesn't exist."""

    revision: int
    ttls: tuple[int, ...]


class LeaseExpire(Command, frozen=True, tag=13):
    """Revoke those of these leases whose deadline is not after the entry's cluster time, each in a revision of its own.

    Without ids, the command only records the current cluster time, which is in its entry.
    """

    ids: tuple[LeaseId, ...] = ()


class LeaseExpired(Reply, frozen=True, tag=13):
    """The result of a `LeaseExpire`. `expired`: the leases that were due, and are now revoked."""

    revision: int
    expired: tuple[LeaseId, ...]


class LeasesOver(Command, frozen=True, tag=130):
    """With PBFT: by its submitter's clock, these leases have had no renewal for a whole TTL. Since version 13."""

    ids: tuple[LeaseId, ...]
    applied: Unsigned  # The last entry that the submitter has seen.


class MarkClock(Command, frozen=True, tag=135):
    """Store a reading of the wall clock in a keyspace's `lease_clock`. Only the logs of version 17 have it."""

    stamp: int  # The cluster time of an entry before the reading.
    time: int  # Nanoseconds since 1970.
    counts_downtime: bool = False  # First advance the clock by the downtime since the last reading.


class MarkBootClock(MarkClock, frozen=True, tag=136):
    """Store a reading of the wall clock, and of a clock that can't be set. Since version 18."""

    boot: bytes = b""  # See `system.clocks.boot_id`.
    uptime: int = 0  # Nanoseconds since that boot.


class LeaseTimeToLive(Command, frozen=True, tag=14):
    """Read a lease's remaining time. This read goes through the log, since the cluster time is in the entries."""

    id: LeaseId
    keys: bool = False


class LeaseTimeLeft(Reply, frozen=True, tag=14):
    """The result of a `LeaseTimeToLive`. `remaining`: seconds until the deadline, rounded down; -1: no such lease."""

    revision: int
    remaining: int
    granted: int = 0
    keys: tuple[bytes, ...] = ()  # The lease's keys, if they were requested.
