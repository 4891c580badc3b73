"""A simulated cluster with its oracles, as faults and workloads use it. `World` chooses those, and runs them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ostraka.database.features import Feature
from ostraka.database.machine import MakeApplication
from ostraka.errors import ConfigurationError, OstrakaError
from ostraka.model.events import Event
from ostraka.model.ids import MILLISECOND, Duration, NodeId, roll
from ostraka.model.machine import Machine, Outcome, Table
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.server.assembly.node import ServerNode
from ostraka.simulation.cluster.base import BaseCluster
from ostraka.simulation.cluster.computer import Crashed
from ostraka.simulation.cluster.database import ObservedDatabase
from ostraka.simulation.cluster.member import SimulatedMember, birth_of
from ostraka.simulation.cluster.member_churn import MemberChurn
from ostraka.simulation.cluster.network import DATA_NODE_IDS
from ostraka.simulation.cluster.settings import ClusterConfig
from ostraka.simulation.oracles.data_nodes import DataNodes
from ostraka.simulation.oracles.oracle import Oracle
from ostraka.simulation.scenario import Scenario
from ostraka.simulation.trace import Paused, Sink

ALARMS: Final = ("strangers", "fork", "tear")  # Keys of the problems that only an operator can cause.


class Simulation(BaseCluster):
    """Starts and restarts the nodes, and shows all that they do to the oracles."""

    faults: Sequence[object]
    make_application: MakeApplication | None = None  # Set by workloads with replicated objects.
    trusts_clocks: bool  # True: correctness depends on clocks, so no fault makes a clock jump.
    crash_again_permille = 0  # Share of restarted processes that soon crash again.
    max_restart_delay: Duration = 20 * MILLISECOND  # Maximum time from a crash to the next start.

    def __init__(self, scenario: Scenario, config: ClusterConfig, sink: Sink | None) -> None:
        if (scenario.data_nodes or scenario.zones) and not Feature.DATA_NODES.works_with(config.consensus.signs):
            raise ConfigurationError("PBFT has neither data nodes nor zones; use raft or multipaxos")
        super().__init__(scenario, config, sink)
        self._world_rng: Final = self.rng("world")
        self.member_churn: Final = MemberChurn(self, self.rng("census"))
        self.oracle: Final = Oracle(self, self.member_churn)
        self.data_nodes: Final = DataNodes(self, self.oracle)
        self.on_new_node: Final[list[Callable[[NodeId], None]]] = []  # Called for each node that joins later.
        self.network.on_send = self.oracle.sent
        for node in self.nodes:
            self.members[node] = SimulatedMember(self, node, scenario.zones, birth_of(node, self.nodes, config))
        for _ in range(scenario.data_nodes):
            self._new_data_node()

    # Methods that members call.

    def make_database(self, member: SimulatedMember, table: Table) -> Machine:
        oracle = self.oracle
        return ObservedDatabase(
            table,
            self.consensus.signs,
            partial(oracle.read, member.node) if member.is_member else lambda query, result: None,
            lambda: oracle.length,
            oracle.replay.own_machine,
            member.version,
            self.make_application,
        )

    def start_node(self, member: SimulatedMember, server: ServerNode) -> None:
        """Start a node that has opened its disk, observe it, and open it for the workload."""
        node, group = member.node, member.group
        if node < 0 and node in self.byzantine_nodes:
            server.host.log.own.life = 0  # A twin hides its log. Otherwise the others would take it for a rollback.
        if node < 0 and self.consensus.signs:
            member.endpoint.gate = None  # It also hides that it is a clone.
        if group is not None and member.is_member:
            group.observers.insert(0, partial(self._applied, node, group))  # Other observers query the new state.
            self.oracle.began(node, group)
        elif group is not None:
            self.damage_limits.began(node)
            self.data_nodes.check_copy(node, group)
            group.on_installed.append(partial(self.data_nodes.check_copy, node, group))
        server.start()
        if group is not None and node in self.serving_nodes:
            self.workload.serve(node, server.host, group)

    def _applied(self, node: NodeId, group: Group, entry: Entry, outcome: Outcome) -> None:
        self.oracle.applied(node, entry, outcome)
        self.data_nodes.applied(group)

    def turned(self, member: SimulatedMember) -> None:
        """Check that a member with an empty disk takes no part in the consensus, and that no alarm is false."""
        if member.host is not None and self.oracle.has_one_lineage:
            alarms = ALARMS[1:] if self.byzantine_nodes else ALARMS  # A Byzantine node can call itself a foreign node.
            alarm = member.host.suspension or [
                problem for key, problem in member.host.problems.items() if key.startswith(alarms)
            ]
            assert not alarm, f"n{member.node} raises a false alarm: {alarm}"
        if member.group is not None:
            self.oracle.after_turn(member.node, member.group)
        elif member.empty_disk_group is not None:
            epoch = member.empty_disk_group.status().epoch
            assert not epoch, f"n{member.node} runs with an empty disk, but takes part in epoch {epoch}"

    def died(self, node: NodeId) -> None:
        """Restart a crashed process after a random delay. A removed member is not restarted."""
        self.counts["a death"] += 1
        self.trace.died(node)
        self.network.died(node)
        self.oracle.died(node)
        if node not in DATA_NODE_IDS or node in self.serving_nodes:
            self.workload.died(node)
        if self.members[node].removed and node in DATA_NODE_IDS:
            self.remove_node(node)
        elif self.members[node].removed:
            self.member_churn.ended(node)
        else:
            self.at(self.now + MILLISECOND + roll(self._world_rng, self.max_restart_delay), partial(self.boot, node))

    # Methods that workloads call.

    def paced(self, pause: Duration) -> Duration:
        """A pause between calls. Runs with data nodes are long and have many nodes, so most have a lighter load."""
        return 5 * pause if self.scenario.data_nodes and roll(self.rng("load"), 8) else pause

    def allows_call(self, earlier: int) -> bool:
        """True if a client may make another call, after `earlier` calls of all clients. See `Scenario.calls`."""
        return self.faults_ended or not self.scenario.calls or earlier < self.scenario.calls

    def is_left_out(self, number: int) -> bool:
        """True if the scenario leaves out the call with this number. All other calls stay the same."""
        return number in self.scenario.left_out

    # Methods that faults call.

    def destroy(self, node: NodeId) -> None:
        """Lose the disk of this node. It never starts again, and must be removed from the cluster."""
        self.counts["a destroyed disk"] += 1
        self.note(f"n{node}: its disk is lost for good")
        self.destroyed.add(node)
        self.crash(node)
        if node in self.data_nodes.ids:
            self.remove_node(node)

    def crash_after_effects(self, node: NodeId, effects: int) -> None:
        """Crash the process of this node after this number of effects."""
        if self.members[node].computer.process is not None:
            self.members[node].computer.effects_until_crash = effects

    def pause(self, node: NodeId, lasting: Duration) -> None:
        """Pause the process of this node, as SIGSTOP does."""
        process = self.members[node].computer.process
        if process is not None:
            self.counts["a pause"] += 1
            process.busy_until = max(process.busy_until, self.now + lasting)
            self.trace.add(Paused, node, process.busy_until)

    def deliver(self, node: NodeId, event: Event) -> None:
        """Pass this event to the consensus engine of this node, if a process is running."""
        group = self.members[node].group
        if group is not None:
            self.members[node].post(partial(group.add_event, event))

    def transfer_leadership(self, leader: NodeId, target: NodeId) -> None:
        """Ask the leader to transfer leadership to the target."""
        group = self.members[leader].group
        assert group is not None, "a leader has a running process"
        self.members[leader].post(partial(group.transfer_leadership, target, self._transferred))

    def _transferred(self, error: OstrakaError | None) -> None:
        self.counts["a leadership transfer" if error is None else "a leadership transfer given up"] += 1

    def add_node(self, node: NodeId) -> None:
        self.members[node] = SimulatedMember(self, node, self.scenario.zones)
        self.nodes.append(node)
        self._announce(node)

    def add_data_node(self, zone: str | None = None) -> NodeId:
        """Start another data node, and let it join. `zone`: None: the next one in turn."""
        node = self._new_data_node()
        if zone is not None:
            self.members[node].zone = zone
        self._announce(node)
        self.boot(node)
        return node

    def _new_data_node(self) -> NodeId:
        node = next(candidate for candidate in DATA_NODE_IDS if candidate not in self.members)
        self.members[node] = SimulatedMember(self, node, self.scenario.zones)
        self.data_nodes.ids.append(node)
        self.at(self.now, partial(self.data_nodes.join, node))
        return node

    def _announce(self, node: NodeId) -> None:
        for observe in self.on_new_node:
            observe(node)

    def make_byzantine(self, node: NodeId) -> None:
        """Make this node a Byzantine node: it breaks the protocol from its first start until the faults end."""
        self.nodes.remove(node)
        self._become_byzantine(node)

    def add_twin(self, byzantine_node: NodeId) -> None:
        """Start a second process with the Byzantine node's identity, on another computer."""
        self._become_byzantine(self.add_clone(byzantine_node).node)

    def add_clone(self, node: NodeId) -> SimulatedMember:
        """Add another computer with this node's identity, and an empty disk. It has the negative id."""
        self.members[-node] = SimulatedMember(self, -node, self.scenario.zones, self.members[node].birth)
        return self.members[-node]

    def _become_byzantine(self, node: NodeId) -> None:
        self.byzantine_nodes.add(node)
        # A Byzantine node's own lies may cause assertion errors in its process.
        self.members[node].computer.fatal_errors = (Crashed, AssertionError)
        self.at(self.now, partial(self.boot, node))

    def boot(self, node: NodeId) -> None:
        if node in self.destroyed or (
            node not in self.all_nodes and (self.faults_ended or node not in self.byzantine_nodes)
        ):
            return
        self.members[node].boot()
        if self.crash_again_permille and roll(self._world_rng, 1000) < self.crash_again_permille:
            self.crash_after_effects(node, 1 + roll(self._world_rng, 1 + roll(self._world_rng, 60)))
