"""Measures how long other clients wait while a member reads from the disk, or deletes many keys.

Another process sends requests at a fixed rate, whether answers come or not. Latency counts from the planned time.
Each line has the longest sync and the changes of leaders: see harness/causes.py.

cold      One member with `--keys` keys gets 200 gets/s of one key, while 64 callers read random keys, or one reads
          pages. Its files are evicted from the kernel's cache five times a second, as if they were far larger than it.
deletion  The same member gets 200 puts/s, while all these keys are deleted. Every second put is in their range.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import multiprocessing
import os
import random
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from multiprocessing.connection import Connection
from pathlib import Path

from benchmarks.harness import causes
from benchmarks.harness.cluster import Cluster, until
from benchmarks.harness.filling import VALUES, fill, key
from benchmarks.harness.options import new_parser
from benchmarks.harness.systems import find_etcdctl, find_ostraka
from benchmarks.harness.usage import memory_kib
from ostraka.client import AsyncClient, Client

RATE, COLD_CALLERS, COLD_SECONDS = 200, 64, 4.0
HEADER = f"| during | seconds | p50, ms | p99 | p99.9 | longest | {causes.COLUMNS} | notes |\n|---|{'---:|' * 8}---|"
STRACE = ("strace", "-D", "-f", "--seccomp-bpf", "-o", os.devnull, "--trace=pread64")
Call = Callable[[AsyncClient], Awaitable[object]]


async def put(client: AsyncClient) -> None:
    await client.put(b"other/%d" % random.randrange(10_000), random.choice(VALUES))


async def put_anywhere(client: AsyncClient) -> None:
    await client.put(random.choice([b"", b"other/"]) + key(random.randrange(10_000)), random.choice(VALUES))


async def get(client: AsyncClient) -> None:
    await client.get(key(0))


def send(endpoints: list[str], keyspace: str, call: Call, pipe: Connection) -> None:
    """Send calls until the pipe has a message, and answer with their latencies."""
    took: list[float] = []

    async def timed(client: AsyncClient, due: float) -> None:
        await call(client)
        took.append(time.monotonic() - due)

    async def run() -> None:
        async with AsyncClient(endpoints, keyspace=keyspace, timeout=120) as client, asyncio.TaskGroup() as calls:
            await call(client)
            pipe.send(None)
            due = time.monotonic()
            while not pipe.poll():
                while due < time.monotonic():
                    calls.create_task(timed(client, due))
                    due += 1 / RATE
                await asyncio.sleep(max(due - time.monotonic(), 0.001))

    gc.disable()
    asyncio.run(run())
    pipe.send(sorted(took))


@contextlib.contextmanager
def row(name: str, cluster: Cluster, call: Call, keyspace: str = "") -> Iterator[list[str]]:
    """Print the latency of the calls during a block, its possible causes, and the notes that the block adds."""
    before = causes.read(cluster)
    context = multiprocessing.get_context("spawn")
    here, there = context.Pipe()
    sender = context.Process(target=send, args=(cluster.endpoints, keyspace, call, there), daemon=True)
    sender.start()
    there.close()
    here.recv()
    notes: list[str] = []
    began = time.monotonic()
    yield notes
    seconds = time.monotonic() - began
    here.send(None)
    took = here.recv()
    sender.join()
    cells = " | ".join(f"{1000 * took[int(part * (len(took) - 1))]:.1f}" for part in (0.5, 0.99, 0.999, 1))
    possible_causes = causes.cells(before, causes.read(cluster))
    print(f"| {name} | {seconds:.1f} | {cells} | {possible_causes} | {', '.join(notes)} |", flush=True)


def disk_bytes(cluster: Cluster) -> int:
    """The bytes that the member has read from the disk, and not from the kernel's cache."""
    return int(Path(f"/proc/{cluster.nodes[0].pid}/io").read_text().split("read_bytes:")[1].split()[0])


async def read_cold(cluster: Cluster, call: Call, callers: int) -> str:
    end, count, before = time.monotonic() + COLD_SECONDS, 0, disk_bytes(cluster)

    async def read(client: AsyncClient) -> None:
        nonlocal count
        while time.monotonic() < end:
            await call(client)
            count += 1

    async def evict() -> None:
        while time.monotonic() < end:
            for path in cluster.directory.rglob("*.sst"):
                with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            await asyncio.sleep(0.2)

    async with AsyncClient(cluster.endpoints, timeout=60) as client:
        await asyncio.gather(evict(), *(read(client) for _ in range(callers)))
    size = (disk_bytes(cluster) - before) / count / 1000
    return f"{count / COLD_SECONDS:,.0f} reads/s, each with {size:.1f} kB from the disk"


def cold(cluster: Cluster, keys: int) -> None:
    async def page(client: AsyncClient) -> None:
        async for _ in client.scan(prefix=key(random.randrange(keys))[:-5]):
            pass

    with row("no work", cluster, get):
        time.sleep(COLD_SECONDS)
    with row("gets from the disk", cluster, get) as notes:
        notes.append(asyncio.run(read_cold(cluster, lambda c: c.get(key(random.randrange(keys))), COLD_CALLERS)))
    with row("ranges from the disk", cluster, get) as notes:
        notes.append(asyncio.run(read_cold(cluster, page, 1)))


@contextlib.contextmanager
def watching(endpoint: str) -> Iterator[None]:
    """Watch all keys during a block, and then wait for the response with their deletion."""
    command = [find_etcdctl(), "--endpoints", endpoint, "watch", "--prefix", "key/"]
    with tempfile.TemporaryFile() as output, subprocess.Popen(command, stdout=output) as process:
        try:
            until(lambda: output.tell() or None, 0.005)
            yield
            until(lambda: b"DELETE" in os.pread(output.fileno(), 1 << 20, 0) or None, 0.005)
        finally:
            process.kill()


def deletion(cluster: Cluster, is_watched: bool) -> None:
    pid = cluster.nodes[0].pid
    assert pid is not None
    with Client(cluster.endpoints, timeout=120) as client:
        with row("a deletion", cluster, put_anywhere) as notes:
            before = memory_kib(pid)[1] >> 10
            with watching(cluster.endpoints[0]) if is_watched else contextlib.nullcontext():
                notes.append(f"{client.delete(prefix='key/').deleted:,} keys")
            notes.append(f"peak memory from {before} to {memory_kib(pid)[1] >> 10} MiB")
        with row("a read of the deleted range", cluster, put):
            list(client.scan(prefix="key/", keys_only=True))
            time.sleep(1)


def main() -> None:
    """Print one table."""
    parser = new_parser(__doc__)
    parser.add_argument("--only", default="cold,deletion")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument(
        "--read-delay", type=int, default=0, help="for cold: µs that strace adds to each read of a file"
    )
    parser.add_argument("--watch", action="store_true", help="for deletion: etcdctl watches the deleted keys")
    options, system = parser.parse_args(), find_ostraka()
    print(HEADER)
    delay = (*STRACE, f"--inject=pread64:delay_enter={options.read_delay}") if options.read_delay else ()
    with Cluster(replace(system, command=(*delay, *system.command)), 1, starts=False) as cluster:
        fill(cluster, options.keys)
        cluster.start()
        if "cold" in options.only:
            cold(cluster, options.keys)
        if "deletion" in options.only:
            deletion(cluster, options.watch)
