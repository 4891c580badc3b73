"""Under a light load, the memory of a member levels off.

With their usual sizes, the caches fill for hours, which hides a leak. So these members have small ones. A client keeps
creating, reading, watching and deleting new keys and leases, and compacts the history. The exit code is 1 if a member's
memory still grows in the second half of the run. Needs Linux, and the plain build.
Command: `python -m tests.soak.memory`.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from itertools import count
from pathlib import Path
from random import Random
from statistics import median

import psutil
from msgspec.structs import replace

from ostraka.cli.__main__ import main as ostraka
from ostraka.client import AsyncClient
from ostraka.harness.cluster import Cluster
from ostraka.node import group
from ostraka.server.basics import records
from ostraka.server.process import main as program
from ostraka.server.process import platform
from ostraka.server.services.kv import default
from ostraka.transport.http2 import header_cache

CACHE_BYTES = 256 << 10
KEYS = 500
PERIODS = 10
MAX_GROWTH_MB = 1.0


def serve_with_small_caches():
    group.TABLE_CACHE_BYTES = default.MAX_CACHE_BYTES = CACHE_BYTES
    platform.block_cache_bytes = lambda: 4 * CACHE_BYTES
    platform.memory_bytes = lambda: 1 << 30  # More would enlarge the cache of rows.
    header_cache.MAX_CACHED_BLOCKS = 64
    records.MAX_SAMPLES = records.MAX_EVENTS = 12  # The dashboard's history usually grows for an hour.
    policy = platform.staggered_policy  # The index of the log grows until a segment is full.
    platform.staggered_policy = lambda chance: replace(policy(chance), segment_size=4 * CACHE_BYTES)
    serve = program.serve

    def serve_small(config, *arguments):
        settings = replace(config.settings, tail=200, compact_every=200, max_held=CACHE_BYTES)
        return serve(replace(config, settings=settings), *arguments)

    program.serve = serve_small
    return ostraka()


async def watch(client):
    async for _ in client.watch(prefix="key/"):
        pass


async def load(cluster):
    """Each hundred keys have a new connection, watch and lease, at the next member."""
    chance = Random(1)
    for turn in count():
        node = cluster.nodes[turn % len(cluster.nodes)]
        async with (
            AsyncClient(node.endpoint, timeout=60) as client,
            client.lease(60) as lease,
            asyncio.TaskGroup() as tasks,
        ):
            watching = tasks.create_task(watch(client))
            revision = (await client.put("leased", "", lease=lease.id)).revision
            for number in range(100 * turn, 100 * turn + 100):
                await client.put(f"key/{number}", chance.randbytes(chance.choice([100, 100, 1000, 5000])))
                await client.get(f"key/{number - chance.randrange(KEYS)}")
                await client.delete(f"key/{number - KEYS}")
                await asyncio.sleep(0.1)
            await client.range(prefix="key/", limit=100)
            await client.compact(revision)
            node.fetch("/metrics")
            watching.cancel()


def own_megabytes(process):
    """The memory without the pages of files. The kernel may evict those, which would hide a growth."""
    memory = process.memory_info()
    return (memory.rss - memory.shared) / 1e6


async def measure(cluster, minutes):
    """The median memory of each member in each period, in MB."""
    processes, periods = [psutil.Process(node.pid) for node in cluster.nodes], []
    async with asyncio.TaskGroup() as tasks:
        loading = tasks.create_task(load(cluster))
        for _ in range(PERIODS):
            samples, end = [], time.monotonic() + 60 * minutes / PERIODS
            while time.monotonic() < end:
                samples.append([own_megabytes(each) for each in processes])
                await asyncio.sleep(1)
            periods.append([median(each) for each in zip(*samples, strict=True)])
            print(*(f"{each:.1f} MB" for each in periods[-1]), flush=True)
        loading.cancel()
    return periods


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=30)
    minutes = parser.parse_args().minutes
    command = [sys.executable, "-m", "tests.soak.memory", "serve"]
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), 3, command=command) as cluster:
        cluster.start()
        periods = asyncio.run(measure(cluster, minutes))
    growth = max(last - middle for middle, last in zip(periods[PERIODS // 2 - 1], periods[-1], strict=True))
    print(f"The largest growth in the second half is {growth:.1f} MB.")
    return int(growth > MAX_GROWTH_MB)


if __name__ == "__main__":
    sys.exit(serve_with_small_caches() if sys.argv[1:2] == ["serve"] else main())
