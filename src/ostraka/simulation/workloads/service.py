"""The workload `service`: steady puts, gets and held locks, with a real server's timeouts, under one sustained fault.

Calls begin at a fixed rate, whether or not earlier ones have ended. `oracles.service` has the bounds. With other
faults, or with several, the run checks only what all runs check.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import count, product
from typing import Final

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId, Rng, roll
from ostraka.simulation.faults.fault_plan import PlannedFault
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.faults.sustained import SUSTAINED_FAULTS, SickDisks, SustainedFault
from ostraka.simulation.oracles.service import BURST_BYTES, REACTION_TIME, ServiceOracle, TimedCall, transfer_deadline
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.mix.caller import Clients, pick
from ostraka.simulation.workloads.mix.plain_calls import PlainCall, PlainCalls
from ostraka.simulation.workloads.programs import Programs
from ostraka.translation.refusals import STALLED

SHARDED: Final = "k"
KEYS: Final = (b"a", b"b", b"c")  # One in each group of the sharded keyspace.
CALL_INTERVAL: Final = 0.04  # Seconds between two calls of a program.
CALL_TIMEOUT: Final = 10.0  # Seconds.
SETTLING_TIME: Final[Duration] = 3 * SECOND  # For the preferred leaders to take over.
USUAL_TIME: Final[Duration] = 3 * SECOND  # The time before the fault, in which the usual latency is measured.
REFUSAL_TIME: Final[Duration] = 10 * MILLISECOND
BURST_PUTS: Final = 12
PBFT_TTL_ON_SLOW_DISKS: Final = 7  # Seconds. Two thirds of it must cover the six syncs of a write at a checkpoint.


class SteadyService(Programs):
    """One program calls single nodes and all endpoints, another holds locks. Implements `registers.StagedWorkload`."""

    processes = 2
    client_faults = ()
    min_fault_duration = 16 * SECOND

    def __init__(self, world: Simulation, rng: Rng) -> None:
        super().__init__(world, rng)
        world.config.use_defaults()
        self.oracle: Final = ServiceOracle(world)
        self._keyspaces: Final = ("",) if world.consensus.signs else ("", SHARDED)
        self.places_replicas: Final = SHARDED in self._keyspaces
        self._plain: Final = PlainCalls(world, self._ports.get)
        self._watches: Final[dict[tuple[NodeId, str], PlainCall]] = {}
        self._is_set_up = False

    def draw_faults(self, tolerated: Sequence[type[Fault]]) -> list[PlannedFault]:
        rng = self.world.rng("lasting fault")
        return [PlannedFault(pick(rng, SUSTAINED_FAULTS), 1 + roll(rng, 3))]

    @property
    def _fault(self) -> SustainedFault | None:
        """The fault that the oracle checks the run against. The cluster must be able to spare a node."""
        fault, *more = self.world.faults or [None]
        has_quorum = len(self.world.nodes) >= (4 if self.world.consensus.signs else 3)
        return fault if isinstance(fault, SustainedFault) and not more and has_quorum else None

    def set_up(self) -> None:
        world = self.world
        world.oracle.on_turn.append(self.oracle.observe)
        world.wait_until(world.data_nodes.are_registered, "nodes are in the catalog")
        world.run_for(SETTLING_TIME)
        if self.places_replicas:
            create = etcd.KeyspaceCreateRequest(name=SHARDED, sharded=True, data_groups=len(KEYS), splits=KEYS[1:])
            call = PlainCall(world, self._ports[world.nodes[0]], "/ostraka.v1.Keyspaces/Create", create, ())
            world.wait_until(lambda: bool(call.replies), "keyspaces were created")
            world.oracle.placement.wait_until_settled()
            world.run_for(SETTLING_TIME)
        self._is_set_up = True
        request = etcd.WatchRequest(create_request={"key": b"unused"})
        for node, name in product(world.all_nodes, self._keyspaces):
            self._watches[node, name] = self._plain.begin(node, "Watch/Watch", request, name)
        world.run_for(USUAL_TIME)
        assert world.counts["a held lock"] == len(self._watches), "without a fault, not all owners have got their locks"
        world.at(world.now + REACTION_TIME, self._check_stalled_node)
        world.at(world.now + MILLISECOND, self._write_burst)

    def _write_burst(self) -> None:
        """Write at the leader, as soon as there is one that does not miss the burst."""
        world, fault = self.world, self._fault
        if fault is None or not fault.bandwidth:
            return
        leaders = [node for node in world.nodes if world.leads(node) and (fault.hits_all or node not in fault.victims)]
        if not leaders:
            world.at(world.now + 100 * MILLISECOND, self._write_burst)
            return
        request = etcd.PutRequest(key=b"burst", value=bytes(BURST_BYTES // BURST_PUTS))
        puts = [self._plain.begin(leaders[0], "KV/Put", request, "") for _ in range(BURST_PUTS)]

        def check() -> None:
            failed = [put.outcome for put in puts if not put.replies]
            assert not failed, f"{len(failed)} puts of the burst have not succeeded, first {failed[0]}"
            self.oracle.check_transfer(fault, max(put.replies[0].header.revision for put in puts))

        world.at(transfer_deadline(fault), check)

    def _check_stalled_node(self) -> None:
        """Check with single calls, since the Python client would hide a node that hangs."""
        fault = self._fault
        if fault is None or not fault.stalls:
            return
        (node,) = fault.victims
        # A data node serves the default keyspace through a member, without its own disk.
        names = self._keyspaces if node in self.world.nodes else self._keyspaces[1:]
        silent = [name for name in names if self._watches[node, name].outcome is None]
        assert not silent, f"the stalled n{node} has not ended its watches of the keyspaces {silent}"
        puts = [self._plain.begin(node, "KV/Put", etcd.PutRequest(key=KEYS[0]), name) for name in names]

        def check_refusals() -> None:
            outcomes = [put.outcome and (put.outcome.status, put.outcome.message) for put in puts]
            assert all(outcome == STALLED for outcome in outcomes), (
                f"the stalled n{node} does not refuse puts: {outcomes}"
            )
            self.oracle.check_findings(fault)

        self.world.at(self.world.now + REFUSAL_TIME, check_refusals)

    async def program(self, client: AsyncClient, number: int) -> None:
        while not self._is_set_up or self.world.faults_ended:
            await asyncio.sleep(0.1)
        async with Clients(CALL_TIMEOUT, "") as clients, asyncio.TaskGroup() as tasks:
            if number == 1:
                await self._call_steadily(clients, tasks)
            else:
                for node, name in product(self.world.all_nodes, self._keyspaces):
                    tasks.create_task(self._hold_lock(clients, node, name))

    async def _call_steadily(self, clients: Clients, tasks: asyncio.TaskGroup) -> None:
        for number in count():
            if self.world.faults_ended:
                return
            name, node = pick(self.rng, self._keyspaces), pick(self.rng, self.world.all_nodes) * roll(self.rng, 2)
            client = clients.get(name, (node,) if node else tuple(self.world.all_nodes))
            key = pick(self.rng, KEYS) + b"%d" % number
            tasks.create_task(self._call(client, node, name, key, writes=bool(roll(self.rng, 3))))
            await asyncio.sleep(CALL_INTERVAL)

    async def _call(self, client: AsyncClient, node: NodeId, name: str, key: bytes, writes: bool) -> None:
        called, error = self.world.now, ""
        try:
            await (client.put(key, b"") if writes else client.get(key))
        except OstrakaError as failure:
            error = str(failure)
        kind = f"{'put' if writes else 'get'} in the {'sharded' if name else 'default'} keyspace"
        kind += "" if node else ", with all endpoints"
        self.oracle.calls.append(TimedCall(kind, node, called, self.world.now - called, error))

    async def _hold_lock(self, clients: Clients, first: NodeId, name: str) -> None:
        """Hold a lock until the faults end, with a client whose list of all endpoints begins with this node."""
        client = clients.get(name, tuple(sorted(self.world.all_nodes, key=lambda node: node != first)))
        is_slow_pbft = isinstance(self._fault, SickDisks) and self.world.consensus.signs
        ttl = PBFT_TTL_ON_SLOW_DISKS if is_slow_pbft else (self._fault or SustainedFault).lock_ttl
        lock = client.lock(pick(self.rng, KEYS) + b"/lock of %d" % first, ttl=ttl)
        with suppress(OstrakaError):  # The release of a lost lock fails.
            async with lock:
                self.world.counts["a held lock"] += 1
                while not self.world.faults_ended and not lock.lost.is_set():
                    await asyncio.sleep(0.5)
                if lock.lost.is_set():
                    self.oracle.lost_locks.append(f"{lock.name!r} in {name!r}: {lock.lost.reason}")

    def at_rest(self) -> bool:
        """Leave the remaining leases alone. They expire by themselves, which other workloads check."""
        return True

    def check(self) -> None:
        if (fault := self._fault) is not None:
            self.oracle.verdict(fault)
