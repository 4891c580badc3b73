"""The operator's script: work and take copies, have scripted faults, work on, and then start all nodes.

Some nodes stay stopped after a scripted fault. So the others use their counters and names again before they meet.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, TypeVar, cast

from ostraka.database.commands import (
    COMMAND_VERSION,
    BeginPlacement,
    Command,
    CreatePlacedKeyspace,
    ListNodes,
    ReadStatus,
)
from ostraka.database.features import Feature
from ostraka.errors import ConfigurationError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId, Rng, roll
from ostraka.model.machine import Outcome
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.simulation.faults import faults
from ostraka.simulation.faults.fault_plan import PlannedFault, draw_faults, name_of
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.faults.scripted import SCRIPTED_FAULTS, OlderCopies, ScriptedFault
from ostraka.simulation.faults.volumes import Volume, new_volume, snapshot_of
from ostraka.simulation.oracles.scripted_faults import LastCopies, Values
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.trace import FaultInjected, FaultsEnded
from ostraka.simulation.workloads.operator.client import DEFAULT, KEYS, SHARDED, MarkingClient, values_of
from ostraka.simulation.workloads.sharded import change_any_range

T = TypeVar("T")

OTHER_FAULTS: Final = (faults.Duplicates, faults.Delays, faults.OwnFlushes, faults.TornWrites)
"""The faults that may accompany scripted faults. None of them keeps nodes from meeting."""

MEETING_TIME: Final[Duration] = 2 * SECOND
"""Nodes that have all been running for this time count as having met."""
ELECTION_TIME: Final[Duration] = 600 * MILLISECOND
REPAIR_TIME: Final[Duration] = 2 * SECOND  # Enough for the planner to replace a node that seems dead.
MAX_ATTEMPTS: Final = 5  # Of a command that the operator repeats.


class Operator:
    """The workload.

    It checks that no reply is wrong once all nodes have met, and that no node deletes the last copy of a write.
    """

    def __init__(self, world: Simulation, rng: Rng) -> None:
        if not Feature.SHARDED_KEYSPACES.works_with(world.consensus.signs):
            raise ConfigurationError("PBFT has no sharded keyspaces; use raft or multipaxos for this workload")
        self.served: Final[dict[NodeId, int]] = {}
        self.copies: Final[list[dict[NodeId, Volume]]] = []  # The disks of all nodes, at several moments.
        self._world: Final = world
        self._rng: Final = world.rng("operator")
        self._client: Final = MarkingClient(world, world.rng("workload"))
        self._last_copies: Final = LastCopies(world)
        self._replicas: Final = self._any((1, 1, 3))
        # A lost change of the catalog suspends all keyspaces, which would hide other faults. So some runs have none.
        of_catalog = [self.move_group, self.move_group, self.create_keyspace]
        self._changes: Final = self._any(([self._change_range], of_catalog, [*of_catalog, self._change_range]))
        self._backup: Values = {}
        self._additional_keyspaces = 0
        world.oracle.has_one_lineage = False
        world.max_restart_delay = SECOND  # A node that refuses to run is started again and again.

    def draw_faults(self) -> list[PlannedFault]:
        """One or two kinds of scripted faults. After more, hardly any node would still answer."""
        rng = self._world.rng("mishaps")
        kinds: tuple[type[ScriptedFault], ...] = (OlderCopies, OlderCopies, OlderCopies, *SCRIPTED_FAULTS)
        drawn = dict.fromkeys([kinds[roll(rng, len(kinds))] for _ in range(1 + roll(rng, 2))])
        return [*map(PlannedFault, drawn), *draw_faults(self._world.rng, OTHER_FAULTS)]

    def run(self) -> None:
        """Run the started cluster through the whole script. Raises AssertionError."""
        world, must_serve = self._world, True
        self._set_up()
        for _ in range(3):
            self.work()
        for scripted in [fault for fault in world.faults if isinstance(fault, ScriptedFault)]:
            for _ in range(1 + (roll(self._rng, 6) < scripted.strength - 1)):
                if scripted.occurs():
                    world.trace.add(FaultInjected, scripted.name, scripted.occurrences)
                    must_serve &= not scripted.loses_data
                    scripted.happen(world, self)
                    self.work()
        world.trace.add(FaultsEnded)
        world.faults_ended = True
        for fault in cast("Sequence[Fault]", world.faults):
            fault.end(world)
        self.meet()
        self._client.begin_checking()
        self._call_all()
        world.run_for(REPAIR_TIME)
        if must_serve:
            world.wait_until(self._call_all, "nodes serve, although no data was lost")
        else:
            world.counts["a cluster that serves on" if self._call_all() else "a cluster that refuses calls"] += 1
        self.verdict()

    def verdict(self) -> None:
        self._last_copies.check()

    def _set_up(self) -> None:
        world = self._world
        for _ in range(0 if world.scenario.data_nodes else self._any((0, 2, 3, 3))):
            world.add_data_node()
        world.wait_until(self._is_upgraded, "nodes have joined")
        self._client.begin_checking()
        self._create(SHARDED)
        world.wait_until(self._call_all, "nodes have served a client")
        reply = self._client.read(world.nodes[0], DEFAULT)
        self._backup = {} if reply is None else values_of(reply)

    def _is_upgraded(self) -> bool:
        groups = [member.group for member in self._world.members.values()]
        return self._world.data_nodes.are_registered() and all(
            group is not None and group.query(ReadStatus()).cluster_version == COMMAND_VERSION for group in groups
        )

    def _call_all(self) -> bool:
        """Write at each node and each clone. Returns True if all nodes have served."""
        served = [target for target in self._client.find_serving() if self._client.append(*target)]
        return all(target in served for target in self._client.targets() if target[0] > 0)

    # Ordinary work.

    def work(self) -> None:
        """Write, copy all disks, and change the catalog or a range. A keyspace that is missing is created again."""
        world = self._world
        self._create(SHARDED)
        serving = [target for target in self._client.find_serving() if target[0] > 0]
        for _ in range(2 + roll(self._rng, 6) if serving else 0):
            self._client.append(*self._any(serving))
        world.run_for(self._any((0, MILLISECOND, ELECTION_TIME)))
        self.copy_disks()
        self._any(self._changes)()
        world.run_for(roll(self._rng, ELECTION_TIME))

    def insist(self, command: Command) -> None:
        """Repeat a command of the default group until a member has executed it, or it seems hopeless."""
        for _ in range(MAX_ATTEMPTS):
            if self._client.call(self._any(self._world.nodes), DEFAULT, command) is not None:
                return
            self._world.run_for(ELECTION_TIME)

    def _create(self, name: str) -> None:
        member = self._world.members[self._any(self._world.nodes)]
        if member.group is not None and member.keyspaces is not None and member.keyspaces.get(name) is None:
            splits = KEYS[2:3] if name == SHARDED else ()
            nodes = tuple([self._any_replicas(member.group) for _ in range(len(splits) + 1)])
            self._client.call(member.node, DEFAULT, CreatePlacedKeyspace(name, splits, self._replicas, nodes))
            self._world.run_for(ELECTION_TIME)

    def create_keyspace(self) -> None:
        """Create an additional keyspace, which stays empty."""
        self._additional_keyspaces += 1
        self._create(f"other-{self._additional_keyspaces}")

    def move_group(self) -> None:
        """Move a group of the first keyspace to any nodes."""
        member = self._world.members[self._any(self._world.nodes)]
        if member.group is not None and member.keyspaces is not None and member.keyspaces.placer.placements.groups:
            placed = self._any(list(member.keyspaces.placer.placements.groups.values())[:2])
            move = BeginPlacement(placed.group, placed.version, self._any_replicas(member.group), "the operator")
            self._client.call(member.node, DEFAULT, move)
            self._world.run_for(ELECTION_TIME)

    def _change_range(self) -> None:
        member = self._world.members[self._any(self._world.nodes)]
        if member.keyspaces is not None and (keyspace := member.keyspaces.get(SHARDED)) is not None:
            change = change_any_range(keyspace.coordinator, self._rng, KEYS)
            member.post(partial(keyspace.run, change, lambda _result, _error: None))

    def _any_replicas(self, catalog: Group) -> tuple[NodeId, ...]:
        nodes = [record.id for record in catalog.query(ListNodes())]
        return tuple([nodes.pop(roll(self._rng, len(nodes))) for _ in nodes[: self._replicas]])

    def _any(self, choices: Sequence[T]) -> T:
        return choices[roll(self._rng, len(choices))]

    # Machines and disks.

    def copy_disks(self) -> dict[NodeId, Volume]:
        """Take a snapshot of each node's volume, and add them to `copies`."""
        self._finish_deletions()
        self.copies.append({node: snapshot_of(member) for node, member in self._world.members.items()})
        return self.copies[-1]

    def some_nodes(self, rng: Rng) -> list[NodeId]:
        """The members, all members but one, all nodes, or any of them."""
        world = self._world
        drawn = [node for node in world.all_nodes if rng.getrandbits(1)]
        return (world.nodes, world.nodes[1:], world.all_nodes, drawn, drawn)[roll(rng, 5)] or world.nodes

    def stop(self, nodes: Sequence[NodeId]) -> None:
        self._finish_deletions()
        self._world.destroyed.update(nodes)  # The world does not restart these.
        for node in nodes:
            self._world.crash(node)

    def _finish_deletions(self) -> None:
        """Flush deletions. Otherwise the oracle would take the rest of a rightly deleted replica for an intact copy."""
        while nodes := self._last_copies.deleting_nodes():
            for node in nodes:
                self._world.members[node].flush_store()
            self._world.run_for(10 * MILLISECOND)

    def start(self, nodes: Sequence[NodeId]) -> None:
        """Start nodes at about the same time, and wait for their elections."""
        world = self._world
        world.destroyed.difference_update(nodes)
        for node in nodes:
            world.at(world.now + roll(self._rng, ELECTION_TIME // 3), partial(world.boot, node))
        world.run_for(ELECTION_TIME)

    def meet(self) -> None:
        """Start all nodes, and give them the time to compare their lineages."""
        self.start(self._world.all_nodes)
        self._world.run_for(MEETING_TIME)

    def new_volume(self, node: NodeId, is_restored: bool) -> Volume:
        """A new data directory for a node's flags."""
        birth = self._world.members[node].birth
        assert birth is not None, "the node has run before"
        return new_volume(birth, 1 + self._rng.getrandbits(32), self._backup if is_restored else None)

    @contextmanager
    def changing_disks(self, nodes: Sequence[NodeId], rng: Rng) -> Iterator[None]:
        """Stop these nodes while their disks are changed. Some others may be stopped, too, and stay so."""
        self._last_copies.check()
        self._client.oracles.clear()
        self.stop([*nodes, *([], self.some_nodes(rng), self._world.all_nodes)[roll(rng, 3)]])
        self._world.run_for(ELECTION_TIME)
        yield
        self._last_copies.take_stock()
        self.start(nodes)

    # The rest of `Workload`. The script needs none of these events.

    def serve(self, node: NodeId, host: Host, group: Group) -> None: ...
    def begin(self) -> None: ...
    def end(self) -> None: ...
    def died(self, node: NodeId) -> None: ...
    def applied(self, outcome: Outcome) -> None: ...

    def under_way(self) -> Sequence[object]:
        return ()

    def at_rest(self) -> bool:
        return True


def require_fitting_faults(workload: object, planned: Sequence[faults.Fault]) -> None:
    """Raise ConfigurationError for a scripted fault in another workload, and for one that `Operator` can't run."""
    for fault in planned:
        if isinstance(workload, Operator) and not isinstance(fault, (*SCRIPTED_FAULTS, *OTHER_FAULTS)):
            names = ", ".join(map(name_of, (*SCRIPTED_FAULTS, *OTHER_FAULTS)))
            raise ConfigurationError(f"the workload operator has no fault {name_of(type(fault))}; it has {names}")
        if isinstance(fault, ScriptedFault) and not isinstance(workload, Operator):
            raise ConfigurationError(f"the fault {name_of(type(fault))} needs --workload operator")
