"""The planner of the buckets' ring: a pure function from an overview of the cluster to the next ring.

New nodes join the ring, and draining ones leave it. In a cluster with data nodes, full nodes leave it, too. They
join again when they have space.

A dead node stays until the operator drops it. It may only be cut off, and acknowledge writes with durable W = 1.

Evidence: tests/node/placement/test_ring.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence

from ostraka.buckets.placement import preferences
from ostraka.buckets.ring_changes import followed
from ostraka.model.buckets import Ring, RingMember
from ostraka.model.ids import NodeId
from ostraka.node.placement.overview import AMPLE_SHARE, FULL_SHARE, Contact, Overview


def next_ring(overview: Overview, candidates: Sequence[RingMember], everyone: Sequence[NodeId]) -> Ring | None:
    """The ring to propose now, or None. `followed` explains the arguments."""
    ring = overview.ring
    if overview.has_data_nodes:
        candidates = _with_space(overview, candidates)
    leaving: list[NodeId] = []
    for view in [overview.nodes[holder.member] for holder in ring.members if holder.member in overview.nodes]:
        is_full = overview.has_data_nodes and view.free_share() < FULL_SHARE and not _absent(overview)
        if (is_full or view.is_draining) and _can_spare(overview, [*leaving, view.node.id]):
            leaving.append(view.node.id)
    return followed(ring, candidates, everyone, leaving)


def dead_owners(overview: Overview) -> list[NodeId]:
    return [node for node in _absent(overview) if overview.nodes[node].contact is Contact.DEAD]


def leave_blocker(overview: Overview, node: NodeId) -> str:
    """The reason why this node can't hand over its part of the buckets now, or ""."""
    if absent := _absent(overview):
        return f"the handover of buckets waits for {overview.names(absent)}"
    return "" if _can_spare(overview, [node]) else "too few other nodes have room for the buckets"


def _absent(overview: Overview) -> list[NodeId]:
    return [node for node in sorted(overview.ring.holders) if node in overview.nodes and not overview.alive([node])]


def _can_spare(overview: Overview, nodes: Collection[NodeId]) -> bool:
    """True if the other members of the ring are enough for all replicas, and have space for them."""
    # A bucket that has grown with its cluster shrinks with it, but only because an operator drains nodes.
    may_shrink = all(node in overview.nodes and overview.nodes[node].is_draining for node in nodes)
    others = [holder for holder in overview.ring.members if holder.member not in nodes]
    needed = max([bucket.min_replicas if may_shrink else bucket.replicas for bucket in overview.buckets], default=1)
    return len(others) >= needed and not _overfilled(overview, others, FULL_SHARE)


def _with_space(overview: Overview, candidates: Sequence[RingMember]) -> list[RingMember]:
    """The candidates without the new ones that don't answer, or that would soon be full."""
    ring = overview.ring
    known = {holder.member for holder in ring.members}.union(ring.left)
    new = [
        candidate for candidate in candidates if candidate.member not in known and overview.alive([candidate.member])
    ]
    while new and (overfilled := _overfilled(overview, [*ring.members, *new], AMPLE_SHARE) - known):
        new = [candidate for candidate in new if candidate.member not in overfilled]
    return [candidate for candidate in candidates if candidate.member in known or candidate in new]


def _overfilled(overview: Overview, members: Sequence[RingMember], free_share: float) -> set[NodeId]:
    """The nodes that would gain partitions in a ring of these members, and keep less than this share free."""
    nodes = overview.nodes
    now, then = (_partitions(overview, holders) for holders in (overview.ring.members, members))
    size = sum(nodes[node].bucket_size for node in now if node in nodes) // now.total()
    gains = (then - now).items()
    return {node for node, count in gains if node in nodes and not nodes[node].has_space(count * size, free_share)}


def _partitions(overview: Overview, members: Sequence[RingMember]) -> Counter[NodeId]:
    replicas = max([bucket.replicas for bucket in overview.buckets], default=1)
    orders = preferences(tuple(members), replicas, all(bucket.even for bucket in overview.buckets))
    return Counter(node for order in orders for node in order[:replicas])
