"""The translation between the ids of replicas, which an engine uses, and those of nodes: see `model.placement`."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from ostraka.model import events
from ostraka.model.engine import Status
from ostraka.model.ids import NodeId
from ostraka.model.placement import replica_id
from ostraka.model.requests import Members


class ReplicaIds:
    """The ids of one group's replicas, as far as a node knows them. The first replicas have the ids of their nodes.

    Safety does not depend on this knowledge: each message names the replicas that it is for.
    """

    def __init__(self, node: NodeId, since: int) -> None:
        self.since: Final = since
        self.own: Final = replica_id(node, since)
        self.added: Final[dict[NodeId, NodeId]] = {}  # The node of each added replica, also of removed ones.
        self._newest: Final[dict[NodeId, int]] = {}  # The highest `since` of each node.
        self.learn(node, since)

    def learn(self, node: NodeId, since: int) -> NodeId:
        """Remember a replica, and return its id."""
        replica = replica_id(node, since)
        if since and replica not in self.added:
            self.added[replica] = node
            self._newest[node] = max(since, self._newest.get(node, 0))
        return replica

    def replica_on(self, node: NodeId) -> NodeId:
        return replica_id(node, self._newest.get(node, 0))

    def node_of(self, replica: NodeId) -> NodeId:
        return self.added.get(replica, replica)

    def nodes_of(self, replicas: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
        return tuple([self.node_of(replica) for replica in replicas])

    def for_engine(self, event: events.Event) -> events.Event:
        """An event of the host, with replicas in place of nodes."""
        if isinstance(event, events.LinkUp):
            return events.LinkUp(self.replica_on(event.peer))
        if isinstance(event, events.LinkDown):
            return events.LinkDown(self.replica_on(event.peer), event.refused)
        if isinstance(event, events.TransferLeadership):
            others = tuple([self.replica_on(alternative) for alternative in event.alternatives])
            return events.TransferLeadership(event.token, self.replica_on(event.to), others)
        return event

    def for_host(self, status: Status) -> Status:
        """An engine's status, with nodes in place of replicas."""
        if not self.added:
            return status
        old = status.members
        members = Members(self.nodes_of(old.voters), self.nodes_of(old.learners), self.nodes_of(old.outgoing))
        own, leader = self.node_of(status.id), self.node_of(status.leader)
        return replace(status, id=own, leader=leader, members=members, everyone=self.nodes_of(status.everyone))
