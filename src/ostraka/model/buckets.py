"""Buckets: the settings of each one, and the ring that places the data of all on the members.

The default group stores both, so all members agree on them. A member that is cut off continues with those that it knew
last.
"""

from __future__ import annotations

from enum import StrEnum

import msgspec

from ostraka.model.ids import Count, Duration, NodeId


class ValueType(StrEnum):
    """The type of all values in a bucket, or of a field in a map. It decides how concurrent changes are merged."""

    GROW_ONLY_COUNTER = "grow-only-counter"
    COUNTER = "counter"
    BOUNDED_COUNTER = "bounded-counter"
    ENABLE_WINS_FLAG = "flag"
    DISABLE_WINS_FLAG = "disable-wins-flag"
    ADD_WINS_SET = "set"
    REMOVE_WINS_SET = "remove-wins-set"
    MULTI_VALUE_REGISTER = "register"
    LAST_WRITER_WINS_REGISTER = "last-writer-wins-register"
    MAP = "map"


class BucketBasics(msgspec.Struct, frozen=True, array_like=True):
    """The fields of a bucket that all command versions have. A request can name other quorums than these."""

    name: str
    number: Count  # Its number, from 1. Never used again after the bucket was deleted.
    type: ValueType
    replicas: int  # N: the number of members that store each key.
    read: int  # R: the number of replicas that must answer a read.
    write: int  # W: the number of replicas that must accept a write.
    durable_write: int  # The number of replicas whose disks must have a write. At least 1, at most W.
    sloppy: bool = True  # True if hints for owners that can't be reached count for W.


class WantedCopies(msgspec.Struct, frozen=True, array_like=True):
    """The numbers that the operator has asked for. `Bucket.fitted` derives the current ones."""

    min_replicas: int  # N when it was last set. A smaller ring does not lower N below it.
    replicas: int = 0  # 0: the bucket is older than command version 15, and keeps its N.
    read: int = 0  # 0: a majority.
    write: int = 0  # 0: a majority.
    durable_write: int = 0  # 0: W.


class EarlierSettings(msgspec.Struct, frozen=True, array_like=True):
    """The settings under which the members of `Ring.before` have stored a bucket."""

    replicas: int
    read: int
    available: bool  # True if a member may still use sloppy quorums.
    unavailable: bool  # True if a member may not know of them. After several updates, both can be true.
    # The lowest and the highest durable W since the last handover. Before command version 16, only the highest one.
    durable_write: int | tuple[int, int] = 1

    @property
    def lowest_durable_write(self) -> int:
        return 1 if isinstance(self.durable_write, int) else self.durable_write[0]

    @property
    def highest_durable_write(self) -> int:
        return self.durable_write if isinstance(self.durable_write, int) else self.durable_write[1]


class FormerTtl(msgspec.Struct, frozen=True, array_like=True):
    """A TTL that applied between two times of day. What expired under it stays expired."""

    ttl: Duration
    since: int
    until: int


class Bucket(BucketBasics, frozen=True):
    """A keyspace without a leader. Its settings change only together with the ring's epoch."""

    available: bool = False  # True if it has sloppy quorums: each member of the ring accepts all reads and writes.
    ttl: Duration = 0  # A key expires this long after its last write; 0: never.
    ttl_since: int = 0  # The time of day at which it got a TTL. Earlier writes count from then.
    even: bool = False  # True if its partitions are placed in even shares. It never changes.
    wanted: WantedCopies | None = None
    earlier: EarlierSettings | None = None  # Only until the handover after a change of the settings has ended.
    former_ttl: FormerTtl | None = None  # Of all former TTLs, the one under which the latest writes have expired.

    @property
    def has_expiry(self) -> bool:
        """True if rows may be expired."""
        return self.ttl > 0 or self.former_ttl is not None

    @property
    def min_replicas(self) -> int:
        return self.replicas if self.wanted is None else self.wanted.min_replicas

    @property
    def wanted_replicas(self) -> int:
        """N in a ring that is large enough; 0: it was set before command version 15, perhaps by default."""
        return 0 if self.wanted is None else self.wanted.replicas

    @property
    def fewest_copies(self) -> int:
        """The number of disks that certainly have a write that was acknowledged with the bucket's quorums."""
        return 1 if self.available or self.earlier is not None else self.durable_write

    @property
    def has_stand_ins(self) -> bool:
        """True if members may have acknowledged writes that no owner has."""
        return self.available or (self.earlier is not None and self.earlier.available)

    @property
    def works_without_owners(self) -> bool:
        """True if a member may serve a key without its owners. They must all know that, or none would ask for hints."""
        return self.available and not (self.earlier is not None and self.earlier.unavailable)

    @property
    def lowest_durable_write(self) -> int:
        """The lowest durable W of the writes that some owners may still lack."""
        if self.earlier is None:
            return self.durable_write
        return min(self.durable_write, self.earlier.lowest_durable_write)

    def as_earlier(self, with_lowest: bool = False) -> EarlierSettings:
        """The settings to respect during the handover, if these ones are replaced. One may be running already."""
        first = self.earlier or self
        read = max(first.read, self.read)
        highest = max(self.durable_write, 0 if self.earlier is None else self.earlier.highest_durable_write)
        durable_write = (self.lowest_durable_write, highest) if with_lowest else highest
        return EarlierSettings(first.replicas, read, self.has_stand_ins, not self.works_without_owners, durable_write)

    def with_ttl(self, ttl: Duration, wall_clock: int) -> Bucket:
        """The bucket with this TTL from this time of day on."""
        if ttl == self.ttl:
            return self
        if not self.ttl:
            return msgspec.structs.replace(self, ttl=ttl, ttl_since=wall_clock)
        former, last_expired = self.former_ttl, wall_clock - self.ttl
        if last_expired >= self.ttl_since and (former is None or last_expired > former.until - former.ttl):
            former = FormerTtl(self.ttl, self.ttl_since, wall_clock)
        return msgspec.structs.replace(self, ttl=ttl, former_ttl=former)

    def with_strict_quorums(self) -> Bucket:
        """The settings for a request that needs its quorum of owners, while others may still use stand-ins."""
        return msgspec.structs.replace(self, available=False, earlier=self.as_earlier())

    def fitted(self, members: int) -> Bucket:
        """The bucket with its replicas and quorums for a ring of this size."""
        wanted = self.wanted
        if wanted is None:
            return self
        bucket = self._with_replicas(wanted, wanted.min_replicas)
        for replicas in range(wanted.min_replicas + 1, min(wanted.replicas, members) + 1):
            larger = self._with_replicas(wanted, replicas)
            if bucket.read + bucket.durable_write > bucket.replicas and larger.read + larger.durable_write <= replicas:
                break  # Reads would miss earlier writes. Only an operator may decide that.
            bucket = larger
        return bucket

    def _with_replicas(self, wanted: WantedCopies, replicas: int) -> Bucket:
        majority = replicas // 2 + 1
        write = wanted.write or majority
        return msgspec.structs.replace(
            self,
            replicas=replicas,
            read=wanted.read or majority,
            write=write,
            durable_write=wanted.durable_write or write,
        )


class RingMember(msgspec.Struct, frozen=True, array_like=True):
    """A member that stores buckets' data."""

    member: NodeId
    domain: str = ""  # The failure domain, such as a rack. Replicas are in different domains if there are enough.


class Ring(msgspec.Struct, frozen=True, array_like=True):
    """The members that store buckets' data. `buckets.placement` computes the owners of each key from it."""

    epoch: Count  # Increased by each change.
    members: tuple[RingMember, ...]
    # The members of the epoch before, until they have handed over all data; then empty. Meanwhile, reads and writes
    # need a quorum of the old and one of the new owners.
    before: tuple[RingMember, ...] = ()
    # Members that have left the ring. They join it again only on request.
    left: tuple[NodeId, ...] = ()
    # The members whose disks are lost. The others do not wait for their data.
    lost: tuple[NodeId, ...] = ()

    @property
    def holders(self) -> set[NodeId]:
        """The members that store data now."""
        return {member.member for member in (*self.members, *self.before)}.difference(self.lost)
