"""Checks of Raft replicas: the invariants, the persistence of promises, and leader leases."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from ostraka.consensus.raft import leader_lease
from ostraka.consensus.raft.invariants import CommittedIsDurable, Invariants
from ostraka.consensus.raft.log import Log
from ostraka.consensus.raft.messages import ReadAnswer
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Leader
from ostraka.model.ids import NodeId, Position
from ostraka.simulation.judges.persistence_check import PersistenceCheck

if TYPE_CHECKING:
    from ostraka.simulation.cluster.world import World


class RaftJudge:
    """The judge for Raft. Implements `judge.EngineJudge`."""

    def __init__(self, world: World) -> None:
        self._world: Final = world
        self._last: Final[dict[NodeId, Position]] = {}  # The last log position of each running process.
        self._persistence: Final = PersistenceCheck()
        self._invariants: Final = Invariants()
        self.invariants: Final = self._invariants.all

    def began(self, node: NodeId, replica: Any) -> None:
        assert isinstance(replica, Replica)
        self._last[node] = replica.log.last
        self._persistence.began(node, replica)
        self._invariants.observe(replica)

    def died(self, node: NodeId) -> None:
        self._last.pop(node, None)

    def forget_promises(self, node: NodeId) -> None:
        self._persistence.forget(node)
        for invariant in self.invariants:
            if isinstance(invariant, CommittedIsDurable):
                invariant.decided.pop(node, None)

    def sent(self, node: NodeId, to: NodeId, frame: bytes) -> Any:
        message = self._persistence.sent(node, to, frame)
        if isinstance(message, ReadAnswer) and self._holds_lease(node):
            self._world.counts["a follower's read by a lease"] += 1
        return message

    def state(self, replica: Any) -> tuple[Any, ...]:
        return (replica.role, replica.term, replica.commit, replica.delivered, replica.saved, replica.log.last)

    def after_turn(self, node: NodeId, replica: Any) -> None:
        assert isinstance(replica, Replica)
        self._count_truncation(node, replica.log)
        self._persistence.after_turn(node, replica)
        self._invariants.observe(replica)
        self._check_leases(node, replica)

    def _check_leases(self, node: NodeId, replica: Replica) -> None:
        """Check that no leader commits while an earlier leader may still read under its lease. (LeaseGuard)"""
        role = replica.role
        if not isinstance(role, Leader):
            return
        if replica.now < role.commit_allowed_at:
            self._world.counts["a wait for a lease to end"] += 1
        if replica.commit < role.first:
            return
        for other in self._world.nodes:
            leaseholder = self._replica(other)
            if leaseholder is not None and self._holds_lease(other):
                assert replica.term <= leaseholder.term, (
                    f"n{node} commits {replica.commit} in term {replica.term}, "
                    f"but n{other} may read under its lease of term {leaseholder.term}"
                )

    def _holds_lease(self, node: NodeId) -> bool:
        """True if this node may read under its lease, judged by its own clock."""
        replica = self._replica(node)
        now = self._world.members[node].computer.clock_now()
        return (
            replica is not None and isinstance(replica.role, Leader) and leader_lease.holds(replica, replica.role, now)
        )

    def _replica(self, node: NodeId) -> Replica | None:
        group = self._world.members[node].group
        if group is None:
            return None
        assert isinstance(group.engine, Replica)
        return group.engine

    def _count_truncation(self, node: NodeId, log: Log) -> None:
        """Count a truncation of the log by a later leader."""
        last, before = log.last, self._last[node]
        if last != before:
            self._last[node] = last
            if log.position_at(before.index) != before and before.index > log.base.index:
                self._world.counts["a conflict truncation"] += 1
                self._world.note(f"n{node} truncated its log, which ended at {before}")
