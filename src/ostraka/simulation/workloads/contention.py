"""The workload `contention`: callers at all nodes compete for a few keys of a sharded keyspace, without a pause.

The seed chooses the pattern, the groups of the keys, and the delay of each disk and link. `oracles.waits` bounds each
call. With faults, the run checks only what all runs check.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import permutations
from typing import Final, NamedTuple

from ostraka.api import etcd
from ostraka.client import AsyncClient, Get, Put, Version
from ostraka.database.features import Feature
from ostraka.errors import ConfigurationError, Conflict, OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId, Rng, roll
from ostraka.simulation.faults.fault_plan import PlannedFault
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.oracles.service import TimedCall
from ostraka.simulation.oracles.waits import ROUNDS_PER_TURN, check_waits
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.mix.caller import Clients, pick
from ostraka.simulation.workloads.mix.plain_calls import PlainCall
from ostraka.simulation.workloads.programs import Programs
from ostraka.simulation.workloads.service import CALL_TIMEOUT, SETTLING_TIME, SHARDED

KEYS: Final = tuple(b"k%d" % number for number in range(6))
HOT: Final = KEYS[0]
LAYOUTS: Final = ((b"z",), (b"a",), (b"a", b"k3"), (b"k2", b"k4"))
"""Split keys. They put the keys into the ledger, into one other group, into two others, or into all three."""

Action = Callable[[AsyncClient, int], Awaitable[object]]
"""One call. It gets the number of its caller."""


async def put(client: AsyncClient, caller: int) -> None:
    await client.put(HOT, b"")


async def delete(client: AsyncClient, caller: int) -> None:
    await client.delete(HOT)


async def fenced_put(client: AsyncClient, caller: int) -> None:
    await client.txn().when(Version(HOT) > -1).then(Put(b"own%d" % caller, b"")).commit()


async def false_comparison(client: AsyncClient, caller: int) -> None:
    await client.txn().when(Version(HOT) < 0).then(Put(HOT, b"")).commit()


async def order(client: AsyncClient, caller: int) -> None:
    """One attempt of an interactive transaction. A conflict is a reply, too."""
    with suppress(Conflict):
        async with client.transaction() as transaction:
            await transaction.get(HOT)
            await transaction.put(b"own%d" % caller, b"")


async def put_own(client: AsyncClient, caller: int) -> None:
    await client.put(KEYS[caller % len(KEYS)], b"")


async def put_all(client: AsyncClient, caller: int) -> None:
    compares = [Version(key) > -1 for key in KEYS]
    await client.txn().when(*compares).then(*[Put(key, b"") for key in KEYS]).commit()


async def list_and_put(client: AsyncClient, caller: int) -> None:
    await client.txn().then(Get(prefix=b"k"), Put(HOT, b"")).commit()


async def delete_all(client: AsyncClient, caller: int) -> None:
    await client.delete(prefix=b"k")


class Pattern(NamedTuple):
    """The action of each caller, and the highest number of them that need their turns one after the other."""

    callers: tuple[Action, ...]
    contenders: int


PATTERNS: Final = {
    "fence": Pattern((*12 * [fenced_put], put, delete), 4),
    "price": Pattern((*24 * [order], put), 2),
    "six keys": Pattern((*6 * [put_own], put_all), 2),
    "one key": Pattern((*12 * [put],), 3),
    "no change": Pattern((*5 * [false_comparison], put), 3),
    "range": Pattern((*6 * [put_own], list_and_put, delete_all), 4),
}
CALLING_NODES: Final = 3


class Contention(Programs):
    """Implements `registers.StagedWorkload`."""

    processes = 1
    client_faults = ()
    places_replicas = True

    def __init__(self, world: Simulation, rng: Rng) -> None:
        if not Feature.SHARDED_KEYSPACES.works_with(world.consensus.signs):
            raise ConfigurationError("PBFT has no sharded keyspaces; use raft or multipaxos for this workload")
        super().__init__(world, rng)
        world.config.use_defaults()
        self.pattern = pick(self.rng, list(PATTERNS.values()))
        self.splits = pick(self.rng, LAYOUTS)
        self.sync_time = (2 + roll(self.rng, 9)) * MILLISECOND  # That of the slowest possible disk.
        self.link_time = (1 + roll(self.rng, 4)) * MILLISECOND
        self.calls: Final[list[TimedCall]] = []
        self._is_set_up = False

    @property
    def round_time(self) -> Duration:
        """An entry may wait for the previous sync. Its proposal, copy, reply and commit each cross a link."""
        return 2 * self.sync_time + 4 * self.link_time + self.world.config.settings.follower_delay

    @property
    def turns(self) -> int:
        """A call may be refused, share the turn of an earlier one in vain, and then wait for its own."""
        return 1 + 2 * self.pattern.contenders

    @property
    def min_fault_duration(self) -> Duration:
        """A caller that starves exceeds its bound in this time."""
        return 2 * self.turns * ROUNDS_PER_TURN * self.round_time

    def draw_faults(self, tolerated: Sequence[type[Fault]]) -> list[PlannedFault]:
        return []

    def set_up(self) -> None:
        world = self.world
        world.wait_until(world.data_nodes.are_registered, "nodes are in the catalog")
        world.run_for(SETTLING_TIME)
        create = etcd.KeyspaceCreateRequest(name=SHARDED, sharded=True, data_groups=3, splits=self.splits)
        call = PlainCall(world, self._ports[world.nodes[0]], "/ostraka.v1.Keyspaces/Create", create, ())
        world.wait_until(lambda: bool(call.replies), "keyspaces were created")
        world.oracle.placement.wait_until_settled()
        world.run_for(SETTLING_TIME)
        for node in world.all_nodes:
            world.members[node].disk.faults.added_latency = self.draw_delay(self.sync_time)
        for sender, receiver in permutations(world.all_nodes, 2):
            world.network.faults.link_delays[sender, receiver] = self.draw_delay(self.link_time)
        self._is_set_up = True

    def draw_delay(self, longest: Duration) -> Duration:
        return longest - roll(self.rng, 3 * longest // 4)

    async def program(self, client: AsyncClient, number: int) -> None:
        while not self._is_set_up or self.world.faults_ended:
            await asyncio.sleep(0.05)
        nodes = self.world.all_nodes[-CALLING_NODES:]
        async with Clients(CALL_TIMEOUT, "") as clients, asyncio.TaskGroup() as tasks:
            for caller, action in enumerate(self.pattern.callers):
                node = nodes[caller % len(nodes)]
                tasks.create_task(self._repeat(action, clients.get(SHARDED, (node,)), caller, node))

    async def _repeat(self, action: Action, client: AsyncClient, caller: int, node: NodeId) -> None:
        await asyncio.sleep(roll(self.rng, ROUNDS_PER_TURN * self.round_time) / SECOND)
        while not self.world.faults_ended:
            called, error = self.world.now, ""
            try:
                await action(client, caller)
            except OstrakaError as failure:
                error = str(failure)
                await asyncio.sleep(0.05)
            finally:  # A call that is cancelled at the end of the run counts, too.
                self.calls.append(TimedCall(action.__name__, node, called, self.world.now - called, error))
            self.world.counts["a contended call"] += 1

    def check(self) -> None:
        if not self.world.faults:
            check_waits(self.calls, self.turns, self.round_time)
