"""The oracle of a simulated run: it observes all nodes, and checks each node after each of its turns."""

from __future__ import annotations

import re
import traceback
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

from ostraka.database.commands import Range
from ostraka.model.ids import Index, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.pieces import digest_of_pieces
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.simulation.cluster.base import BaseCluster
from ostraka.simulation.cluster.computer import Process
from ostraka.simulation.cluster.member_churn import MemberChurn
from ostraka.simulation.oracles.backlogs import BacklogOracle
from ostraka.simulation.oracles.log_recorder import LogRecorder, name_both
from ostraka.simulation.oracles.multipaxos import MultiPaxosOracle
from ostraka.simulation.oracles.pbft import PbftOracle
from ostraka.simulation.oracles.placement import PlacementOracle
from ostraka.simulation.oracles.raft import RaftOracle
from ostraka.simulation.oracles.replay import Replay, is_same_outcome


class EngineOracle(Protocol):
    """Checks the replicas of one engine: its invariants, and the promises in its messages. Raises AssertionError."""

    @property
    def invariants(self) -> Sequence[object]:
        """The engine's invariants. Each is an object of its own class."""

    def began(self, node: NodeId, replica: Any) -> None:
        """Check a replica that has just been restored from the disk."""

    def died(self, node: NodeId) -> None:
        """Forget the memory of a crashed process."""

    def forget_promises(self, node: NodeId) -> None:
        """Forget the messages of a crashed node, since its disk goes back to an older copy."""

    def sent(self, node: NodeId, to: NodeId, frame: bytes) -> Any:
        """Check a frame that a node sends. Returns the engine's message in the frame; None for other frames."""

    def state(self, replica: Any) -> tuple[Any, ...]:
        """The values on which the checks depend. `after_turn` is called only if they have changed."""

    def after_turn(self, node: NodeId, replica: Any) -> None:
        """Check a replica after a turn that has changed its `state`."""


class GenericOracle:
    """The oracle for an engine without checks of its own. Only the general checks apply. Implements `EngineOracle`."""

    invariants: Sequence[object] = ()

    def __init__(self, world: BaseCluster) -> None: ...
    def began(self, node: NodeId, replica: Any) -> None: ...
    def died(self, node: NodeId) -> None: ...
    def forget_promises(self, node: NodeId) -> None: ...
    def sent(self, node: NodeId, to: NodeId, frame: bytes) -> None: ...
    def after_turn(self, node: NodeId, replica: Any) -> None: ...

    def state(self, replica: Any) -> tuple[Any, ...]:
        return (replica.status(),)


ENGINE_ORACLES: Final[Mapping[str, Callable[[BaseCluster], EngineOracle]]] = {
    "raft": RaftOracle,
    "multipaxos": MultiPaxosOracle,
    "pbft": PbftOracle,
}


ENTRIES_PER_DIGEST: Final = 16
"""Entries between two comparisons of the nodes' states. Computing a digest costs as much as executing a few entries."""


class Oracle:
    """All nodes must execute the same entries in the same order, without gaps, and with the same results.

    Byzantine nodes are not checked.
    """

    def __init__(self, world: BaseCluster, member_churn: MemberChurn) -> None:
        self.has_one_lineage = True  # False: an operator rolls disks back, so `oracles.scripted_faults` takes over.
        self.replay: Final = Replay(world.consensus.signs)
        self.effects: Final = self.replay.effects
        self._world: Final = world
        self._member_churn: Final = member_churn
        # All decided entries, with the outcomes of their first execution.
        self._order: Final[list[tuple[Entry, Outcome]]] = []
        self._applied: Final[dict[NodeId, Index]] = {}  # The last entry that each running process has executed.
        # The first digest of the state after each compared entry, with the node that computed it.
        self._digests: Final[dict[Index, tuple[NodeId, bytes]]] = {}
        self._last_leader: Process | None = None
        self._generations: Final[dict[NodeId, int]] = {}  # The highest generation of each recovered node's log.
        self._seen: Final[dict[NodeId, tuple[Any, ...]]] = {}
        self._engine_oracle: Final = ENGINE_ORACLES.get(world.consensus.name, GenericOracle)(world)
        self.placement: Final = PlacementOracle(world)
        self.backlogs: Final = BacklogOracle(world)
        # Called with the node after each of its turns.
        self.on_turn: Final[list[Callable[[NodeId], None]]] = []
        self._log_recorder: Final = LogRecorder(world.trace) if world.trace.is_kept else None

    def checks(self) -> dict[str, object]:
        """The objects that make the checks, by the name of the check."""
        if not self.has_one_lineage:
            return {"answers and last copies": self._world.workload}
        engine = {
            re.sub(r"\B([A-Z])", r" \1", type(invariant).__name__).lower(): invariant
            for invariant in self._engine_oracle.invariants
        }
        others = {
            "promises in messages": self._engine_oracle,
            "equal execution on all nodes": self,
            "effects of calls": self.effects,
            "answers to clients": self._world.workload,
        }
        return {**engine, **others}

    def violated_invariant(self, error: BaseException) -> str:
        """The name of the check that raised this error. "": the error comes from another assertion."""
        frames = [frame.f_locals.get("self") for frame, _ in traceback.walk_tb(error.__traceback__)]
        for instance in reversed(frames):
            for name, check in self.checks().items():
                if instance is check:
                    return name
        return ""

    def _is_checked(self, node: NodeId) -> bool:
        return self.has_one_lineage and node not in self._world.byzantine_nodes

    @property
    def length(self) -> Index:
        """The index of the last entry that any node has executed."""
        return len(self._order)

    def began(self, node: NodeId, group: Group) -> None:
        """Check that a node that has just started has restored a decided state from its disk."""
        if not self._is_checked(node):
            return
        if self._log_recorder is not None:
            self._log_recorder.observe(node, group.engine)
        assert group.applied <= self.length, (
            f"n{node} starts after entry {group.applied}, but only {self.length} are decided"
        )
        limits = self._world.damage_limits
        assert not group.log_damage or node in limits.damaged, f"n{node} reports a damaged log without a cause"
        self._applied[node] = group.applied
        self._engine_oracle.began(node, group.engine)
        limits.began(node)

    def died(self, node: NodeId) -> None:
        """Forget the memory of a crashed process."""
        self._seen.pop(node, None)
        self._engine_oracle.died(node)

    def forget_promises(self, node: NodeId) -> None:
        """Forget the messages of a crashed node, since its disk goes back to an older copy."""
        self._engine_oracle.forget_promises(node)

    def sent(self, node: NodeId, to: NodeId, frame: bytes) -> None:
        """Check a frame that a node sends."""
        if self._is_checked(node):
            self._engine_oracle.sent(node, to, frame)

    def applied(self, node: NodeId, entry: Entry, outcome: Outcome) -> None:
        """Check that all nodes execute the same entries in the same order, with the same results. (Raft, Figure 3)"""
        if not self._is_checked(node):
            return
        before = self._applied[node]
        assert entry.index == before + 1, f"n{node} executes entry {entry.index} after entry {before}"
        self._applied[node] = entry.index
        if entry.index == len(self._order) + 1:
            self._order.append((entry, outcome))
            self._world.trace.decided(entry)
            outcome = self.replay.entry(entry, outcome)
            self._order[-1] = entry, outcome
            self._compare_digests(node, entry.index)
            self._world.workload.applied(outcome)
            if entry.members is not None:
                self._member_churn.decided(entry.members)
            return
        first, first_outcome = self._order[entry.index - 1]
        assert entry == first, (
            f"n{node} and another member execute different entries at index {entry.index}\n"
            f"n{node} executes {name_both(entry, first)} was executed at this index"
        )
        assert is_same_outcome(outcome, first_outcome), (
            f"n{node} executes {entry.position} with {outcome}, but others with {first_outcome}"
        )
        self._compare_digests(node, entry.index)

    def _compare_digests(self, node: NodeId, index: Index) -> None:
        """Check that this node's state equals the state of the first node that reached this entry.

        This holds for an executed entry as well as for an installed snapshot.
        """
        group = self._world.members[node].group
        if index % ENTRIES_PER_DIGEST == 0 and group is not None:
            digest = digest_of_pieces(group.machine.pieces(group.table))
            first, first_digest = self._digests.setdefault(index, (node, digest))
            assert digest == first_digest, f"after entry {index}, the states of n{node} and n{first} differ"

    def read(self, node: NodeId, query: Any, result: Any) -> None:
        """Check the reply of a node's database to a query."""
        group = self._world.members[node].group
        if group is not None and self._is_checked(node):
            self.replay.read(group.applied, query, result)

    def after_turn(self, node: NodeId, group: Group) -> None:
        """Check a node after each turn."""
        world = self._world
        if not self._is_checked(node):
            return
        is_member = world.members[node].is_member
        if self._log_recorder is not None and is_member:
            self._log_recorder.observe(node, group.engine)
        self.placement.observe(node)
        for observe in self.on_turn:
            observe(node)
        if node in world.damage_limits.damaged and self._has_recovered(node):
            world.counts["damage repaired"] += 1
        if not is_member:
            return
        assert not group.is_current_alone() or group.applied == self.length, (
            f"n{node} would read without a read index after entry {group.applied}, but {self.length} are executed"
        )
        now = (*self._engine_oracle.state(group.engine), group.applied)
        if now == self._seen.get(node):
            return  # Most turns change no checked value.
        self._seen[node] = now
        if group.applied != self._applied[node]:
            assert group.applied > self._applied[node], f"n{node} goes back to entry {group.applied}"
            assert group.applied <= self.length, (
                f"n{node} installed snapshot {group.applied} after {self.length} entries"
            )
            world.counts["a snapshot install"] += 1
            world.note(f"n{node} installed the snapshot of entry {group.applied}")
            self._applied[node] = group.applied
        self._engine_oracle.after_turn(node, group.engine)
        world.trace.role_entered(node, group.role, group.epoch)
        if group.role == "leader" and group.epoch > world.epoch:
            world.epoch = group.epoch
            world.counts["an election"] += 1
            if world.workload.under_way():
                world.counts["an election under load"] += 1
            if self._last_leader is not None and self._last_leader.alive:
                world.counts["an election although the leader lives"] += 1
            self._last_leader = world.members[node].computer.process

    def _has_recovered(self, node: NodeId) -> bool:
        """True once, when a damaged node has recovered. After the loss of its table, it opens its keyspaces late."""
        member = self._world.members[node]
        if member.host is None or member.host.failed is not None:  # The repair itself may have failed.
            return False
        members = [
            member for member in self._world.members.values() if member.host is not None and member.host.failed is None
        ]
        running = [member.keyspaces for member in members if member.keyspaces is not None]
        placed = self.placement.newest.groups
        groups = [group for keyspaces in running for keyspace in keyspaces.known() for group in keyspace.groups]
        own = [group for group in groups if (node in placed[group].nodes if group in placed else member.is_member)]
        if any(group not in member.host.groups for group in own):
            return False
        generation = member.host.log.own.generation
        if generation < self._generations.get(node, 0):
            return False  # It has lost its generation, and will recover its log when a witness tells it.
        self._generations[node] = generation
        return self._world.damage_limits.check_recovered(node, member.host.groups.values())

    def compare_tables(self) -> None:
        """Check that all nodes have equal tables. All nodes must have executed the same entries."""
        states = {node: _state(self._world.members[node].group) for node in self._world.nodes}
        first = self._world.nodes[0]
        group = self._world.members[first].group
        assert group is not None, "all nodes are running"
        last = self.replay.revision_at(self.length)
        for revision in range(max(1, last - 20), last + 1):
            group.query(Range(b"\0", b"\0", revision=revision))  # `Oracle.read` checks the reply to this query.
        for node in self._world.nodes:
            for row, first_row in zip(states[node], states[first], strict=False):
                assert row == first_row, f"after entry {self.length}, n{node} has {row} and n{first} has {first_row}"
            assert len(states[node]) == len(states[first]), f"the tables of n{node} and n{first} differ in length"


def _state(group: Group | None) -> list[tuple[bytes, bytes]]:
    """All rows of the state machine's table."""
    assert group is not None, "all nodes are running"
    return list(group.table.scan(b"\x01", None))
