"""Placement: the members that own a key.

Follows:  Thaler and Ravishankar, "Using Name-Based Mappings to Increase Hit Rates" (1998), highest random weight;
          DeCandia et al., "Dynamo", SOSP '07, §4.3 "preference lists", §6.2 strategy 3 (partitions of equal size).
Departs:  no table of partitions is stored. Each member computes the same owners from the ring's document.

A key's position is the hash of its name. The first bits are its partition, and each partition has its own owners.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from hashlib import blake2b
from typing import Final

from ostraka.model.buckets import Bucket, Ring, RingMember
from ostraka.model.ids import NodeId

PARTITION_BITS: Final = 6
PARTITIONS: Final = 1 << PARTITION_BITS
"""The number of partitions of each bucket. It can never change, because sessions and replicas store partitions."""


_EMPTY_HASH: Final = blake2b(digest_size=8)  # A copy is faster than a new one.


def short_hash(data: bytes) -> bytes:
    """A hash of 64 bits."""
    state = _EMPTY_HASH.copy()
    state.update(data)
    return state.digest()


@lru_cache(maxsize=16)  # Each request needs it several times.
def position_of(key: bytes) -> bytes:
    """The position of a key in its bucket."""
    return short_hash(key)


def partition_of(key: bytes) -> int:
    """The partition of a key, from 0."""
    return position_of(key)[0] >> (8 - PARTITION_BITS)


@dataclass
class Owners:
    """The members that store a partition of a bucket."""

    now: tuple[NodeId, ...]
    before: tuple[NodeId, ...]  # While the ring changes: the owners before the change; otherwise empty.
    everyone: tuple[NodeId, ...]  # All members that must get each write, sorted.
    fallbacks: tuple[NodeId, ...]  # Other members of the ring, which can keep hints. The first is the best one.
    replicas: int = 0  # N. It limits each quorum, since a request may be older or newer than the setting.
    replicas_before: int = 0

    @property
    def coordinators(self) -> tuple[NodeId, ...]:
        """The members that coordinate requests: those that have had the data since before the current change."""
        return self.before or self.now

    def are_quorum(self, count: int, nodes: set[NodeId]) -> bool:
        """True if the nodes include `count` owners; while the ring changes, also `count` earlier ones. (Raft §6)"""
        if self.before and not _has_enough(nodes, self.before, min(count, self.replicas_before)):
            return False
        return _has_enough(nodes, self.now, min(count, self.replicas))

    def have_data(self, count: int, nodes: set[NodeId]) -> bool:
        """True if the nodes include `count` coordinators."""
        return _has_enough(nodes, self.coordinators, min(count, self.replicas_before if self.before else self.replicas))


def _has_enough(nodes: set[NodeId], owners: tuple[NodeId, ...], count: int) -> bool:
    return len(owners) > 0 and sum(owner in nodes for owner in owners) >= count


def preference(members: Iterable[RingMember], partition: int) -> list[NodeId]:
    """All members in the order in which they should own a partition. The first ones are in different failure domains.

    A member without a domain is a domain of its own.
    """
    ranked = sorted(members, key=lambda member: _weight(partition, member.member), reverse=True)
    first: dict[str | int, RingMember] = {}
    for candidate in ranked:
        first.setdefault(candidate.domain or candidate.member, candidate)
    chosen = [member.member for member in first.values()]
    return chosen + [member.member for member in ranked if member.member not in chosen]


def _weight(partition: int, member: NodeId) -> bytes:
    return short_hash(b"%d %d" % (partition, member))


@lru_cache(maxsize=32)
def preferences(members: tuple[RingMember, ...], replicas: int, even: bool) -> Sequence[Sequence[NodeId]]:
    """The preference list of each partition. Its first `replicas` members are the owners.

    Random weights give uneven shares. With `even`, partitions then move from the fullest members to the emptiest ones,
    until the shares differ by at most one, or the failure domains allow no further move.
    """
    lists = [preference(members, partition) for partition in range(PARTITIONS)]
    domains = {member.member: member.domain or member.member for member in members}
    while even and _move_one(lists, replicas, domains):
        pass
    return lists


def _move_one(lists: list[list[NodeId]], replicas: int, domains: dict[NodeId, str | int]) -> bool:
    """Give one partition to a member that has at least two fewer than its owner. Returns False if none can move."""
    shares = Counter(node for order in lists for node in order[:replicas])
    emptiest_first = sorted(domains, key=lambda node: (shares[node], node))
    for donor in reversed(emptiest_first):
        takers = {node for node in domains if shares[node] <= shares[donor] - 2}
        moves = []
        for partition, order in enumerate(lists):
            if donor in order[:replicas]:
                others = [domains[node] for node in order[:replicas] if node != donor]
                for rank, taker in enumerate(order[replicas:], replicas):
                    if taker in takers and others.count(domains[taker]) <= others.count(domains[donor]):
                        moves.append((shares[taker] * len(domains) >= shares.total(), rank, partition))
        if moves:
            # A taker below the average comes first. Then the weights decide, so that similar rings get similar moves.
            _, rank, partition = min(moves)
            order = lists[partition]
            order[order.index(donor)], order[rank] = order[rank], donor
            return True
    return False


class Placement:
    """The owners of all partitions in one ring."""

    def __init__(self, ring: Ring) -> None:
        self.ring: Final = ring
        self._layouts: Final[dict[tuple[int, int, bool], list[Owners]]] = {}

    def layout(self, bucket: Bucket) -> list[Owners]:
        """The owners of each partition of a bucket."""
        settings = bucket.replicas, (bucket.earlier or bucket).replicas, bucket.even
        if settings not in self._layouts:
            self._layouts[settings] = self._compute(*settings)
        return self._layouts[settings]

    def _compute(self, replicas: int, replicas_before: int, even: bool) -> list[Owners]:
        layout = []
        earlier_orders = preferences(self.ring.before, replicas_before, even)
        for partition, order in enumerate(preferences(self.ring.members, replicas, even)):
            now = tuple(order[:replicas])
            before = tuple(earlier_orders[partition][:replicas_before])
            fallbacks = tuple([node for node in order[replicas:] if node not in before])
            layout.append(Owners(now, before, tuple(sorted({*now, *before})), fallbacks, replicas, replicas_before))
        return layout

    def possible_sole_holders(self, bucket: Bucket) -> set[NodeId]:
        """The members that may have the last copy of an acknowledged write: all its other disks may be lost."""
        if bucket.has_stand_ins:
            return self.ring.holders
        holders: set[NodeId] = set()
        for owners in self.layout(bucket):
            lost = [coordinator for coordinator in owners.coordinators if coordinator in self.ring.lost]
            if bucket.fewest_copies - len(lost) <= 1:
                holders.update(owners.coordinators)
        return holders.difference(self.ring.lost)

    def sole_holders(self, bucket: Bucket) -> set[NodeId]:
        """The members that have the last copy of a partition. New owners don't count before the handover has ended."""
        copies = [set(owners.coordinators).difference(self.ring.lost) for owners in self.layout(bucket)]
        return {min(holders) for holders in copies if len(holders) == 1}
