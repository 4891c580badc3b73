"""A simulated cluster under faults. One queue contains all its events in virtual time, and one seed determines them."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final

import msgspec

from ostraka.consensus.raft import RAFT
from ostraka.database.commands import COMMAND_VERSION
from ostraka.database.machine import MakeApplication
from ostraka.errors import ConfigurationError, OstrakaError
from ostraka.model.engine import Consensus, Settings
from ostraka.model.events import Event
from ostraka.model.ids import MILLISECOND, SECOND, Dice, Duration, Epoch, Instant, NodeId, roll
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.keyspaces.buckets import Buckets
from ostraka.node.snapshots.transfer import CHUNK_TIMEOUT, MAX_ATTEMPTS
from ostraka.simulation.cluster.computer import Crashed
from ostraka.simulation.cluster.data_nodes import DATA_NODE_IDS, DataNodes
from ostraka.simulation.cluster.member import ClusterConfig, SimulatedMember, peer_url
from ostraka.simulation.cluster.network import SimulatedNetwork
from ostraka.simulation.cluster.settings import draw_flush_policy, draw_settings
from ostraka.simulation.faults.fault_plan import (
    MIX_FAULTS,
    PlannedFault,
    as_planned,
    create_faults,
    draw_faults,
    draw_with_data_nodes,
    drawable_faults,
    min_nodes,
)
from ostraka.simulation.faults.faults import Drift, Fault, MemberChanges
from ostraka.simulation.faults.interventions import begin_interventions
from ostraka.simulation.faults.member_churn import MemberChurn
from ostraka.simulation.faults.recoverability import DamageLimits
from ostraka.simulation.faults.replica_moves import ReplicaMoves
from ostraka.simulation.judges.judge import Judge
from ostraka.simulation.judges.rules import rule_of, violated_rule
from ostraka.simulation.tools.scenario import MINUTE, Scenario
from ostraka.simulation.tools.trace import FaultsEnded, Note, Paused, Run, Sink, Trace, Violated
from ostraka.simulation.workloads.buckets import BucketClients
from ostraka.simulation.workloads.histories import HISTORIES
from ostraka.simulation.workloads.levels import Levels
from ostraka.simulation.workloads.locks import Locks
from ostraka.simulation.workloads.mix.clients import Mix
from ostraka.simulation.workloads.object_calls import as_workload
from ostraka.simulation.workloads.operator.operator import Operator, require_fitting_faults
from ostraka.simulation.workloads.permissions import Permissions
from ostraka.simulation.workloads.programs import Programs
from ostraka.simulation.workloads.registers import Registers, StagedWorkload, Undecided, Workload
from ostraka.simulation.workloads.sharded_histories import any_sharded
from ostraka.simulation.workloads.sharded_leases import ShardedLeases
from ostraka.simulation.workloads.transactions import Transactions
from ostraka.simulation.workloads.watches import Watches
from ostraka.storage.birth_record import Birth

RECOVERY_TIMEOUT: Final[Duration] = MAX_ATTEMPTS * CHUNK_TIMEOUT + 3 * SECOND
"""Maximum virtual time for each step of the recovery after the faults have ended.

The longest step is the timeout of a snapshot transfer whose source has crashed unnoticed.
"""

# Maximum events in ten virtual seconds. A busy run has a tenth of this, so a run with more events has an endless loop.
MAX_EVENTS: Final = 500_000

CLUSTER_SIZES: Final = (3, 3, 3, 3, 3, 5, 5, 1)
# PBFT tolerates one traitor among four members, and two among seven.
PBFT_CLUSTER_SIZES: Final = (4, 4, 4, 4, 3, 5, 7, 1)
OPERATED_CLUSTER_SIZES: Final = (1, 3)  # With fewer members, more mishaps hit a quorum.


class SeedFailed(Exception):
    """Raised when a run has failed. The message has the reason, the seed and the command that repeats the run."""

    def __init__(self, scenario: Scenario, now: Instant, what: str) -> None:
        super().__init__(
            f"seed {scenario.seed}, after {now / SECOND:.6f} virtual s: {what}\n"
            f"To see all events of this run:\n    {scenario.command()} --trace -"
        )
        self.what: Final = what


class World:
    """One run of a simulated cluster. `run` executes it."""

    make_application: MakeApplication | None = None  # Set by workloads with replicated objects.
    trusts_clocks: bool  # True: correctness depends on clocks, so no fault makes a clock jump.
    crash_again_permille = 0  # Share of restarted processes that soon crash again.

    def __init__(
        self,
        seed: int,
        *,
        consensus: Consensus = RAFT,
        nodes: int = 0,
        clients: int = 0,
        calls: int = 0,
        left_out: tuple[int, ...] = (),
        faults: Sequence[type[Fault] | PlannedFault] | None = None,
        workload: str | Callable[[World, Dice], Workload] | type = "registers",
        sink: Sink | None = None,
        misfortunes: Sequence[type[Fault] | PlannedFault] | None = None,
        settings: Settings | None = None,
        interventions: tuple[str, ...] = (),
        data_nodes: int = 0,
        zones: int = 0,
    ) -> None:
        """Create the cluster of a seed. The options are those of `Scenario`. `settings`: None: drawn from the seed.

        `workload` is a name in `WORKLOADS`, a function that creates a workload, or a class whose object is replicated.
        `sink` receives the events of the trace. `misfortunes` is the former name of `faults`.
        """
        faults = misfortunes if faults is None else faults
        options = (seed, consensus.name, _name_of(workload), nodes, clients, calls, left_out)
        additions = interventions, data_nodes, zones
        self.scenario: Final = Scenario(*options, Scenario().minutes, _as_texts(faults), *additions)
        self.seed: Final = seed
        self.now: Instant = 0
        self.counts: Final[Counter[str]] = Counter()  # Counts of notable events, by kind, for the report.
        self.events = 0  # Count of processed events.
        self.epoch: Epoch = 0  # The highest epoch that had a leader.
        self.max_restart_delay: Duration = 20 * MILLISECOND  # Maximum time from a crash to the next start.
        self.faults_ended = False  # True: no more faults occur, and the cluster must recover.
        self.trace: Final[Trace] = Trace(self, consensus, sink)
        self._heap: list[tuple[Instant, int, Callable[[], None]]] = []
        self._sequence = 0
        dice = self.dice("plan")
        nodes = _cluster_size(dice, consensus, self.scenario, min_nodes(faults or (), consensus))
        settings = settings or draw_settings(dice, self.dice, nodes if consensus.name == "multipaxos" else 0)
        config = ClusterConfig(consensus, nodes, settings, draw_flush_policy(dice, self.dice("pieces")))
        self._world_dice: Final = self.dice("world")
        self.consensus: Final[Consensus] = consensus
        self.nodes: Final[list[NodeId]] = list(config.members.voters)  # Ids of all members except traitors.
        self.data_nodes: Final = DataNodes(self)
        self.destroyed: Final[set[NodeId]] = set()  # Ids of nodes whose disks are lost.
        self.traitors: Final[set[NodeId]] = set()  # Ids of Byzantine nodes and their twins: see `traitors`.
        self.judge: Final[Judge] = Judge(self, consensus.name)
        self._config: Final = config
        self.member_churn: Final = MemberChurn(self, config.members, self.dice("census"))
        self.members: Final[dict[NodeId, SimulatedMember]] = {}  # Also the data nodes.
        self._add_first_nodes()
        self.network: Final = SimulatedNetwork(self, self.dice("network"))
        self.network.on_send = self.judge.sent
        self.workload: Final = (WORKLOADS[workload] if isinstance(workload, str) else as_workload(workload))(self, dice)
        staged = self.workload if isinstance(self.workload, StagedWorkload) else None
        self._staged: Final = staged if staged is not None and staged.min_fault_duration else None
        self.trusts_clocks = config.settings.lease > 0 or getattr(self.workload, "trusts_clocks", False)
        self.faults: Final = self._create_faults(self._draw_faults(nodes) if faults is None else faults)
        self.damage_limits: Final = self._damage_limits(nodes, settings)

    def _add_first_nodes(self) -> None:
        if self.consensus.signs and (self.scenario.data_nodes or self.scenario.zones):
            raise ConfigurationError("PBFT has neither data nodes nor zones; use raft or multipaxos")
        urls: dict[NodeId, tuple[str, ...]] = {node: (peer_url(node),) for node in self.nodes}
        for node in self.nodes:
            self.members[node] = SimulatedMember(self, node, self._config, Birth("", tuple(urls), urls, f"n{node}"))
        for _ in range(self.scenario.data_nodes):
            self._new_data_node()

    def _create_faults(self, plans: Sequence[type[Fault] | PlannedFault]) -> list[Fault]:
        created = create_faults(self.dice, plans)
        require_fitting_faults(self.workload, created)
        return created

    def _damage_limits(self, nodes: int, settings: Settings) -> DamageLimits:
        changes = any(isinstance(fault, MemberChanges) for fault in self.faults)
        copies = 2 * settings.phase2_quorum - 1 if settings.phase2_quorum else nodes
        is_placed = self.scenario.data_nodes or getattr(self.workload, "places_replicas", False)
        copies = copies if self.consensus.can_recover_log and not changes else 0
        return DamageLimits(min(copies, 3) if is_placed else copies, copies)  # A placed group has three replicas.

    def _draw_faults(self, nodes: int) -> list[PlannedFault]:
        """Draw the faults of the run. Only faults that the engine tolerates with this number of nodes are drawn."""
        if isinstance(self.workload, Operator):
            return self.workload.draw_faults()
        kinds = drawable_faults(self.consensus, nodes, self.seed)
        if self.scenario.data_nodes:
            further = () if self._staged is None else (*MIX_FAULTS, ReplicaMoves)
            return draw_with_data_nodes(self.dice, (*kinds, *further))
        return draw_faults(self.dice, kinds) if self._staged is None else self._staged.draw_faults(kinds)

    @property
    def all_nodes(self) -> list[NodeId]:
        """The members and the data nodes."""
        return self.nodes + self.data_nodes.ids

    @property
    def living_nodes(self) -> list[NodeId]:
        """All nodes that have their disks."""
        return [each for each in self.all_nodes if each not in self.destroyed]

    @property
    def serving_nodes(self) -> list[NodeId]:
        """The nodes that the workload's clients call. Only calls of the Python client can be forwarded."""
        return self.all_nodes if getattr(self.workload, "uses_data_nodes", False) else self.nodes

    def dice(self, concern: str) -> Random:
        """Create a random source for one purpose. Draws from it do not affect the other random sources."""
        return Random(f"{self.seed}:{concern}")

    def paced(self, pause: Duration) -> Duration:
        """A pause between calls. Runs with data nodes are long and have many nodes, so most have a lighter load."""
        return 5 * pause if self.scenario.data_nodes and roll(self.dice("load"), 8) else pause

    # The event queue.

    def at(self, when: Instant, callback: Callable[[], None]) -> None:
        """Schedule a callback for a virtual time.

        Callbacks for the same time run in the order in which they were scheduled.
        """
        self._sequence += 1
        heapq.heappush(self._heap, (when, self._sequence, callback))

    def note(self, line: str) -> None:
        """Add a line of text to the trace."""
        self.trace.add(Note, line)

    def run_until(self, condition: Callable[[], bool], timeout: Duration) -> bool:
        """Run event by event until the condition holds. False: it did not hold within the timeout."""
        end = self.now + timeout
        while not condition():
            if not self._heap or self._heap[0][0] > end:
                return False
            self._process_until(self._heap[0][0])
        return True

    def run_for(self, duration: Duration) -> None:
        """Let virtual time pass."""
        self._process_until(self.now + duration)

    def _process_until(self, until: Instant) -> None:
        heap, pop = self._heap, heapq.heappop
        while heap and heap[0][0] <= until:
            self.now, _, callback = pop(heap)
            self.events += 1
            callback()
        limit = MAX_EVENTS * (1 + self.now // (10 * SECOND))
        assert self.events < limit, f"{self.events} events: some node is in an endless loop"
        self.now = until

    # Methods that faults call.

    def leads(self, node: NodeId) -> bool:
        """True if this node considers itself the leader."""
        group = self.members[node].group
        return group is not None and group.role == "leader"

    def crash(self, node: NodeId) -> None:
        """Crash the process of this node, if one is running."""
        self.members[node].crash()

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

    def died(self, node: NodeId) -> None:
        """Restart a crashed process after a random delay. A removed member is not restarted."""
        self.counts["a death"] += 1
        self.trace.died(node)
        self.network.died(node)
        self.judge.died(node)
        if node not in DATA_NODE_IDS or node in self.serving_nodes:
            self.workload.died(node)
        if self.members[node].removed and node in DATA_NODE_IDS:
            self.remove_node(node)
        elif self.members[node].removed:
            self.member_churn.ended(node)
        else:
            self.at(self.now + MILLISECOND + roll(self._world_dice, self.max_restart_delay), partial(self.boot, node))

    def open_buckets(self, node: NodeId, host: Host, group: Group) -> Buckets | None:
        """Open the buckets of a node that starts. Other workloads have none, so their seeds keep their runs."""
        return None if self._staged is None else self._staged.open_buckets(node, host, group)

    def allows_call(self, earlier: int) -> bool:
        """True if a client may make another call, after `earlier` calls of all clients. See `Scenario.calls`."""
        return self.faults_ended or not self.scenario.calls or earlier < self.scenario.calls

    def is_left_out(self, number: int) -> bool:
        """True if the scenario leaves out the call with this number. All other calls stay the same."""
        return number in self.scenario.left_out

    def add_node(self, node: NodeId) -> None:
        """Add a node with an empty disk to the cluster."""
        self.members[node] = SimulatedMember(self, node, self._config)
        self.nodes.append(node)
        self._begin_faults_on(node)

    def add_data_node(self, zone: str | None = None) -> NodeId:
        """Start another data node, and let it join. `zone`: None: the next one in turn."""
        node = self._new_data_node()
        if zone is not None:
            self.members[node].zone = zone
        self._begin_faults_on(node)
        self.boot(node)
        return node

    def _new_data_node(self) -> NodeId:
        node = next(each for each in DATA_NODE_IDS if each not in self.members)
        self.members[node] = SimulatedMember(self, node, self._config)
        self.data_nodes.ids.append(node)
        self.at(self.now, partial(self.data_nodes.join, node))
        return node

    def _begin_faults_on(self, node: NodeId) -> None:
        for fault in self.faults:
            if not self.faults_ended:
                fault.begin_on(self, node)

    def remove_node(self, node: NodeId) -> None:
        """Remove a node from the cluster. It never returns."""
        if node in self.data_nodes.ids:
            self.data_nodes.ids.remove(node)
        elif node not in self.traitors:
            self.nodes.remove(node)
        self.workload.served.pop(node, None)

    def make_traitor(self, node: NodeId) -> None:
        """Make this node a traitor: it breaks the protocol from its first start until the faults end."""
        self.nodes.remove(node)
        self._become_traitor(node)

    def add_twin(self, traitor: NodeId) -> None:
        """Start a second process with the traitor's identity, on another computer."""
        self._become_traitor(self.add_clone(traitor).node)

    def add_clone(self, node: NodeId) -> SimulatedMember:
        """Add another computer with this node's identity, and an empty disk. It has the negative id."""
        self.members[-node] = SimulatedMember(self, -node, self._config, self.members[node].birth)
        return self.members[-node]

    def _become_traitor(self, node: NodeId) -> None:
        self.traitors.add(node)
        # A traitor's own lies may cause assertion errors in its process.
        self.members[node].computer.fatal_errors = (Crashed, AssertionError)
        self.at(self.now, partial(self.boot, node))

    def boot(self, node: NodeId) -> None:
        """Start a process on this node, unless one is running."""
        if node in self.destroyed or (node not in self.all_nodes and (self.faults_ended or node not in self.traitors)):
            return
        self.members[node].boot()
        if self.crash_again_permille and roll(self._world_dice, 1000) < self.crash_again_permille:
            self.crash_after_effects(node, 1 + roll(self._world_dice, 1 + roll(self._world_dice, 60)))

    def upgrade_members(self, needed: int) -> None:
        """Restart the members whose command version is lower than the `needed` one with the present version."""
        for node in self.nodes:
            member = self.members[node]
            if member.version < needed:
                member.version = COMMAND_VERSION
                self.crash(node)

    # The phases of a run.

    def run(self, fault_duration: Duration = 2 * SECOND) -> None:
        """Run the cluster with faults, then without. At the end the cluster must recover, and survive a power cut.

        Raises SeedFailed if a check fails, and Undecided if a check could not be completed.
        """
        begin_interventions(self, self.scenario.interventions)
        try:
            self._run(fault_duration)
        except Undecided:
            raise
        except Exception as error:
            self.trace.add(Violated, str(error), self.judge.violated_invariant(error), *violated_rule(error))
            scenario = msgspec.structs.replace(self.scenario, minutes=fault_duration / MINUTE)
            raise SeedFailed(scenario, self.now, str(error)) from error
        finally:
            if isinstance(self.workload, Programs):
                self.workload.abandon()

    def start(self, late: Sequence[Fault] = ()) -> None:
        """Start the nodes, the clients, and all faults except the late ones."""
        names = tuple(f"{fault.name}, strength {fault.strength}" for fault in self.faults)
        run = (self.seed, self.consensus.name, self.scenario.workload, tuple(self.all_nodes), names)
        checks = self.judge.checks()
        self.trace.add(Run, *run, tuple(checks), tuple(map(rule_of, checks.values())), self.scenario.interventions)
        for fault in self.faults:
            if fault not in late:
                fault.begin(self)
        for node in self.all_nodes:
            self.at(roll(self._world_dice, 20 * MILLISECOND), partial(self.boot, node))
        self.data_nodes.send_requests()
        self.workload.begin()

    def _run(self, fault_duration: Duration) -> None:
        # Clocks can't begin to drift later. Neither can traitors begin later, but PBFT has nothing to set up.
        is_staged = self._staged is not None and not self.consensus.signs
        late = [each for each in self.faults if is_staged and not isinstance(each, Drift)]
        self.start(late)
        if isinstance(self.workload, Operator):
            self.workload.run()
            return
        if self._staged is not None:
            self._staged.set_up()
            for fault in late:
                fault.begin(self)
            fault_duration = self.now + max(fault_duration, self._staged.min_fault_duration)
        while self.now < fault_duration:
            self._process_until(min(fault_duration, self.now + SECOND))
        self._end_faults()
        self._settle()
        self.note("the last power cut")
        for node in self.all_nodes:
            self.crash(node)
        self.wait_until(self._all_know_the_leader, "nodes know the leader")
        self.wait_until(self._all_up_to_date, "nodes have replayed their logs")
        self.judge.compare_tables()
        self.workload.verdict()

    def _end_faults(self) -> None:
        """End all faults. Check that every node recovers: it serves a client, and knows the leader."""
        self.trace.add(FaultsEnded)
        self.faults_ended = True
        for fault in self.faults:
            fault.end(self)
        for traitor in sorted(self.traitors):
            self.crash(traitor)
        for node in self.all_nodes:
            self.at(self.now, partial(self.boot, node))
        self.workload.served.clear()
        self.wait_until(lambda: not self.member_churn.replacing, "lost nodes were replaced")
        self.wait_until(self._removed_members_ended, "removed nodes have ended")
        self.data_nodes.stop_unreachable()
        self.wait_until(lambda: all(map(self.data_nodes.has_joined, self.data_nodes.ids)), "data nodes have joined")
        self.wait_until(
            lambda: len(self.workload.served) == len(self.serving_nodes), "nodes have served a client", self._excuse
        )
        self.wait_until(self._all_know_the_leader, "nodes know the leader")

    def _all_know_the_leader(self) -> bool:
        """True if all nodes name the same leader to their clients, and that node leads.

        This may become true only after a delay.
        """
        leaders = {
            None if group is None else group.leader for group in (self.members[node].group for node in self.nodes)
        }
        return len(leaders) == 1 and any(self.leads(node) for node in self.nodes if node in leaders)

    def _removed_members_ended(self) -> bool:
        """True if all removed members have ended. A member that can't learn about its removal is stopped here."""
        for node in sorted(self.member_churn.removed.intersection(self.nodes)):
            self.network.dial_again(node)
        if self.member_churn.removed.intersection(self.nodes) != set(self.member_churn.unreachable()):
            return False
        for node in self.member_churn.unreachable():
            self.members[node].removed = True
            self.crash(node)
        return True

    def _settle(self) -> None:
        """End the load. Check that all requests are answered, and that all nodes execute all entries."""
        self.workload.end()
        self.wait_until(lambda: not self.workload.under_way(), "requests were answered")
        self.wait_until(self.workload.at_rest, "leases and watches have ended")
        self.judge.placement.wait_until_settled()
        self.wait_until(self._all_up_to_date, "nodes have executed all entries")
        self.judge.compare_tables()

    def _all_up_to_date(self) -> bool:
        groups = [self.members[node].group for node in self.nodes]
        is_applied = all(group is not None and group.applied == self.judge.length for group in groups)
        return is_applied and self.data_nodes.are_current()

    def wait_until(
        self,
        condition: Callable[[], bool],
        what: str,
        excuse: Callable[[], str] = lambda: "",
        timeout: Duration | None = None,
    ) -> None:
        """Run until the condition holds. The run fails after the timeout, unless `excuse` returns a reason.

        `timeout`: None means `RECOVERY_TIMEOUT`.
        """
        timeout = timeout or RECOVERY_TIMEOUT
        end = self.now + timeout
        while not condition():
            if self.now >= end:
                reason = excuse()
                seconds = timeout / SECOND
                assert reason, (
                    f"in {seconds:g} virtual seconds without faults, not all {what}:\n{self._describe_state()}"
                )
                self.note(f"not all {what}: {reason}")
                self.counts[f"a delay: {reason}"] += 1
                return
            self._process_until(self.now + 10 * MILLISECOND)

    def _excuse(self) -> str:
        """The accepted reason why some nodes do not serve clients yet; "": there is none.

        The only reason is a high load: such a node executes entries about as fast as the cluster decides new ones. It
        must catch up after the load has ended.
        """
        if not self.workload.served.keys() >= {*self.serving_nodes} - {*self.nodes}:
            return ""
        before = {node: group.applied for node in self.nodes if (group := self.members[node].group) is not None}
        decided = self.judge.length
        self._process_until(self.now + SECOND)
        decided = self.judge.length - decided
        for node in self.nodes:
            group = self.members[node].group
            executed = 0 if group is None else group.applied - before.get(node, group.applied)
            if node not in self.workload.served and not 0 < decided <= 2 * executed:
                return ""
        return "the load is too high to catch up"

    def _describe_state(self) -> str:
        lines = [f"  open: {call}" for call in self.workload.under_way()[:10]]
        for node in self.all_nodes:
            group = self.members[node].group
            removed = ", removed" if node in self.member_churn.removed else ""
            lines.append(f"  n{node}{removed}: {'down' if group is None else group.status()}")
        return "\n".join(lines)


def _cluster_size(dice: Dice, consensus: Consensus, scenario: Scenario, fewest: int) -> int:
    """The wanted number of nodes. If that is 0, a drawn number that is at least `fewest`."""
    wanted = scenario.nodes
    if scenario.workload == "operator":
        wanted = wanted or OPERATED_CLUSTER_SIZES[roll(dice, len(OPERATED_CLUSTER_SIZES))]
    drawn = (PBFT_CLUSTER_SIZES if consensus.signs else CLUSTER_SIZES)[roll(dice, 8)]
    if wanted == 1 and fewest > 1:
        raise ValueError(f"these faults would make the only member a traitor; use at least {fewest} nodes")
    return wanted or max(drawn, fewest)


def _name_of(workload: str | Callable[[World, Dice], Workload] | type) -> str:
    return workload if isinstance(workload, str) else f"{workload.__module__}:{workload.__name__}"


def _as_texts(faults: Sequence[type[Fault] | PlannedFault] | None) -> tuple[str, ...] | None:
    return None if faults is None else tuple(str(as_planned(each)) for each in faults)


def _registers(world: World, dice: Dice) -> Registers:
    clients, keys = 2 + roll(dice, 5), 1 + roll(dice, 4)
    size, pause = (100, 600, 3000)[roll(dice, 3)], world.paced((2, 5, 20)[roll(dice, 3)] * MILLISECOND)
    return Registers(world, world.dice("workload"), clients, keys, size, pause)


def _locks(world: World, dice: Dice) -> Locks:
    return Locks(world, world.dice("workload"))


def _watches(world: World, dice: Dice) -> Watches:
    return Watches(world, world.dice("workload"))


def _transactions(world: World, dice: Dice) -> Transactions:
    return Transactions(
        world, world.dice("workload"), 2 + roll(dice, 5), world.paced((2, 5, 20)[roll(dice, 3)] * MILLISECOND)
    )


def _permissions(world: World, dice: Dice) -> Permissions:
    return Permissions(
        world, world.dice("workload"), 3 + roll(dice, 4), world.paced((2, 5, 20)[roll(dice, 3)] * MILLISECOND)
    )


WORKLOADS: Final[dict[str, Callable[[World, Dice], Workload]]] = {
    "registers": _registers,
    "locks": _locks,
    "watches": _watches,
    "transactions": _transactions,
    "permissions": _permissions,
    "levels": Levels,
    **HISTORIES,
    "sharded": any_sharded,
    "sharded-leases": ShardedLeases,
    "buckets": BucketClients,
    "mix": Mix,
    "operator": Operator,
}
"""Workloads by the names that `--workload` accepts."""
