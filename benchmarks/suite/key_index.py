"""Compares the CPU time of a put in a table of 10,000 keys with that in a large table, which has a key index.

Both clusters run all the time. In each round, 64 callers overwrite random keys in one cluster, and then in the other.
So changes of the machine's speed affect both alike. The CPU time includes the work between the rounds, such as
RocksDB's compactions, but not the work that idle members do anyway. It also excludes the warm-up rounds, and the time
that a large table then needs to fill its index.

Each cluster has three members, and one watcher of another key.

Filling a large table fragments the heap of the members' processes. So a cluster with more keys is measured a second
time, after each of its members has restarted. The small cluster is not restarted.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack
from dataclasses import replace

from benchmarks.harness.cluster import MAX_WAIT, NODES, Cluster
from benchmarks.harness.driver import KEYS, VALUE_BYTES, Driver, LoadFailed, Measurement, build, take_turns
from benchmarks.harness.filling import VALUES
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.report import Row, Sample
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import await_idle, memory_kib
from ostraka.client import AsyncClient, Put
from ostraka.storage.rocks.store import MISSES_BEFORE_INDEX

PUTS = Row("put-64", "put", 64)
ROUND_SECONDS = 1.0
WARMUP_PUTS = 3 * MISSES_BEFORE_INDEX
PUTS_PER_TRANSACTION = 100
FILLING_CALLERS = 8


class Loaded:
    """A running cluster, and the driver that generates its load."""

    def __init__(self, keys: int, cluster: Cluster, client: AsyncClient, driver: Driver) -> None:
        self.keys = keys
        self._cluster = cluster
        self._nodes = cluster.nodes
        self._client = client
        self._driver = replace(driver, most_keys=keys, most_bytes=keys * VALUE_BYTES)

    async def fill(self) -> None:
        """Write each key of the load once."""
        starts = iter(range(0, self.keys, PUTS_PER_TRANSACTION))

        async def write() -> None:
            for start in starts:
                numbers = range(start, min(start + PUTS_PER_TRANSACTION, self.keys))
                puts = [Put(b"bench/%08d" % number, VALUES[number % len(VALUES)]) for number in numbers]
                await self._client.txn().then(*puts).commit()

        await asyncio.gather(*(write() for _ in range(FILLING_CALLERS)))

    async def watch(self) -> None:
        async for _ in self._client.watch("other"):
            pass

    def measurement(self) -> AbstractContextManager[Measurement]:
        return self._driver.start("ostraka", PUTS, 1, self._nodes)

    async def run_round(self) -> int:
        """Run one round of load. Returns the number of puts."""
        return puts_of(await asyncio.to_thread(self._driver.measure, "ostraka", PUTS, 1, self._nodes))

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
        node.kill()
        began = time.perf_counter()
        self._cluster.launch(node)
        await asyncio.to_thread(self._cluster.await_ready, MAX_WAIT, [node])
        return time.perf_counter() - began

    def memory_mib(self) -> int:
        """The largest peak memory of a member."""
        return max(memory_kib(node.process.pid)[1] for node in self._nodes) >> 10


async def start(keys: int, driver: Driver, stack: AsyncExitStack) -> Loaded:
    """Start and fill a cluster. The stack stops it."""
    cluster = stack.enter_context(Cluster(find_ostraka()))
    client = await stack.enter_async_context(AsyncClient([cluster.nodes[0].client_url], timeout=60))
    loaded = Loaded(keys, cluster, client, driver)
    await loaded.fill()
    await loaded.await_idle()
    stack.callback(asyncio.create_task(loaded.watch()).cancel)
    return loaded


def puts_of(sample: Sample) -> int:
    """The number of puts in this sample, including warm-ups. Raises LoadFailed if the sample is void."""
    if sample.void or sample.load is None:
        raise LoadFailed(sample.void)
    return sample.load.answered


def alternate(clusters: list[Loaded], rounds: int) -> list[list[Sample]]:
    with ExitStack() as stack:
        return take_turns([[stack.enter_context(cluster.measurement())] for cluster in clusters], rounds)


async def print_costs(clusters: list[Loaded], rounds: int) -> None:
    for cluster in clusters:
        await cluster.warm_up()
    costs = []
    for cluster, (sample,) in zip(clusters, await asyncio.to_thread(alternate, clusters, rounds), strict=True):
        costs.append(sum(sample.node_cpu_us) / puts_of(sample) / NODES)
        print(f"{cluster.keys:,} keys: {costs[-1]:.1f} µs per member and put, {cluster.memory_mib()} MiB")
    print(f"The larger table needs {costs[0] / costs[1]:.2f} times the CPU time.", flush=True)


async def compare(keys: int, rounds: int) -> None:
    driver = Driver(build(), ROUND_SECONDS, warmup=0.1)
    async with AsyncExitStack() as stack:
        clusters = [await start(size, driver, stack) for size in (keys, KEYS)]
        await print_costs(clusters, rounds)
        restarts = [f"{await clusters[0].restart_seconds(member):.1f} s" for member in range(NODES)]
        print("After SIGKILL, a restarted member of the larger cluster is healthy in", ", ".join(restarts), flush=True)
        await print_costs(clusters, rounds)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--keys", type=positive_int, default=10_000_000)
    parser.add_argument("--rounds", type=positive_int, default=90, help=f"rounds of {ROUND_SECONDS:.0f} s (90)")
    options = parser.parse_args()
    asyncio.run(compare(options.keys, options.rounds))
