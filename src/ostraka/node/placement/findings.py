"""The state of the placement in an operator's words."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from ostraka.api.finding_kinds import FindingKind
from ostraka.api.monitoring import Finding
from ostraka.buckets.placement import PARTITIONS, Owners
from ostraka.buckets.placement import Placement as BucketPlacement
from ostraka.model.buckets import Bucket
from ostraka.model.ids import GroupId, NodeId
from ostraka.model.placement import DEFAULT_REPLICAS, Placement, ReplicaState
from ostraka.node.basics.rejections import REPLACE_KEYSPACE_ADVICE
from ostraka.node.placement.overview import FULL_SHARE, Contact, NodeView, Overview
from ostraka.node.placement.planner import blockers
from ostraka.node.placement.ring import dead_owners

NODE_STATES: Final = ("active", "full", "draining", "silent", "dead")
MAX_NAMED_KEYSPACES: Final = 8

_CHECK: Final = "check the process and the network of"  # A silent node may run, and only be cut off.


def state_of(view: NodeView) -> str:
    """One of `NODE_STATES`."""
    if view.contact is not Contact.ALIVE:
        return view.contact.value
    if view.is_draining:
        return "draining"
    return "full" if view.free_share() < FULL_SHARE else "active"


def missing_replicas(overview: Overview) -> dict[GroupId, int]:
    """For each placed group, the number of wanted replicas that don't exist, are incomplete, or don't answer.

    A single server promises no redundancy, so a group that began there, and has no other machine, wants one replica.
    """
    placements, missing = overview.placements, {}
    is_single = len({view.node.machine for view in overview.nodes.values()}) == 1
    for keyspace in overview.placed_keyspaces:
        for placement in [placements.groups[group] for group in keyspace.groups]:
            wanted = 1 if is_single and len(placement.founders) == 1 else placements.keyspaces[keyspace.number].replicas
            missing[placement.group] = max(wanted - len(overview.intact(placement.group, placement.source)), 0)
    return missing


def stuck_nodes(overview: Overview) -> dict[NodeId, str]:
    """The full and the draining nodes that can give no more data away, each with the reason."""
    nodes = overview.nodes.items()
    return blockers(overview, [node for node, view in nodes if view.is_draining or state_of(view) == "full"])


def problems(overview: Overview, unheard: Collection[NodeId] = ()) -> Iterator[Finding]:
    """All problems of the placement, the worst first.

    `unheard`: the nodes whose links don't work. If no group is placed, the overview knows only of closed connections.
    """
    groups = overview.placements.groups
    yield from _stranded(overview)
    yield from _refusing_buckets(overview, unheard)
    yield from _weak_buckets(overview)
    if not groups and not overview.has_data_nodes:
        return
    if overview.is_cut_off:
        advice = "check their processes and the network; with a quorum, remove lost ones with `ostraka node remove`"
        yield Finding(
            FindingKind.PLACEMENT, "most nodes don't report to the answering member, so no replica is moved", advice
        )
        return
    lost = [group for group in groups if _lacks_quorum(overview, groups[group])]
    if down := [group for group in lost if _absent(overview, [group])]:
        advice = f"{_CHECK} {_absent(overview, down)}; if disks are lost, {REPLACE_KEYSPACE_ADVICE}"
        yield Finding(FindingKind.QUORUM, f"there is no quorum in {_keyspaces(overview, down)}", advice, outage=True)
    if given_up := [
        group for group in lost if group not in down and not overview.nodes.keys() >= {*groups[group].nodes}
    ]:
        what = f"there is no quorum in {_keyspaces(overview, given_up)} without the removed nodes"
        yield Finding(FindingKind.LOST, what, REPLACE_KEYSPACE_ADVICE, outage=True)
    if weak := [group for group, count in missing_replicas(overview).items() if count and group not in lost]:
        if absent := _absent(overview, weak):
            advice = f"{_CHECK} {absent}; after --repair-after, other machines with room get them"
        else:
            advice = "other machines with room get them: add one if there is none, or lower the keyspace's --replicas"
        yield Finding(FindingKind.REPLICAS, f"replicas are missing in {_keyspaces(overview, weak)}", advice)
    if crowded := [group for group in groups if group not in lost and _depends_on_a_zone(overview, groups[group])]:
        advice = "wait until replicas have moved to the other zones, whose nodes must run and have room"
        yield Finding(FindingKind.PLACEMENT, f"the loss of one zone would stop {_keyspaces(overview, crowded)}", advice)
    for node in dead_owners(overview) if overview.buckets else ():
        name = overview.name(node)
        advice = f"{_CHECK} {name}; if its disk is lost, `ostraka bucket ring --drop {node:x}` restores them"
        state = "has stalled" if node in overview.degraded else "is dead"
        yield Finding(FindingKind.REPLICAS, f"copies of buckets are missing, since {name} {state}", advice)
    for node, reason in stuck_nodes(overview).items():
        what = f"{overview.name(node)} is {state_of(overview.nodes[node])}, and {reason}"
        yield Finding(
            FindingKind.PLACEMENT, what, "start or add a node, free space on a full disk, or delete data or a keyspace"
        )
    for node in sorted({node for _, node in overview.stalled if node in overview.nodes}):
        what = f"a move to {overview.name(node)} has made no progress, and is tried again later"
        yield Finding(
            FindingKind.PLACEMENT, what, "check its disk, and that it reaches the peer URLs of all other nodes"
        )
    gone = [node for node, view in overview.nodes.items() if view.contact is Contact.DEAD and not view.node.is_member]
    if dead := [node for node in gone if node not in overview.degraded]:
        advice = "start them, or run `ostraka node remove` for each; until then, an upgrade can't end"
        yield Finding(FindingKind.DOWN, f"these data nodes are dead: {overview.names(dead)}", advice)
    if stalled := [node for node in gone if node in overview.degraded]:
        advice = "check their disks and processes; until they recover, an upgrade can't end"
        yield Finding(FindingKind.DOWN, f"these data nodes have stalled: {overview.names(stalled)}", advice)


def _refusing_buckets(overview: Overview, unheard: Collection[NodeId]) -> Iterator[Finding]:
    """Buckets that refuse some keys. Each key needs its own owners, so a majority of the members is not enough."""
    alive = set(overview.alive(overview.ring.holders)).difference(unheard)
    absent = overview.ring.holders - alive
    if not absent:
        return
    placement = BucketPlacement(overview.ring)
    for bucket in [bucket for bucket in overview.buckets if not bucket.works_without_owners]:
        refusing = [owners for owners in placement.layout(bucket) if not _has_quorums(bucket, owners, alive)]
        if needed := absent.intersection(node for owners in refusing for node in owners.everyone):
            share = f"about {100 * len(refusing) / PARTITIONS:.0f} % of its keys"
            what = f"the bucket {bucket.name} refuses requests for {share}, since too few of their owners answer"
            advice = f"{_CHECK} {overview.names(needed)}; if a disk is lost, run `ostraka bucket ring --drop ID`"
            yield Finding(FindingKind.QUORUM, what, advice, outage=True)


def _has_quorums(bucket: Bucket, owners: Owners, alive: set[NodeId]) -> bool:
    """True if these nodes can serve a partition with the bucket's quorums. Hints count only for W."""
    hint_keepers = len(alive.intersection(owners.fallbacks)) if bucket.sloppy else 0
    return owners.are_quorum(max(bucket.read, bucket.durable_write, bucket.write - hint_keepers), alive)


def _weak_buckets(overview: Overview) -> Iterator[Finding]:
    """Buckets with too few replicas, by the rule of `missing_replicas`."""
    members = len(overview.ring.members)
    is_single = len({view.node.machine for view in overview.nodes.values()}) == 1
    for bucket in overview.buckets:
        current = min(bucket.replicas, members)
        wanted = bucket.wanted_replicas or bucket.replicas
        what = f"replicas are missing in the bucket {bucket.name}, which has {current}"
        update = f"`ostraka bucket update {bucket.name} --replicas"
        if current < min(wanted, members):
            advice = f"run {update} {wanted}`, with higher quorums if reads must see all earlier writes"
            yield Finding(
                FindingKind.REPLICAS, f"{what} of {wanted}, since its quorums would not overlap with more", advice
            )
        elif current < wanted and not (is_single and bucket.min_replicas == 1):
            yield Finding(
                FindingKind.REPLICAS, f"{what} of {wanted}", f"add machines to the ring, or run {update} {current}`"
            )
        elif not bucket.wanted_replicas and current < min(DEFAULT_REPLICAS, members):
            advice = f"once all nodes are upgraded, run {update} {DEFAULT_REPLICAS}`, or give {current} to keep it so"
            yield Finding(FindingKind.REPLICAS, f"{what}, and does not grow with the cluster", advice)


def _lacks_quorum(overview: Overview, placement: Placement) -> bool:
    """True if too few replicas are alive. A new one may seem to complete the quorum, but gets no data without it."""
    group, joining = placement.group, placement.nodes_in(ReplicaState.JOINING)
    has_stalled = any((group, node) in overview.stalled for node in joining)
    leader = overview.usage_of(group).leader
    has_leader = overview.alive([leader])
    empty = {node for node in overview.alive(joining) if overview.nodes[node].progress.get(group) == 0}
    sides = placement.source, placement.target
    has_too_few = all(2 * len({*overview.intact(group, side)} - empty) <= len(side) for side in sides)
    # If removed nodes still ran, there would be a leader. It may be one of them.
    if has_too_few and not has_leader and (not leader or leader in overview.nodes):
        return True
    return not overview.may_have_quorum(placement) or (has_stalled and not has_leader)


def _depends_on_a_zone(overview: Overview, placement: Placement) -> bool:
    """True if one zone has half of a group's replicas, and the cluster has enough zones to avoid that."""
    views, nodes = overview.nodes, placement.source
    zones = {view.node.zone for view in views.values() if view.takes_replicas and view.contact is not Contact.DEAD}
    most = max(Counter(views[node].node.zone for node in nodes if node in views).values(), default=0)
    return 2 * most >= len(nodes) > 2 * math.ceil(len(nodes) / max(len(zones), 1))


def _stranded(overview: Overview) -> Iterator[Finding]:
    """Keyspaces with a group whose undamaged replicas are no quorum. A damaged one may not know its configuration."""
    for keyspace in overview.placed_keyspaces:
        for group in keyspace.groups:
            nodes = overview.placements.groups[group].source
            damaged = set(overview.alive(nodes)).difference(overview.intact(group, nodes))
            if damaged and 2 * len(damaged) >= len(nodes) and not overview.alive([overview.usage_of(group).leader]):
                what = f"the keyspace {keyspace.name} has too few replicas to repair the log of"
                yield Finding(
                    FindingKind.LOST, f"{what} {overview.names(damaged)}", REPLACE_KEYSPACE_ADVICE, outage=True
                )
                break


def _absent(overview: Overview, groups: Sequence[GroupId]) -> str:
    nodes = {node for group in groups for node in overview.placements.groups[group].source if node in overview.nodes}
    return overview.names(nodes.difference(overview.alive(nodes)))


def _keyspaces(overview: Overview, groups: Sequence[GroupId]) -> str:
    """The keyspaces with these groups, such as "the keyspace orders (2 of 5 groups)"."""
    counts = [(keyspace, len(set(groups).intersection(keyspace.groups))) for keyspace in overview.placed_keyspaces]
    names = [
        keyspace.name
        if count == len(keyspace.groups)
        else f"{keyspace.name} ({count} of {len(keyspace.groups)} groups)"
        for keyspace, count in counts
        if count
    ]
    rest = f" and {len(names) - MAX_NAMED_KEYSPACES} more" if len(names) > MAX_NAMED_KEYSPACES else ""
    return f"the keyspace{'s' if names[1:] else ''} {', '.join(names[:MAX_NAMED_KEYSPACES])}{rest}"
