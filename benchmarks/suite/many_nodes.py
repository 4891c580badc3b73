"""Runs a sharded keyspace on many nodes in the simulator, where each node has a core of its own.

The nodes run the production code from the coordinator down, without gRPC. Network, disks and store are simulated. Under
load, each turn of a node takes as much virtual time as it has taken CPU time here. Callers put 256 bytes under
random keys. The second table has the latencies of a lone caller, if a round trip between two zones takes 30 ms.
"""

from __future__ import annotations

import argparse
import gc
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from statistics import median
from typing import Any

from benchmarks.harness.options import new_parser, positive, positive_int
from ostraka.database.commands import CreatePlacedKeyspace, Put, Range, encode
from ostraka.errors import OstrakaError
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId
from ostraka.model.requests import Request
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.node.placement.planner import first_nodes
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.simulation.cluster import base
from ostraka.simulation.cluster import world as simulator
from ostraka.simulation.cluster.computer import Process
from ostraka.simulation.workloads.registers import Registers

ROUND_TRIP: Duration = 30 * MILLISECOND
VALUE = bytes(256)


class NoClients(Registers):
    def begin(self) -> None:
        pass


class ManyNodes:
    """Three members and additional data nodes in three zones, without faults and oracles."""

    def __init__(self, nodes: int, groups: int) -> None:
        self.world = world = simulator.World(
            1,
            nodes=3,
            data_nodes=nodes - 3,
            zones=3,
            faults=(),
            workload=lambda world, rng: NoClients(world, rng, 0, 1, 1, 1),
            settings=Settings(),
        )
        self.rng, self.groups = world.rng("benchmark"), groups
        self.cpu: Counter[NodeId] = Counter()  # Nanoseconds.
        self.frames = self.puts = 0
        world.faults_ended = True
        world.start()
        self.until(
            lambda: any(map(world.leads, world.nodes)) and all(map(world.data_nodes.has_joined, world.data_nodes.ids))
        )
        self.wait(2 * SECOND)
        leader: Any = next(world.members[node] for node in world.nodes if world.leads(node))
        self.group_nodes = tuple(first_nodes(leader.keyspaces.placer.overview(), groups, 3))
        create = CreatePlacedKeyspace(
            "bench", tuple(b"%04d" % number for number in range(1, groups)), 3, self.group_nodes
        )
        leader.post(partial(leader.group.propose, Request(encode(create)), lambda reply, error: None))
        world.network.on_send = self._count_frame
        for member in world.members.values():
            member.computer.on_turn = lambda: None
        self.wait(5 * SECOND)

    def _count_frame(self, sender: NodeId, to: NodeId, frame: bytes) -> None:
        self.frames += 1

    def until(self, condition: Callable[[], Any]) -> None:
        if not self.world.run_until(condition, 30 * SECOND):
            raise SystemExit("the simulated cluster makes no progress")

    def wait(self, duration: Duration) -> None:
        """Begin to count again, and let virtual time pass."""
        self.cpu.clear()
        self.frames = self.puts = 0
        end = self.world.now + duration
        self.until(lambda: self.world.now >= end)

    def keyspace(self, node: NodeId) -> OpenKeyspace:
        keyspaces = self.world.members[node].keyspaces
        assert keyspaces is not None
        return keyspaces.open()[0]

    def charge_cpu_time(self, node: NodeId) -> None:
        """Let each turn of a node last as long as it really takes."""
        computer: Any = self.world.members[node].computer
        began = 0

        def turn() -> None:
            nonlocal began
            began = time.thread_time_ns()
            Process._turn(computer.process)

        def cost() -> Duration:
            used = time.thread_time_ns() - began if began else 0
            self.cpu[node] += used
            return used

        computer.process._turn, computer.turn_cost = turn, cost

    def keep_putting(self, node: NodeId, result: Any = None, error: OstrakaError | None = None) -> None:
        if error is not None:
            raise SystemExit(f"a put has failed: {error}")
        self.puts += 1
        keyspace, key = self.keyspace(node), b"%04d/%d" % (self.rng.randrange(self.groups), self.rng.getrandbits(20))
        keyspace.run(keyspace.coordinator.execute(Put(key, VALUE)), partial(self.keep_putting, node))

    def latency(self, node: NodeId, request: Put | Range) -> float:
        """The median of some requests, one after the other, in milliseconds."""
        keyspace, times = self.keyspace(node), list[float]()

        def done(began: int, result: Any, error: OstrakaError | None) -> None:
            assert error is None, error
            times.append((self.world.now - began) / MILLISECOND)

        for count in range(1, 10):
            coordinator = keyspace.coordinator
            work: Any = coordinator.execute(request) if isinstance(request, Put) else coordinator.read(request)
            self.world.members[node].post(partial(keyspace.run, work, partial(done, self.world.now)))
            self.until(partial(lambda expected: len(times) == expected, count))
            self.wait(2 * ROUND_TRIP)
        return median(times)


def print_capacity(nodes: int, options: argparse.Namespace) -> None:
    cluster = ManyNodes(nodes, nodes * options.groups)
    gc.disable()  # A collection would charge one node for the objects of all.
    for node in cluster.world.all_nodes:
        cluster.charge_cpu_time(node)
    cluster.wait(SECOND)
    idle = median(cluster.cpu.values()) / SECOND
    for node in cluster.world.all_nodes * options.callers:
        cluster.world.members[node].post(partial(cluster.keep_putting, node))
    cluster.until(lambda: cluster.puts > 3 * nodes * options.callers)
    cluster.wait(int(options.seconds * SECOND))
    puts, busiest = cluster.puts, max(cluster.cpu.values())
    print(
        f"| {nodes} | {cluster.groups} | {puts * SECOND / busiest:,.0f} | {cluster.cpu.total() / puts / 1000:.0f} "
        f"| {cluster.frames / puts:.1f} | {idle:.1%} |",
        flush=True,
    )
    gc.enable()


def print_latencies() -> None:
    cluster = ManyNodes(9, 9)
    world = cluster.world
    zones = {node: world.members[node].zone for node in world.all_nodes}
    world.network.faults.link_delays = {(a, b): ROUND_TRIP // 2 for a in zones for b in zones if zones[a] != zones[b]}
    ledger = cluster.group_nodes[0]
    print("\n| caller without replicas | put, ms | in theory | get, ms | in theory |\n|---|---:|---:|---:|---:|")
    for name, hops in (("in the zone of both leaders", 0), ("in another zone", 1)):
        node, key = next(
            (node, b"%04d" % index)
            for index, owners in enumerate(cluster.group_nodes)
            for node in zones
            if index and node not in (*ledger, *owners)
            if (zones[node] != zones[ledger[0]]) == (zones[node] != zones[owners[0]]) == hops
        )
        # A put needs the way to two leaders, and a quorum of each. A get needs only a quorum of the ledger.
        put, get, trip = (
            cluster.latency(node, Put(key, VALUE)),
            cluster.latency(node, Range(key)),
            ROUND_TRIP // MILLISECOND,
        )
        print(f"| {name} | {put:.0f} | {(2 + 2 * hops) * trip} | {get:.0f} | {trip} |")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 12, 100], choices=range(3, 201), metavar="N")
    parser.add_argument("--groups", type=positive_int, default=3, help="for each node")
    parser.add_argument("--callers", type=positive_int, default=64, help="for each node")
    parser.add_argument("--seconds", type=positive, default=0.3, help="of virtual time with measured load")
    options = parser.parse_args()
    # The simulator expects small clusters, and draws extreme settings.
    vars(base).update(MAX_EVENTS=1 << 40)
    vars(simulator).update(draw_flush_policy=lambda *_: FlushPolicy())
    print("| nodes | groups | capacity, puts/s | CPU µs of all nodes | frames for a put | CPU of an idle node |")
    print("|---:" * 6 + "|")
    for nodes in options.nodes:
        print_capacity(nodes, options)
    print_latencies()
