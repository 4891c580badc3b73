"""Compares the CPU time of a put in a small cluster with that in a cluster with more keys, watchers or members.

    build/compiled/bin/python benchmarks/growth.py keys|watchers|members [--size N] [--rounds 90]

Both clusters run all the time. In each round, 64 callers overwrite random keys in one cluster, and then in the other.
So changes of the machine's speed affect both alike. The CPU time includes the work between the rounds, such as
RocksDB's compactions, but not the work that idle members do anyway. It also excludes the warm-up rounds, and the time
that a large table then needs to fill its index.

The small cluster has three members, 10,000 keys and one watcher of another key.

Filling a large table fragments the heap of the members' processes. So a cluster with more keys is measured a second
time, after each of its members has restarted. The small cluster is not restarted.

Processes that share cores evict each other's data from the CPU's caches, which makes all their work slower. So a
cluster with many members is also compared with several small clusters that have as many processes, and 64 callers each.
"""

from __future__ import annotations

import argparse
import asyncio
import signal
import time
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack
from dataclasses import dataclass, replace
from itertools import chain

from filling import VALUES
from versus.cluster import Cluster, healthy, launch
from versus.driver import KEYS, VALUE_BYTES, Driver, LoadFailed, Measurement, build, take_turns
from versus.main import FIRST_LOAD, bench_directory, find_ostraka, positive_int, stop_on_signal
from versus.report import Sample
from versus.usage import await_idle, describe_machine, memory_kib

from ostraka.client import AsyncClient, Put
from ostraka.storage.table.rocks_store import MISSES_BEFORE_INDEX

SIZES = {"keys": 10_000_000, "watchers": 1000, "members": 7}
ROUND_SECONDS = 1.0
WARMUP_PUTS = 3 * MISSES_BEFORE_INDEX
PUTS_PER_TRANSACTION = 100
FILLING_CALLERS = 8


@dataclass(frozen=True)
class Shape:
    keys: int = KEYS
    watchers: int = 1
    members: int = 3


class Loaded:
    """A running cluster, and the driver that generates its load."""

    def __init__(self, shape: Shape, cluster: Cluster, client: AsyncClient, driver: Driver) -> None:
        self.shape = shape
        self._cluster = cluster
        self._nodes = cluster.nodes
        self._client = client
        self._driver = replace(driver, most_keys=shape.keys, most_bytes=shape.keys * VALUE_BYTES)

    async def fill(self) -> None:
        """Write each key of the load once."""
        starts = iter(range(0, self.shape.keys, PUTS_PER_TRANSACTION))

        async def write() -> None:
            for start in starts:
                numbers = range(start, min(start + PUTS_PER_TRANSACTION, self.shape.keys))
                puts = [Put(b"bench/%08d" % number, VALUES[number % len(VALUES)]) for number in numbers]
                await self._client.txn().then(*puts).commit()

        await asyncio.gather(*(write() for _ in range(FILLING_CALLERS)))

    async def watch(self, number: int) -> None:
        async for _ in self._client.watch(f"other/{number}"):
            pass

    def measurement(self) -> AbstractContextManager[Measurement]:
        return self._driver.start("ostraka", FIRST_LOAD, 1, self._nodes)

    async def run_round(self) -> int:
        """Run one round of load. Returns the number of puts."""
        return puts_of(await asyncio.to_thread(self._driver.measure, "ostraka", FIRST_LOAD, 1, self._nodes))

    async def warm_up(self) -> None:
        """Put until a large table has created its index, and wait until it has filled it."""
        puts = 0
        while puts < WARMUP_PUTS:
            puts += await self.run_round()
        await self.await_idle()

    async def await_idle(self) -> None:
        """Wait until the members have applied all puts, filled their indexes, and finished their compactions."""
        await asyncio.to_thread(await_idle, self._nodes, 1.0)

    async def restart_seconds(self, member: int) -> float:
        """Kill a member after a round of puts. Returns the time from its start until it is healthy."""
        await self.run_round()
        node = self._nodes[member]
        node.process.kill()
        node.process.wait()
        began = time.perf_counter()
        self._nodes[member] = node = replace(node, process=launch(node.process.args, node.log))
        while not healthy(node):
            self._cluster.check()
            await asyncio.sleep(0.05)
        return time.perf_counter() - began

    def memory_mib(self) -> int:
        """The largest peak memory of a member."""
        return max(memory_kib(node.process.pid)[1] for node in self._nodes) >> 10


async def start(shape: Shape, driver: Driver, stack: AsyncExitStack) -> Loaded:
    """Start and fill a cluster. The stack stops it."""
    cluster = stack.enter_context(Cluster(find_ostraka(), bench_directory(), shape.members))
    client = await stack.enter_async_context(AsyncClient([cluster.nodes[0].client_url], timeout=60))
    loaded = Loaded(shape, cluster, client, driver)
    await loaded.fill()
    await loaded.await_idle()
    for number in range(shape.watchers):
        stack.callback(asyncio.create_task(loaded.watch(number)).cancel)
    return loaded


def puts_of(sample: Sample) -> int:
    """The number of puts in this sample, including warm-ups. Raises LoadFailed if the sample is void."""
    if sample.void or sample.load is None:
        raise LoadFailed(sample.void)
    return sample.load.answered


def alternate(cases: list[list[Loaded]], rounds: int) -> list[list[Sample]]:
    with ExitStack() as stack:
        return take_turns([[stack.enter_context(each.measurement()) for each in case] for case in cases], rounds)


async def print_costs(cases: list[list[Loaded]], rounds: int) -> None:
    """Measure all cases, and compare the first case with each of the others."""
    for each in chain(*cases):
        await each.warm_up()
    costs = []
    for clusters, samples in zip(cases, await asyncio.to_thread(alternate, cases, rounds), strict=True):
        shape, memory, puts = clusters[0].shape, clusters[0].memory_mib(), sum(map(puts_of, samples))
        costs.append(sum(sum(sample.node_cpu_us) for sample in samples) / puts / shape.members)
        print(f"{len(clusters)} x {shape}: {puts:,} puts, {costs[-1]:.1f} µs per member, {memory} MiB", flush=True)
        if len(costs) > 1:
            print(f"    The larger cluster needs {costs[0] / costs[-1]:.2f} times this CPU time per member and put.")


async def compare(large: Shape, rounds: int) -> None:
    print(describe_machine(bench_directory()), flush=True)
    driver = Driver(build(bench_directory()), ROUND_SECONDS, warmup=0.1)
    small = Shape()
    shapes = [[large], [small]]
    if (count := (large.members + 1) // (small.members + 1)) > 1:  # Each cluster has a load program, too.
        shapes.append([small] * count)
    async with AsyncExitStack() as stack:
        cases = [[await start(shape, driver, stack) for shape in case] for case in shapes]
        await print_costs(cases, rounds)
        restarts = [f"{await cases[0][0].restart_seconds(member):.1f} s" for member in range(large.members)]
        print("After SIGKILL, a restarted member of the larger cluster is healthy in", ", ".join(restarts), flush=True)
        if large.keys > small.keys:
            await print_costs(cases, rounds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("more", choices=SIZES, help="what the larger cluster has more of")
    parser.add_argument("--size", type=positive_int, help=f"number of keys, watchers or members; by default {SIZES}")
    parser.add_argument("--rounds", type=positive_int, default=90, help=f"rounds of {ROUND_SECONDS:.0f} s (90)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, stop_on_signal)
    asyncio.run(compare(Shape(**{options.more: options.size or SIZES[options.more]}), options.rounds))


if __name__ == "__main__":
    main()
