"""Measures the restart and the memory of a sharded keyspace with many ranges.

Three members hold 16 KiB values, evenly spread over the ranges. All members are killed and started again.
The time ends when each member has answered a linearizable read and a put in every range.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Sequence

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.options import new_parser, positive, positive_int, progress
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import cpu_us, memory_kib
from ostraka.client import AsyncClient, Put
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import MemberProcess

VALUE = 16 << 10
PUTS_PER_TRANSACTION = 16
STARTS = 3


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--gb", type=positive, default=3.0, help="size of all values")
    parser.add_argument("--ranges", type=positive_int, default=100)
    parser.add_argument("--groups", type=positive_int, default=4, help="number of groups that hold keys")
    options = parser.parse_args()
    with Cluster(find_ostraka()) as cluster:
        starts(cluster, options.ranges, options.groups, int(options.gb * 1e9) // VALUE)


def starts(cluster: Cluster, ranges: int, groups: int, keys: int) -> None:
    cluster.create_sharded("many", groups, [f"{number:03d}" for number in range(1, ranges)])
    print(f"without data: {memory(cluster)}", flush=True)
    began = time.perf_counter()
    asyncio.run(fill(cluster.endpoints, ranges, keys))
    print(f"{keys:,} keys in {time.perf_counter() - began:.0f} s: {memory(cluster)}", flush=True)
    for _ in range(STARTS):
        for node in cluster.nodes:
            node.kill()
        began = time.perf_counter()
        for node in cluster.nodes:
            cluster.launch(node)
        served = asyncio.run(all_serve(cluster.nodes, ranges, began))
        cpu = [cpu_us(node.process.pid) / 1e6 for node in cluster.nodes]
        print(
            f"killed, and each member serves all ranges after {shown(served)} s, with {shown(cpu)} s of CPU time: "
            f"{memory(cluster)}",
            flush=True,
        )


async def fill(endpoints: Sequence[str], ranges: int, keys: int) -> None:
    """Put the values, in transactions on one range each."""
    firsts = iter(range(0, keys, PUTS_PER_TRANSACTION))

    async def caller(client: AsyncClient) -> None:
        for first in firsts:
            count = first // PUTS_PER_TRANSACTION
            numbers = range(first, first + PUTS_PER_TRANSACTION)
            puts = [Put(f"{count % ranges:03d}/{number:08d}", value(number)) for number in numbers]
            while True:
                try:
                    await client.txn().then(*puts).commit()
                    break
                except OstrakaError as error:
                    progress(f"again, since {error}")

    async with AsyncClient(endpoints, timeout=60, keyspace="many") as client:
        await asyncio.gather(*(caller(client) for _ in range(8)))


def value(number: int) -> bytes:
    """A value that can't be compressed much."""
    return random.Random(number).randbytes(VALUE)


async def all_serve(nodes: Sequence[MemberProcess], ranges: int, began: float) -> list[float]:
    """The time until each member has answered a linearizable read and a put in every range."""

    async def serves(client: AsyncClient, key: str) -> None:
        while True:
            try:
                await client.get(key)
                await client.put(key, b"1")
                return
            except OstrakaError:
                await asyncio.sleep(0.02)

    async def all_ranges(node: MemberProcess) -> float:
        async with AsyncClient([node.endpoint], timeout=60, keyspace="many") as client:
            await serves(client, "000/new")  # At first one caller waits: many would take CPU time from the members.
            await asyncio.gather(*(serves(client, f"{number:03d}/new") for number in range(1, ranges)))
            return time.perf_counter() - began

    return await asyncio.gather(*map(all_ranges, nodes))


def memory(cluster: Cluster) -> str:
    """The memory of all members: the current one, and the maximum since their start."""
    sizes = [memory_kib(node.process.pid) for node in cluster.nodes]
    return (
        f"memory {shown([now >> 10 for now, _ in sizes], 0)} MiB, at most {shown([most >> 10 for _, most in sizes], 0)}"
    )


def shown(figures: Sequence[float], digits: int = 1) -> str:
    return " / ".join(f"{figure:.{digits}f}" for figure in figures)
