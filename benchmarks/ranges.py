"""Measures a sharded keyspace with many ranges: its start, its memory, and the cost of a put.

    .venv/bin/python benchmarks/ranges.py [--gb 3] [--ranges 100] [--groups 4] [--only start|puts]

The start: three members hold 16 KiB values, evenly spread over the ranges. All members are killed and started again.
The time ends when each member has answered a linearizable read and a put in every range.

The puts: 64 callers put values of 256 bytes into keyspaces with 1, 10 and 100 ranges, in one group and in several. The
CPU time is that of all members. The keyspaces are on one cluster, and are measured in turn.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from versus.driver import KEYS, Driver, build
from versus.main import REPOSITORY, positive, positive_int, progress
from versus.report import Row
from versus.usage import cpu_us, describe_machine, memory_kib

from ostraka.client import AsyncClient, Put
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import Cluster, MemberProcess

VALUE = 16 << 10
PUTS_PER_TRANSACTION = 16
STARTS = 3
RANGES = (1, 10, 100)
PUT = Row("put-64", "put", 64)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gb", type=positive, default=3.0, help="size of all values")
    parser.add_argument("--ranges", type=positive_int, default=100)
    parser.add_argument("--groups", type=positive_int, default=4, help="number of groups that hold keys")
    parser.add_argument("--rounds", type=positive_int, default=3, help="of the puts")
    parser.add_argument("--seconds", type=positive, default=2.0, help="measured time of the puts in a round")
    parser.add_argument("--only", choices=("start", "puts"))
    options = parser.parse_args()
    root = REPOSITORY / "build" / "bench"
    root.mkdir(parents=True, exist_ok=True)
    print(describe_machine(root))
    with tempfile.TemporaryDirectory(dir=root) as directory:
        if options.only != "puts":
            with Cluster(Path(directory) / "start", 3, flags=("--log-level", "error")) as cluster:
                starts(cluster, options.ranges, options.groups, int(options.gb * 1e9) // VALUE)
        if options.only != "start":
            with Cluster(Path(directory) / "puts", 3, flags=("--log-level", "error")) as cluster:
                puts(cluster, options.groups, options.rounds, options.seconds)


def create(cluster: Cluster, name: str, splits: Sequence[str], groups: int) -> None:
    command = [sys.executable, "-m", "ostraka.cli", "keyspace", "create", name, "--sharded", "--groups", str(groups)]
    command += ["--endpoints", ",".join(cluster.endpoints), *(["--split", *splits] if splits else [])]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def starts(cluster: Cluster, ranges: int, groups: int, keys: int) -> None:
    cluster.start()
    create(cluster, "many", [f"{each:03d}" for each in range(1, ranges)], groups)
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
            await asyncio.gather(*(serves(client, f"{each:03d}/new") for each in range(1, ranges)))
            return time.perf_counter() - began

    return await asyncio.gather(*map(all_ranges, nodes))


def memory(cluster: Cluster) -> str:
    """The memory of all members: the present one, and the maximum since their start."""
    sizes = [memory_kib(node.process.pid) for node in cluster.nodes]
    return (
        f"memory {shown([now >> 10 for now, _ in sizes], 0)} MiB, at most {shown([most >> 10 for _, most in sizes], 0)}"
    )


def shown(figures: Sequence[float], digits: int = 1) -> str:
    return " / ".join(f"{figure:.{digits}f}" for figure in figures)


def puts(cluster: Cluster, groups: int, rounds: int, seconds: float) -> None:
    cluster.start()
    program = build(REPOSITORY / "build" / "bench")
    cases = {f"g{count}r{ranges}": (ranges, count) for count in (1, groups) for ranges in RANGES}
    drivers = {name: Driver(program, seconds, 0.5, options=(f"-keyspace={name}",)) for name in cases}
    costs: dict[str, list[float]] = {name: [] for name in cases}
    for name, (ranges, count) in cases.items():
        create(cluster, name, [f"bench/{each * KEYS // ranges:08d}" for each in range(1, ranges)], count)
        drivers[name].fill(cluster.nodes)
    for _ in range(rounds):
        for name, driver in drivers.items():
            sample = driver.measure("ostraka", PUT, 0, cluster.nodes)
            if sample.void:
                progress(f"{name}: {sample.void}")
            else:
                costs[name].append(sample.cpu)
    for name, (ranges, count) in cases.items():
        found = costs[name] or [0.0]
        print(
            f"{ranges} ranges in {count} groups: {statistics.median(found):.0f} µs of CPU for a put ({shown(found, 0)})"
        )


if __name__ == "__main__":
    main()
