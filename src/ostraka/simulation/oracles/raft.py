"""Checks of Raft replicas: the invariants, the persistence of promises, and leader leases."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from ostraka.consensus.raft import leader_lease
from ostraka.consensus.raft.invariants import CommittedIsDurable, Invariants
from ostraka.consensus.raft.log import Log
from ostraka.consensus.raft.messages import ReadIndexResponse
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Leader
from ostraka.model.ids import Index, NodeId, Position
from ostraka.model.requests import Members
from ostraka.simulation.cluster.base import BaseCluster
from ostraka.simulation.cluster.recoverability import Damage
from ostraka.simulation.oracles.persistence_check import PersistenceCheck


class _Rollback(NamedTuple):
    """The moment at which a follower's disk went back to an older copy."""

    leader: Leader
    acknowledged: Index  # The follower's last entry, as far as the leader knew.
    last: Index  # The leader's last entry.


class RaftOracle:
    """The oracle for Raft. Implements `oracle.EngineOracle`."""

    def __init__(self, world: BaseCluster) -> None:
        self._world: Final = world
        self._last: Final[dict[NodeId, Position]] = {}  # The last log position of each running process.
        self._rollbacks: Final[dict[NodeId, _Rollback]] = {}  # Not yet noticed by their members.
        self._configurations: Final[dict[Index, Members]] = {}  # By commit index.
        self._persistence: Final = PersistenceCheck()
        self._invariants: Final = Invariants()
        self.invariants: Final = self._invariants.all
        self._durability: Final = next(
            invariant for invariant in self.invariants if isinstance(invariant, CommittedIsDurable)
        )

    def began(self, node: NodeId, replica: Any) -> None:
        assert isinstance(replica, Replica)
        self._last[node] = replica.log.last
        if node in self._rollbacks and replica.log.last.index >= self._rollbacks[node].acknowledged:
            del self._rollbacks[node]  # The leader knows of no loss.
        if self._world.damage_limits.damaged.get(node) is Damage.TABLE:
            self._durability.lose_state(node)
        self._persistence.began(node, replica)
        self._invariants.observe(replica)

    def died(self, node: NodeId) -> None:
        self._last.pop(node, None)

    def forget_promises(self, node: NodeId) -> None:
        self._rollbacks.pop(node, None)
        for other in map(self._replica, self._world.nodes):
            if other is not None and isinstance(other.role, Leader) and node in other.role.progress:
                self._rollbacks[node] = _Rollback(other.role, other.role.progress[node].match, other.log.last.index)
        self._persistence.forget(node)
        self._durability.decided.pop(node, None)

    def sent(self, node: NodeId, to: NodeId, frame: bytes) -> Any:
        message = self._persistence.sent(node, to, frame)
        if isinstance(message, ReadIndexResponse) and self._holds_lease(node):
            self._world.counts["a follower's read by a lease"] += 1
        return message

    def state(self, replica: Any) -> tuple[Any, ...]:
        progress = replica.commit, replica.delivered, replica.saved, replica.log.last
        return (replica.role, replica.term, *progress, replica.hard_state_save, replica.recovery is None)

    def after_turn(self, node: NodeId, replica: Any) -> None:
        assert isinstance(replica, Replica)
        self._count_truncation(node, replica.log)
        self._persistence.after_turn(node, replica)
        self._invariants.observe(replica)
        self._check_leases(node, replica)
        self._check_rollback(node, replica)
        self._check_configuration(node, replica)
        _check_removal(node, replica)

    def _check_configuration(self, node: NodeId, replica: Replica) -> None:
        """Check that all replicas have the same configuration at a committed index, from the log or from a snapshot."""
        committed = [members for index, members in replica.configurations if 0 < index <= replica.commit]
        if committed:
            # The first members are not in the log. A node that has joined later knows none in their place.
            own = committed[-1] if committed[-1].voters else self._world.config.members
            first = self._configurations.setdefault(replica.commit, own)
            assert first == own, f"n{node} has {committed[-1]} at {replica.commit}, and others {first}"

    def _check_rollback(self, node: NodeId, replica: Replica) -> None:
        """Check that a leader counts no acknowledgement of a follower with an older disk, until it has told it."""
        if replica.recovery is not None:
            self._rollbacks.pop(node, None)
        for follower, (leader, acknowledged, last) in self._rollbacks.items():
            assert leader.progress[follower].match <= last, (
                f"n{follower} has lost entry {acknowledged}, and its leader counts it again without a recovery"
            )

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


def _check_removal(node: NodeId, replica: Replica) -> None:
    """Check that a removed leader hands its leadership over. Otherwise the others would wait for an election."""
    role, (index, members) = replica.role, replica.configurations[-1]
    if isinstance(role, Leader) and replica.id not in members.everyone() and replica.commit >= max(index, role.first):
        assert replica.transfer is not None or role.change is not None, f"n{node} was removed, and keeps leading"
