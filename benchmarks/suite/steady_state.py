"""Measures a member under Kubernetes' steady state: large objects are updated all the time, and compacted regularly.

The objects are random bytes. After their load, each round compacts all earlier revisions, and then updates random
objects, each with one transaction. The first round has nothing to remove. With `--history 0.5`, a round has as many
updates as there are objects, so half of the data is history at its end. With 0.05, it is a twentieth.

A line lasts until the members are idle. Written bytes are those that a member sends to its disk, with the log. Beside
the updates, one caller reads and writes a small key. Each figure is that of the member with the highest. Memory is
the resident size without mapped files. The benchmark fails if Ostraka fails a call, or needs 1 GB in a member.
"""

from __future__ import annotations

import asyncio
import random
import re
import shutil
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from benchmarks.harness.cluster import DATA, Cluster
from benchmarks.harness.driver import POSTPONED_WITHIN, Missing
from benchmarks.harness.options import fraction, new_parser, positive_int
from benchmarks.harness.systems import find_etcd, find_ostraka
from benchmarks.harness.usage import await_idle, node_cpu_us
from benchmarks.suite.large_data import GB, MAX_MEMORY, NOISE
from benchmarks.suite.large_values import SPLITS, io_megabytes
from ostraka.client import AsyncClient, ModRevision, Put
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import MemberProcess

CALLERS = 32
MIN_CALLERS = 8  # With batches.
SAMPLE_INTERVAL = 0.1  # Seconds between two small calls.
SAMPLES_PER_SIZE = 10  # The directories are measured less often.
CALL_TIMEOUT = 60.0  # Seconds.
SPACE_PER_BYTE = 1.5  # Free space for each byte of a member's objects and history.


def key_of(number: int) -> str:
    return f"key/{number * 7 % 256:02x}/{number:09}"


def disk_bytes(node: MemberProcess) -> int:
    size = 0
    for file in node.data.rglob("*"):
        with suppress(FileNotFoundError):
            size += file.stat().st_blocks * 512
    return size


def own_memory(node: MemberProcess) -> int:
    return int(re.findall(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{node.pid}/status").read_text())[0]) * 1024


class Rounds:
    """Runs the load and the rounds, and prints a line for each."""

    def __init__(self, cluster: Cluster, client: AsyncClient, objects: int, size: int, batch: int) -> None:
        self.nodes, self.client, self.size = cluster.nodes, client, size
        self.batch = batch
        self.revisions = [0] * objects  # The revision of each object.
        self.rng = random.Random(1)
        self.slowest = 0.0
        self.failures: Counter[str] = Counter()
        self.disk = self.memory = 0  # The highest values so far.

    async def measure(self, name: str, rounds: list[list[int]]) -> None:
        """Run these rounds, each with the numbers of the objects that it writes."""
        before, self.slowest = self._totals(), 0.0
        async with asyncio.TaskGroup() as tasks:
            ended = asyncio.Event()
            tasks.create_task(self._sample(ended))
            for numbers in rounds:
                if any(self.revisions):
                    with self._counting_failure():
                        await self.client.compact(max(self.revisions))
                # Each object belongs to one caller, so no comparison fails.
                callers = max(CALLERS // self.batch, MIN_CALLERS)
                shares = [[number for number in numbers if number % callers == index] for index in range(callers)]
                await asyncio.gather(*map(self._write, shares))
            ended.set()
        await asyncio.to_thread(await_idle, self.nodes, POSTPONED_WITHIN)
        used = [(cpu - then[0], written - then[1]) for (cpu, written), then in zip(self._totals(), before, strict=True)]
        cpu, written = map(max, zip(*used, strict=True))
        figures = f"{cpu:.1f} | {written:.2f} | {self.slowest:.2f} | {self.disk / GB:.2f} | {self.memory / 1e6:.0f}"
        print(f"| {name} | {sum(map(len, rounds)):,} | {figures} | {self.failures.total()} |", flush=True)

    def _totals(self) -> list[tuple[float, float]]:
        """Each member's CPU seconds and written gigabytes."""
        return [(node_cpu_us(node) / 1e6, io_megabytes(node.pid, "write_bytes") / 1e3) for node in self.nodes]

    async def _write(self, numbers: list[int]) -> None:
        for first in range(0, len(numbers), self.batch):
            with self._counting_failure():
                if self.batch == 1:
                    await self._update(numbers[first])
                else:
                    puts = map(self._put, set(numbers[first : first + self.batch]))
                    self.revisions[numbers[first]] = (await self.client.txn().then(*puts).commit()).revision

    def _put(self, number: int) -> Put:
        start = self.rng.randrange(len(NOISE) - self.size)
        return Put(key_of(number), NOISE[start : start + self.size])

    async def _update(self, number: int) -> None:
        while True:
            unchanged = ModRevision(key_of(number)) == self.revisions[number]
            done = await self.client.txn().when(unchanged).then(self._put(number)).commit()
            if done.succeeded:
                self.revisions[number] = done.revision
                return
            assert self.failures, f"{key_of(number)} has another revision than that of its last update"
            self.revisions[number] = (await self.client.range(key_of(number))).kvs[0].mod_revision

    @contextmanager
    def _counting_failure(self) -> Iterator[None]:
        try:
            yield
        except OstrakaError as error:
            self.failures[str(error)] += 1

    async def _sample(self, ended: asyncio.Event) -> None:
        while not ended.is_set():
            self.disk = max(self.disk, *await asyncio.to_thread(list, map(disk_bytes, self.nodes)))
            for number in range(SAMPLES_PER_SIZE):
                self.memory = max(self.memory, *map(own_memory, self.nodes))
                began = time.monotonic()
                with self._counting_failure():
                    await (self.client.get("small") if number % 2 else self.client.put("small", "value"))
                self.slowest = max(self.slowest, time.monotonic() - began)
                await asyncio.sleep(SAMPLE_INTERVAL)


def main() -> str | None:
    parser = new_parser(__doc__)
    parser.add_argument("--objects", type=positive_int, default=100_000)
    parser.add_argument("--value", type=positive_int, default=15_000, help="bytes in an object")
    parser.add_argument("--history", type=fraction, nargs="+", default=[0.5, 0.05], help="its shares of the data")
    parser.add_argument("--rounds", type=positive_int, default=3, help="lines after the first round, for each share")
    parser.add_argument("--batch", type=positive_int, default=1, help="puts in a transaction; only 1 is compared first")
    parser.add_argument("--members", type=positive_int, default=3)
    parser.add_argument("--sharded", action="store_true", help="use a sharded keyspace with three groups")
    parser.add_argument("--only", choices=("ostraka", "etcd"))
    options = parser.parse_args()
    if max(options.history) == 1:
        parser.error("--history must be below 1")
    size = int(options.objects * options.value / (1 - max(options.history)))
    if shutil.disk_usage(DATA).free < SPACE_PER_BYTE * options.members * size:
        raise Missing(f"{DATA} has too little room: give fewer --objects or --members")

    async def run(cluster: Cluster, share: float) -> Rounds:
        async with AsyncClient(cluster.endpoints, keyspace="sharded" * options.sharded, timeout=CALL_TIMEOUT) as client:
            rounds = Rounds(cluster, client, options.objects, options.value, options.batch)
            everything = range(options.objects)
            updates = round(options.objects * share / (1 - share))
            await rounds.measure("the load", [list(everything)])
            await rounds.measure("round 1", [rounds.rng.choices(everything, k=updates)])
            # Space returns in bursts, so a line has enough rounds to update as many objects as there are.
            count = max(round(options.objects / updates), 1)
            for first in range(2, 2 + options.rounds * count, count):
                name = f"round {first}" if count == 1 else f"rounds {first} to {first + count - 1}"
                await rounds.measure(name, [rounds.rng.choices(everything, k=updates) for _ in range(count)])
            return rounds

    for name in [options.only or "ostraka"] if options.only or options.sharded else ["ostraka", "etcd"]:
        system, flags = (
            (find_etcd(), [f"--quota-backend-bytes={4 * size + GB}"]) if name == "etcd" else (find_ostraka(), [])
        )
        for share in options.history:
            print(f"\n{system.name} {system.version}, with {share:.0%} of history:\n")
            print(
                "| part | writes | CPU seconds | written, GB | slowest small call, s | disk, GB | memory, MB | failed |"
            )
            print("|---|" + "---:|" * 7)
            with Cluster(system, options.members, flags=flags) as cluster:
                if options.sharded:
                    cluster.create_sharded("sharded", 3, SPLITS)
                rounds = asyncio.run(run(cluster, share))
            print(f"\nFailed calls: {dict(rounds.failures) or 'none'}")
            if name != "etcd" and (rounds.failures or rounds.memory >= MAX_MEMORY):
                return "a call has failed, or a member has needed too much memory"
    return None
