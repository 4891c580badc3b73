"""The copies of data that a starting node waits for, so that "ready" means that the next node may go.

Each node waits for its own copies. A *newcomer*, which has joined and has never been ready, also waits for each missing
copy that it could hold. The catalog shows that a copy is missing before the planner has chosen a node for it, and until
that node has all data. Moves that only balance are ignored.

Other nodes don't wait for missing copies, or one repair would take all nodes out of their load balancer.

A newcomer also waits if another node gets the replica. With five members, the old ones repair a loss before the new one
votes. It does not wait for a replica that it can't hold, or for a group if half of its replicas were removed, since
that wait would never end.

Evidence: tests/server/services/keyspaces/test_copies.py. Design: docs/decisions/0083.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from ostraka.database.cluster.buckets import candidates
from ostraka.database.commands import Keyspace, ListNodes, ListPlacements, Node, NodeState
from ostraka.model.ids import GroupId, NodeId
from ostraka.model.placement import Placement, Placements, ReplicaState
from ostraka.node.buckets import Buckets
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.placement.overview import current_nodes
from ostraka.node.sharding.keyspaces import Keyspaces
from ostraka.node.tasks.steps import Pause, Waits


class AwaitedCopies:
    """The wait of one node, from the start of its process."""

    def __init__(self, host: Host, catalog: Group, keyspaces: Keyspaces, buckets: Buckets) -> None:
        self._host: Final = host
        self._id: Final = host.identity.member
        self._catalog: Final = catalog
        self._keyspaces: Final = keyspaces
        self._buckets: Final = buckets
        self._has_ended = False
        self.is_newcomer = True

    def follow(self, ended: Callable[[], None]) -> Waits[None]:
        """End the wait in time, even if nobody probes this node."""
        while not self._has_ended:
            yield Pause(self._catalog.engine.settings.election_timeout)
            self.reason()
        ended()

    def reason(self) -> str:
        """The first copy that this node waits for, or ""."""
        if self._has_ended:
            return ""
        nodes = self._nodes()
        if self._id not in nodes:
            return ""  # It has no place in the cluster yet, so the wait goes on later.
        for keyspace in self._keyspaces.known():
            if reason := next(self._awaited_replicas(keyspace, nodes), ""):
                return reason
        reason = self._awaited_buckets(nodes)
        may_get_more = self._catalog.read_waiters.is_behind or self._is_learner()
        self._has_ended = not reason and not may_get_more
        return reason

    def reason_in(self, name: str) -> str:
        """As `reason`, for one sharded keyspace."""
        opened = self._keyspaces.get(name)
        if self._has_ended or opened is None:
            return ""
        return next(self._awaited_replicas(opened.keyspace, self._nodes()), "")

    def _nodes(self) -> dict[NodeId, Node]:
        """The nodes whose copies count. The additional processes of a removed member have ended with it."""
        current = {node.id: node for node in current_nodes(self._catalog.query(ListNodes()))}
        return {node: info for node, info in current.items() if info.machine in current}

    def _is_learner(self) -> bool:
        return self._keyspaces.is_member and self._id not in self._catalog.meta.members.voters

    def _awaited_replicas(self, keyspace: Keyspace, nodes: dict[NodeId, Node]) -> Iterator[str]:
        placements: Placements = self._catalog.query(ListPlacements())
        for group in keyspace.groups:
            name = f"group {group} of the keyspace {keyspace.name}"
            placement = placements.groups.get(group)
            voters = self._catalog.meta.members.voters if placement is None else placement.nodes_in(ReplicaState.VOTER)
            if self._id in voters:
                if not self._votes_in(group):
                    yield f"the replica of {name} does not vote yet"
            elif placement and self._could_complete(placement, placements.keyspaces[keyspace.number].replicas, nodes):
                yield f"{name} still lacks a replica: see `ostraka nodes`"

    def _votes_in(self, group: GroupId) -> bool:
        replica = self._host.groups.get(group)
        return replica is not None and self._id in replica.status().members.voters

    def _could_complete(self, placement: Placement, replicas: int, nodes: dict[NodeId, Node]) -> bool:
        """True if this group lacks a replica that this newcomer could hold."""
        own = nodes.get(self._id)
        if not self.is_newcomer or own is None or own.state is not NodeState.ACTIVE or self._is_learner():
            return False
        machines = [nodes[node].machine for node in placement.source if node in nodes]
        if 2 * len(machines) <= len(placement.source):
            return False  # It may be lost for good, and must not keep the other keyspaces from their clients.
        return len(machines) < replicas and own.machine not in machines

    def _awaited_buckets(self, nodes: dict[NodeId, Node]) -> str:
        known = self._buckets.known()
        ring = known.ring
        # An additional process owns no bucket, but answers its server's probes.
        server = nodes[nodes[self._id].machine]
        if ring is None or not known.buckets or server.id in ring.left:
            return ""
        owners = {owner.member for owner in ring.before or ring.members}  # A new one counts only after the handover.
        if self._id in owners:
            driver = self._buckets.driver
            for bucket in known.buckets:
                if driver is None or not driver.replica.has_whole_copy(bucket.number):
                    return f"this node still fetches the bucket {bucket.name} from its other owners, which must all run"
        elif self.is_newcomer and server.id not in owners and candidates([server], self._catalog.meta.members.voters):
            has_lost_owner = any(owner in ring.lost or owner not in nodes for owner in owners)
            for bucket in known.buckets:
                if has_lost_owner or len(owners) < max(bucket.replicas, bucket.wanted_replicas):
                    return f"the bucket {bucket.name} still lacks a replica: see `ostraka bucket ring`"
        return ""
