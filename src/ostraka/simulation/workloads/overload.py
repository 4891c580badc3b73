"""The workload `overload`: a careful program beside a careless one, on computers whose work takes time.

The careless program sends one kind of request to one member, at four times the rate at which that can do its work.
The seed chooses the kind. With faults, or with a limit for the careless calls, the run checks only what all runs check.

The constants bound the delays and the throughput. Lists must also stop when their caller stops. No faults are drawn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import cycle, product
from statistics import median
from typing import Any, Final, NamedTuple

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.client import AsyncClient
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant, NodeId, Rng, roll
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.simulation.cluster.computer import MICROSECOND, Computer
from ostraka.simulation.faults.fault_plan import PlannedFault
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.oracles.service import TimedCall
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.mix.caller import Clients, pick
from ostraka.simulation.workloads.mix.plain_calls import PlainCall, PlainCalls
from ostraka.simulation.workloads.programs import Programs

SHARDED: Final = "k"
KEYS: Final = 3000
ROW_TIME: Final[Duration] = 5 * MICROSECOND  # For each row that a scan reads.
SCAN_TIME: Final[Duration] = KEYS * ROW_TIME
ENTRY_TIME: Final[Duration] = 100 * MICROSECOND  # For applying an entry, and for each of its bytes.
BYTE_TIME: Final[Duration] = MICROSECOND
OVERLOAD_FACTOR: Final = 4
CARELESS_TIMEOUT: Final[Duration] = 600 * MILLISECOND
SETTLING_TIME: Final[Duration] = 3 * SECOND  # For the preferred leaders to take over.
USUAL_TIME: Final[Duration] = 2 * SECOND  # The time in which the usual latency is measured.
ONSET_TIME: Final[Duration] = SECOND  # The queues fill in this time, so it does not count for medians and throughput.
CHECKED_TIME: Final[Duration] = 2 * SECOND
CALL_TIMEOUT: Final = 2.0  # Seconds.
CALL_INTERVAL: Final = 0.03  # Average seconds between two careful calls.
LOCK_TTL: Final = 2  # Seconds.
MAX_DELAY_BY_READS: Final[Duration] = 10 * MILLISECOND  # Added to the careful program's medians: a slice in each turn.
MAX_DELAY_BY_WRITES: Final[Duration] = 120 * MILLISECOND  # The same: a window of writes at each member on its way.


class Carelessness(NamedTuple):
    """A kind of careless request."""

    name: str
    keyspace: str
    method: str
    request: Any
    min_throughput: float  # The calls that must succeed in each `SCAN_TIME`.
    max_delay: Duration = MAX_DELAY_BY_READS


_ALL: Final[dict[str, Any]] = {"key": b"p/", "range_end": b"p0"}
_PUT: Final = {"request_put": {"key": b"p/0"}}
_COUNTED: Final = etcd.TxnRequest(success=[_PUT, {"request_range": {**_ALL, "count_only": True}}])
_GUARDED: Final = etcd.TxnRequest(compare=[{**_ALL, "result": "GREATER", "version": 0}], success=[_PUT])
_IMPORT: Final = etcd.TxnRequest(
    success=[{"request_put": {"key": b"q/%d" % n, "value": bytes(740)}} for n in range(20)]
)
KINDS: Final = (
    Carelessness("lists", "", "Range", etcd.RangeRequest(**_ALL), 0.7),
    Carelessness("sharded lists", SHARDED, "Range", etcd.RangeRequest(**_ALL), 0.7),
    Carelessness("puts with a count", "", "Txn", _COUNTED, 0.9 * OVERLOAD_FACTOR),
    Carelessness("puts that compare a range", "", "Txn", _GUARDED, 0.4, MAX_DELAY_BY_WRITES),
    Carelessness("lists in a Txn", "", "Txn", etcd.TxnRequest(success=[{"request_range": _ALL}]), 0.7),
    Carelessness("sharded puts with a count", SHARDED, "Txn", _COUNTED, 0.9 * OVERLOAD_FACTOR),
    Carelessness("imports", "", "Txn", _IMPORT, 0.4, MAX_DELAY_BY_WRITES),
    Carelessness("sharded imports", SHARDED, "Txn", _IMPORT, 0.4, MAX_DELAY_BY_WRITES),
)


def _charge_entry(computer: Computer, entry: Entry, outcome: Outcome) -> None:
    computer.work(ENTRY_TIME + entry.size() * BYTE_TIME)


class _CarelessCall(PlainCall):
    address = "careless"

    def on_message(self, message: bytes) -> None:
        self.replies.append(self._world.now)


class Overload(Programs):
    """The careful program puts, gets and holds a lock at each member. Implements `registers.StagedWorkload`."""

    processes = 1
    client_faults = ()
    min_fault_duration = ONSET_TIME + CHECKED_TIME + SECOND // 2

    def __init__(self, world: Simulation, rng: Rng) -> None:
        super().__init__(world, rng)
        world.config.use_defaults()
        kinds = [kind for kind in KINDS if not (kind.keyspace and world.consensus.signs)]
        self.kind: Final = kinds[world.seed % len(kinds)]
        self.places_replicas: Final = bool(self.kind.keyspace)
        self._careful: Final[list[TimedCall]] = []
        self._careless: Final[list[_CarelessCall]] = []
        self._lost_locks: Final[list[str]] = []
        self._is_set_up = False
        self._checked_from: Instant = 0
        self._useless_work: Duration = 0  # The work of the overloaded member after the careless program has ended.

    def draw_faults(self, tolerated: Sequence[type[Fault]]) -> list[PlannedFault]:
        return []

    def set_up(self) -> None:
        world, plain = self.world, PlainCalls(self.world, self._ports.get)
        world.wait_until(world.data_nodes.are_registered, "nodes are in the catalog")
        world.run_for(SETTLING_TIME)
        if self.kind.keyspace:  # The careful keys have a group of their own.
            create = etcd.KeyspaceCreateRequest(name=SHARDED, sharded=True, data_groups=2, splits=[b"p"])
            call = PlainCall(world, self._ports[world.nodes[0]], "/ostraka.v1.Keyspaces/Create", create, ())
            world.wait_until(lambda: bool(call.replies), "keyspaces were created")
            world.oracle.placement.wait_until_settled()
            world.run_for(SETTLING_TIME)
        for first in range(0, KEYS, 100):
            puts = [{"request_put": {"key": b"p/%d" % number}} for number in range(first, first + 100)]
            plain.insist("KV/Txn", etcd.TxnRequest(success=puts), self.kind.keyspace)
        for member in world.members.values():
            member.store.on_row = partial(member.computer.work, ROW_TIME)
            for group in member.host.groups.values() if member.host else ():
                group.observers.append(partial(_charge_entry, member.computer))
        self._is_set_up = True
        world.run_for(USUAL_TIME)
        self._checked_from = world.now + ONSET_TIME
        self._call_carelessly(pick(self.rng, world.nodes))

    def _call_carelessly(self, node: NodeId) -> None:
        world, kind = self.world, self.kind
        if world.now >= self._checked_from + CHECKED_TIME or 0 < world.scenario.calls <= len(self._careless):
            for call in self._careless:
                call.close()
            world.at(world.now + SCAN_TIME // 3, partial(self._measure_work, node, -1))
            world.at(world.now + SECOND // 3, partial(self._measure_work, node, 1))
            return
        path, metadata = f"/etcdserverpb.KV/{kind.method}", [(KEYSPACE, kind.keyspace)] * bool(kind.keyspace)
        call = _CarelessCall(world, self._ports.get(node), path, kind.request, metadata, world.now + CARELESS_TIMEOUT)
        self._careless.append(call)
        world.at(world.now + CARELESS_TIMEOUT, call.close)
        world.at(world.now + roll(self.rng, 2 * SCAN_TIME // OVERLOAD_FACTOR), partial(self._call_carelessly, node))

    def _measure_work(self, node: NodeId, sign: int) -> None:
        self._useless_work += sign * self.world.members[node].computer.worked

    async def program(self, client: AsyncClient, number: int) -> None:
        while not self._is_set_up or self.world.faults_ended:
            await asyncio.sleep(0.1)
        async with Clients(CALL_TIMEOUT, "") as clients, asyncio.TaskGroup() as tasks:
            at = {node: clients.get(self.kind.keyspace, (node,)) for node in self.world.nodes}
            for node, node_client in at.items():
                tasks.create_task(self._hold_lock(node_client, node))
            turns = cycle(product(("put", "get"), at))
            while not self.world.faults_ended:
                kind, node = next(turns)
                tasks.create_task(self._call(at[node], node, kind))
                await asyncio.sleep(CALL_INTERVAL * (50 + roll(self.rng, 100)) / 100)

    async def _call(self, client: AsyncClient, node: NodeId, kind: str) -> None:
        called, error = self.world.now, ""
        try:
            await (client.put(f"a/{node}", "") if kind == "put" else client.get(f"a/{node}"))
        except OstrakaError as failure:
            error = str(failure)
        self._careful.append(TimedCall(kind, node, called, self.world.now - called, error))

    async def _hold_lock(self, client: AsyncClient, node: NodeId) -> None:
        lock = client.lock(f"a/lock of {node}", ttl=LOCK_TTL)
        with suppress(OstrakaError):  # The release of a lost lock fails.
            async with lock:
                self.world.counts["a held lock"] += 1
                while not self.world.faults_ended and not lock.lost.is_set():
                    await asyncio.sleep(0.2)
                if lock.lost.is_set():
                    self._lost_locks.append(f"at n{node}: {lock.lost.reason}")

    def at_rest(self) -> bool:
        return True

    def check(self) -> None:
        if self.world.faults or self.world.scenario.calls:
            return
        beside = f"beside careless {self.kind.name}"
        failed = [call for call in self._careful if call.error]
        assert not failed, f"{beside}, {len(failed)} careful calls have failed, first {failed[0]}"
        assert self.world.counts["a held lock"] == len(self.world.nodes), "not all owners have got their locks"
        assert not self._lost_locks, f"{beside}, locks were lost: {self._lost_locks}"
        for kind, node in product(("put", "get"), self.world.nodes):
            calls = [call for call in self._careful if (call.kind, call.node) == (kind, node)]
            usual = median([call.lasted for call in calls if call.called < self._checked_from - ONSET_TIME])
            slowed = median([call.lasted for call in calls if self._is_checked(call.called)])
            text = f"a {kind} at n{node} takes {slowed / MILLISECOND:.1f} ms, and usually {usual / MILLISECOND:.1f} ms"
            self.world.note(text)
            assert slowed <= usual + self.kind.max_delay, f"{beside}, {text}"
        done = len([call for call in self._careless if call.replies and self._is_checked(call.replies[0])])
        needed = int(self.kind.min_throughput * CHECKED_TIME / SCAN_TIME)
        self.world.note(f"{done} careless {self.kind.name} have succeeded, of {needed} that are needed")
        assert done >= needed, f"only {done} careless {self.kind.name} have succeeded, and not {needed}"
        if self.kind.min_throughput < 1:
            assert done < len(self._careless) // 2, f"the {self.kind.name} have overloaded no node"
        if self.kind.method == "Range":
            assert self._useless_work < SCAN_TIME // 3, f"{self.kind.name} go on after their caller has gone"

    def _is_checked(self, moment: Instant) -> bool:
        return self._checked_from <= moment < self._checked_from + CHECKED_TIME
