"""The programs of the mix. Each seed draws its features, the weights of their calls, and its faults.

Follows:  swarm testing, as in `faults.fault_plan`. A run with few kinds of calls reaches states that a run with all of
          them would hardly reach.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from ostraka.checkers.history import operations
from ostraka.client import AsyncClient
from ostraka.errors import OstrakaError
from ostraka.model.ids import Instant, NodeId, Rng, roll
from ostraka.model.machine import Outcome
from ostraka.model.placement import DEFAULT_REPLICAS
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.simulation.cluster.client_process import ClientProcess
from ostraka.simulation.cluster.settings import draw_tasks
from ostraka.simulation.faults.fault_plan import MIX_FAULTS, PlannedFault, draw_faults
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.faults.replica_moves import ReplicaMoves
from ostraka.simulation.faults.upgrades import Upgrades
from ostraka.simulation.oracles.keyspaces import DEFAULT, NEVER, KeyspaceOracle
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.mix.buckets import BucketCalls
from ostraka.simulation.workloads.mix.caller import Action, Caller, Clients, pick
from ostraka.simulation.workloads.mix.keyspaces import DefaultCalls, KeyspaceCalls, ShardedCalls
from ostraka.simulation.workloads.mix.liveness import Liveness
from ostraka.simulation.workloads.mix.plain_calls import PlainCalls
from ostraka.simulation.workloads.mix.sustained_faults import SustainedPartition, alter_values
from ostraka.simulation.workloads.mix.users import enable_users
from ostraka.simulation.workloads.programs import CLIENT_FAULTS, Programs

RETRY_PAUSE: Final = 0.05  # Seconds between two attempts of a call that must succeed.


class Mix(Programs):
    """Programs that use a random mix of all features. Implements `registers.StagedWorkload`."""

    min_fault_duration = BucketCalls.min_fault_duration  # Ranges move, and rings change, in steps of one second.

    def __init__(self, world: Simulation, rng: Rng) -> None:
        super().__init__(world, rng)
        rng = world.rng("mix")
        features = 1 if world.consensus.signs else 1 + roll(rng, 7)  # PBFT has only the default keyspace.
        names = ("one", "two")[: pick(rng, (1, 1, 1, 2))] if features & 2 else ()
        self.places_replicas: Final = bool(names)
        self._oracle: Final = KeyspaceOracle(world, world.oracle)
        self._sharded: Final = [ShardedCalls(world, self._oracle, name) for name in names]
        default = [DefaultCalls(world, self._oracle, DEFAULT)] if features & 1 else []
        self._keyspaces: Final[Sequence[KeyspaceCalls]] = [*default, *self._sharded]
        self._buckets: Final = BucketCalls(world, world.rng("buckets")) if features & 4 else None
        # The calls of each feature.
        self._actions: Final = [keyspace.draw_actions(rng) for keyspace in self._keyspaces]
        if self._buckets is not None:
            self._actions.append(self._buckets.draw_actions(rng))
        # The time after the set-up from which each kind of call is made. So some meet a cluster with a long history.
        self._begins: Final = {
            action: 0 if action == actions[0] or roll(rng, 2) else roll(rng, self.min_fault_duration * 3 // 4)
            for actions in self._actions
            for action in actions
        }
        self._timeouts: Final = pick(rng, (0.6, 1.0, 1.5)), 5.0  # Only long calls outlast the members' own timeouts.
        self._called = 0
        self._set_up_at: Instant = NEVER
        self.client_faults = tuple(fault for fault in CLIENT_FAULTS if roll(rng, 2))
        processes = 2 + roll(rng, 3)
        self.processes = min(processes, world.scenario.clients or processes)
        self._pause: Final = processes * pick(rng, (25, 50, 80))  # Maximum milliseconds between a program's calls.
        self._root: Final = "root" if not world.consensus.signs and roll(rng, 2) else ""  # "": the run has no users.
        self._plain: Final = PlainCalls(world, self._ports.get)
        self._liveness: Final = Liveness(world, self._plain, (DEFAULT, *names))
        self._watches_nodes = False  # True while new processes may get watches.
        world.config.flags = draw_tasks(world.rng("tasks"), world.config.flags)

    # Before the faults.

    def draw_faults(self, tolerated: Sequence[type[Fault]]) -> list[PlannedFault]:
        """Draw the faults. Most runs have only a few, since features can only meet while the cluster works."""
        rng = self.world.rng("faults of the mix")
        one_in = pick(rng, (1, 3, 3, 3, 8, 8, 8, 8))
        drawn = draw_faults(self.world.rng, [fault for fault in tolerated if fault is not Upgrades])
        own = draw_faults(self.world.rng, MIX_FAULTS)
        if self._sharded and len(self.world.all_nodes) > DEFAULT_REPLICAS:
            own.append(PlannedFault(ReplicaMoves))
        return [*[fault for fault in drawn if roll(rng, one_in) == 0], *own]

    def begin(self) -> None:
        self.world.oracle.on_turn.append(self._oracle.observe)
        if self._buckets is not None:
            self._buckets.begin()
        super().begin()

    def set_up(self) -> None:
        self.world.wait_until(self.world.data_nodes.are_registered, "nodes are in the catalog")
        for keyspace in self._sharded:
            self._insist(keyspace.create, "keyspaces were created")
        if self._buckets is not None:
            self._buckets.set_up()
        if self._root:
            enable_users(self._plain, self._liveness.keyspaces)
            self._token = self._plain.tokens[self._root]
        self._set_up_at, self._watches_nodes = self.world.now, True
        for node in self.world.all_nodes:
            self._watch_sometimes(node)

    # During the faults.

    def serve(self, node: NodeId, host: Host, group: Group) -> None:
        super().serve(node, host, group)
        self._watch_sometimes(node)

    def _watch_sometimes(self, node: NodeId) -> None:
        """Watch at some new processes.

        Most get no persistent watch, since the first watch of a keyspace takes a path of its own.
        """
        if self._watches_nodes and roll(self.rng, 3) == 0:
            self._liveness.watch(node, needs_leader=bool(roll(self.rng, 2)))

    async def program(self, client: AsyncClient, number: int) -> None:
        """Begin calls at random times, whether or not earlier ones have ended. So faults don't slow the load down."""
        idle: list[Caller] = []
        tasks: list[asyncio.Task[Caller]] = []
        async with Clients(self._timeouts[number % 2], "app" if self._root and number == 3 else self._root) as clients:
            try:
                while not self.world.faults_ended or tasks:
                    await asyncio.sleep(roll(self.rng, self._pause) / 1000)
                    idle += [task.result() for task in tasks if task.done()]
                    if roll(self.rng, 4) == 0:
                        del idle[:1]  # Callers come and go, with their sessions and their members.
                    tasks = [task for task in tasks if not task.done()]
                    if self._set_up_at != NEVER and not self.world.faults_ended:
                        node = 0 if roll(self.rng, 3) else pick(self.rng, self.world.all_nodes)
                        caller = idle.pop(0) if idle else Caller(self.world, f"program {number}", clients, node)
                        tasks.append(asyncio.create_task(self._call(caller)))
            finally:
                for task in tasks:
                    if task.done():
                        task.result()  # Raises the error of a failed check.
                    task.cancel()
        await asyncio.Event().wait()  # Otherwise the program would begin again.

    async def _call(self, caller: Caller) -> Caller:
        """Make a few calls to one feature without a pause."""
        rng, world = self.rng, self.world
        actions = [action for action in pick(rng, self._actions) if self._set_up_at + self._begins[action] <= world.now]
        for _ in range(pick(rng, (1, 1, 2, 3))):
            if world.allows_call(self._called):
                self._next_call(caller)
                with suppress(OstrakaError):
                    if not world.is_left_out(caller.number):
                        await pick(caller.rng, actions)(caller)
        return caller

    def _next_call(self, caller: Caller) -> None:
        self._called += 1
        caller.number, caller.rng = self._called, self.world.rng(f"call {self._called}")

    def applied(self, outcome: Outcome) -> None:
        self._oracle.applied(outcome)

    # After the faults.

    def end(self) -> None:
        super().end()
        self._watches_nodes = False
        self._liveness.check_after_faults()

    def check(self) -> None:
        """Check that all features serve their clients again, and that all replies were right."""
        world = self.world
        for keyspace in self._keyspaces:
            self._insist(keyspace.watch_all, "watches have all events")
            for node in self._plain.nodes:
                self._insist(keyspace.read_all, "nodes have answered a read", node)
        world.wait_until(self._oracle.is_complete, "transactions have ended")
        self._oracle.verdict()
        if self._buckets is not None:
            self._buckets.wait_until_equal()
            self._insist(self._buckets.read_all, "values were read")
            self._buckets.check_history(operations(self._buckets.history))
            self._insist(self._buckets.take_all, "bounded counters could be emptied")
        self._check_sustained_fault()

    def _check_sustained_fault(self) -> None:
        world = self.world
        if world.config.flags.corruption_checks.interval:
            alter_values(world, world.rng("altered values"))
        elif len(world.all_nodes) > 1 and self._keyspaces and not world.consensus.signs:
            SustainedPartition(world, self._plain, self._liveness).run()

    def _insist(self, action: Action, what: str, node: NodeId = 0) -> None:
        """Repeat a call in a process without faults, until it succeeds. `what`: for `World.wait_until`."""
        world = self.world
        ended: list[BaseException | None] = []

        async def repeat() -> None:
            async with Clients(2.0, self._root) as clients:
                caller = Caller(world, "operator", clients, node)
                while True:
                    self._next_call(caller)
                    try:
                        return await action(caller)
                    except OstrakaError:
                        await asyncio.sleep(RETRY_PAUSE)

        process = ClientProcess(world, world.rng(f"operator {self._called}"), self._ports.get)
        process.start(repeat(), ended.append)
        try:
            world.wait_until(lambda: bool(ended), what)
        finally:
            process.abandon()
        if ended[0] is not None:
            raise ended[0]
