"""Ostraka's Nodes service: lists the nodes with the placement of replicas, and drains and removes nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from msgspec.structs import asdict

from ostraka.api import etcd
from ostraka.api.findings import find
from ostraka.database.cluster import lineage, nodes
from ostraka.database.cluster.placement import replica_counts
from ostraka.database.commands import (
    Failure,
    ListNodes,
    Node,
    NodeState,
    Reply,
    SetNodeState,
)
from ostraka.database.features import Feature
from ostraka.model.ids import SECOND, NodeId
from ostraka.model.placement import ReplicaState
from ostraka.model.printed_ids import read_id
from ostraka.node.basics.rejections import REPLACE_KEYSPACE_ADVICE
from ostraka.node.placement.findings import missing_replicas, state_of, stuck_nodes
from ostraka.node.placement.overview import UNKNOWN_FREE_BYTES, Overview
from ostraka.server.monitoring.actors import Actor
from ostraka.server.monitoring.status import node_statuses
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import feature_refusal, read_index_for_root
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, Propose, Result, Steps
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status

_SERVICE: Final = "/ostraka.v1.Nodes"
_CHANGES: Final = {NodeState.ACTIVE: "stop draining", NodeState.DRAINING: "drain", NodeState.REMOVED: "remove"}


class NodesService:
    """The Nodes service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member

    def register(self, methods: Methods) -> None:
        methods.unary(f"{_SERVICE}/List", self.list, lambda rpc, _: ServedBy.LEARNERS)
        methods.unary(f"{_SERVICE}/Drain", self.drain)
        methods.unary(f"{_SERVICE}/Remove", self.remove)

    def list(self, rpc: Rpc, request: etcd.NodeListRequest) -> Steps[Result]:
        """List the nodes, the placed groups, and all findings."""
        if request.linearizable:
            yield from read_index_for_root(rpc)
        overview = overview_of(self.member)
        groups = [*_groups(overview)]
        response = etcd.NodeListResponse(
            nodes=_nodes(overview, Counter(group.leader for group in groups)),
            groups=groups,
            findings=map(asdict, find(node_statuses(self.member, for_root=True))),
        )
        return self.member.packer.header(0) + bytes(response.SerializeToString())

    def drain(self, rpc: Rpc, request: etcd.NodeDrainRequest) -> Steps[Result]:
        """Begin or cancel the draining of a node."""
        node = yield from self._find(rpc, request.node)
        first = overview_of(self.member).nodes.get(node.machine)
        if request.cancel and node.machine != node.id and first is not None and first.is_draining:
            return refusal(f"its whole server drains: cancel the draining of {first.name}")
        return (
            yield from self._set_state(Actor(rpc), node, NodeState.ACTIVE if request.cancel else NodeState.DRAINING)
        )

    def remove(self, rpc: Rpc, request: etcd.NodeRemoveRequest) -> Steps[Result]:
        """Remove a data node, or begin to drain it."""
        node = yield from self._find(rpc, request.node)
        overview = overview_of(self.member)
        if node.is_member:
            drain = "`ostraka node drain`, and then " if overview.alive([node.id]) else ""
            return refusal(f"this is a member: run {drain}`ostraka member remove {node.id:x}`")
        if additional := [other for other, view in overview.nodes.items() if view.node.machine == node.id != other]:
            return refusal(f"its further processes would end with it: first remove {overview.names(additional)}")
        can_go = node.id not in overview.ring.holders and _can_go(overview, node)
        can_go = can_go or node.state is NodeState.REMOVED or node.id in lineage.forked_nodes(self.member.group.table)
        return (yield from self._set_state(Actor(rpc), node, NodeState.REMOVED if can_go else NodeState.DRAINING))

    def _find(self, rpc: Rpc, name: str) -> Steps[Node]:
        """The node with this id or name. A removed one counts only if no other has its name."""
        yield from read_index_for_root(rpc)
        require_placement(self.member)
        listed: dict[NodeId, Node] = {info.id: info for info in self.member.read(ListNodes())}
        by_id = lineage.forked_nodes(self.member.group.table) | listed
        node = read_id(name, by_id)
        matches = [by_id[node]] if node else [info for info in by_id.values() if info.name == name != ""]
        current = [info for info in matches if info.state is not NodeState.REMOVED]
        if not matches:
            raise CallRefused(nodes.unknown(name))
        if len(current) > 1:
            raise CallRefused(refusal("several nodes have this name: give the id that `ostraka nodes` shows"))
        return (current or matches)[0]

    def _set_state(self, actor: Actor, node: Node, state: NodeState) -> Steps[Result]:
        overview = overview_of(self.member)
        if state is NodeState.DRAINING and (
            reason := _absence_blocker(overview, node)
            or _drain_blocker(overview, node)
            or _ring_blocker(overview, node)
        ):
            return refusal(reason)
        active = sum(other.state is NodeState.ACTIVE for other in self.member.read(ListNodes()))
        done: Reply = yield Propose(SetNodeState(node.id, state, active))
        if done == nodes.FEWER_ACTIVE:
            return (yield from self._set_state(actor, node, state))
        if isinstance(done, Failure):
            return done
        kind, name = "member" if node.is_member else "node", self.member.host.timeline.name(node.id)
        actor.record(kind, f"{_CHANGES[state]} the {kind} {name}")
        response = etcd.NodeChangeResponse(id=node.id, removed=state is NodeState.REMOVED)
        return self.member.packer.header(0) + bytes(response.SerializeToString())


def overview_of(member: Member) -> Overview:
    """The nodes and groups, as this member sees them."""
    return member.keyspaces.placer.overview()


def require_placement(member: Member) -> None:
    """Raise CallRefused if this cluster must keep a replica of everything on every member."""
    if refused := feature_refusal(member, Feature.PLACEMENT):
        raise CallRefused((Status.FAILED_PRECONDITION, refused.message))


def refusal(reason: str, status: Status = Status.FAILED_PRECONDITION) -> Refusal:
    return status, f"ostraka: {reason}; nothing was done"


def _can_go(overview: Overview, node: Node) -> bool:
    """True if a node is drained, or if it is down, and its groups have a quorum without it."""
    held = [placement for placement in overview.placements.groups.values() if node.id in placement.nodes]
    if overview.alive([node.id]):
        return not held and node.state is NodeState.DRAINING  # An active node could get a replica at any moment.
    return all(
        2 * len(overview.alive(side)) > len(side) for placement in held for side in (placement.source, placement.target)
    )


def _drain_blocker(overview: Overview, node: Node) -> str:
    """The reason why this node and its additional processes could not give all their replicas away, or ""."""
    leaving = {node.id, *[other for other, view in overview.nodes.items() if view.node.machine == node.id]}
    others = [view for view in overview.nodes.values() if view.takes_replicas and view.node.id not in leaving]
    machines = len({view.node.machine for view in others})
    for keyspace in overview.placed_keyspaces:
        replicas = overview.placements.keyspaces[keyspace.number].replicas
        for placement in [overview.placements.groups[group] for group in keyspace.groups]:
            if leaving.intersection(placement.nodes) and not overview.may_have_quorum(placement):
                return (
                    f"group {placement.group} of the keyspace {keyspace.name} has no quorum, so it can't move: start "
                    f"{overview.names(placement.nodes)}; if disks are lost, {REPLACE_KEYSPACE_ADVICE}"
                )
            if leaving.intersection(placement.target) and machines < min(replicas, len(placement.target)):
                return (
                    f"too few machines would be left for the replicas of the keyspace {keyspace.name}: first add a "
                    f"node, or lower their number with `ostraka keyspace update {keyspace.name} --replicas N`"
                )
    return ""


def _absence_blocker(overview: Overview, node: Node) -> str:
    """The refusal for a silent node with buckets, or "". It comes first: once they are dropped, no drain is needed."""
    if node.id in overview.ring.holders and not overview.alive([node.id]):
        return (
            "it stores buckets, and does not answer: start it, or, if its disk is lost, run "
            f"`ostraka bucket ring --drop {node.id:x}`"
        )
    return ""


def _ring_blocker(overview: Overview, node: Node) -> str:
    """The reason why this node could not hand its buckets over, or ""."""
    ring = overview.ring
    if node.id not in ring.holders:
        return ""
    # A server that was just added joins the ring some seconds later. The handover then waits for it.
    active = {
        other for other, view in overview.nodes.items() if view.node.machine == other and state_of(view) == "active"
    }
    owners = active.difference(ring.left).union(ring.holders) - {node.id}
    others = [owner for owner in owners if owner in overview.nodes and overview.nodes[owner].takes_replicas]
    if any(len(others) < bucket.min_replicas for bucket in overview.buckets):
        return "too few nodes would be left for the replicas of the buckets: first add a node"
    return ""


def _nodes(overview: Overview, leaders: Counter[NodeId]) -> Iterator[Any]:
    replicas, ring, stuck = replica_counts(overview.placements), overview.ring.holders, stuck_nodes(overview)
    for view in sorted(overview.nodes.values(), key=lambda view: (view.node.zone, view.name)):
        node = view.node
        yield etcd.NodeInfo(
            id=node.id,
            name=node.name,
            zone=node.zone,
            machine=node.machine,
            member=node.is_member,
            state=state_of(view),
            client_urls=node.client_urls,
            replicas=replicas[node.id],
            leaders=leaders[node.id],
            bytes=view.size,
            free_bytes=0 if view.free_bytes == UNKNOWN_FREE_BYTES else view.free_bytes,
            silent_seconds=0 if overview.alive([node.id]) else view.silence // SECOND,
            draining=view.is_draining,
            stores_buckets=node.id in ring,
            obstacle=stuck.get(node.id, ""),
        )


def _groups(overview: Overview) -> Iterator[Any]:
    missing = missing_replicas(overview)
    for keyspace in overview.placed_keyspaces:
        for group in keyspace.groups:
            placement, usage = overview.placements.groups[group], overview.usage_of(group)
            yield etcd.GroupPlacement(
                id=group,
                keyspace=keyspace.name,
                wanted=overview.placements.keyspaces[keyspace.number].replicas,
                nodes=placement.nodes,
                joining=placement.nodes_in(ReplicaState.JOINING),
                leaving=placement.nodes_in(ReplicaState.LEAVING),
                leader=usage.leader if overview.alive([usage.leader]) else 0,
                bytes=usage.size,
                missing=missing[group],
                reason=placement.reason,
            )
