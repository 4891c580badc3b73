"""Measures the disk space and the writes of one member for values of 10 kB, and its reads after a restart.

The values can't be compressed, and the keys arrive in a random order. Writes include the log and RocksDB's compactions.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from benchmarks.harness.cluster import MAX_WAIT, Cluster
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import await_idle, memory_kib
from ostraka.client import AsyncClient, Client, Put
from ostraka.storage.table.table import STORE_DIRECTORY

VALUE_BYTES = 10_000
PUTS_PER_TRANSACTION = 20
CALLERS = 4
SPLITS = ("key/55", "key/aa")


def io_megabytes(pid: int | None, name: str) -> float:
    """A counter of the bytes that a process has read or written."""
    words = Path(f"/proc/{pid}/io").read_text().split()
    return int(words[words.index(f"{name}:") + 1]) / 1e6


async def fill(endpoints: list[str], keyspace: str, megabytes: int) -> None:
    transactions = iter(range(megabytes * 10**6 // VALUE_BYTES // PUTS_PER_TRANSACTION))

    async def write(client: AsyncClient) -> None:
        for _ in transactions:
            folder = f"key/{os.urandom(1).hex()}"  # Each transaction stays in one group.
            puts = [Put(folder + os.urandom(8).hex(), os.urandom(VALUE_BYTES)) for _ in range(PUTS_PER_TRANSACTION)]
            await client.txn().then(*puts).commit()

    async with AsyncClient(endpoints, keyspace=keyspace, timeout=60) as client:
        await asyncio.gather(*(write(client) for _ in range(CALLERS)))


def measure(cluster: Cluster, keyspace: str, megabytes: int) -> list[float]:
    [node] = cluster.nodes
    if keyspace:
        cluster.create_sharded(keyspace, 3, SPLITS)
    await_idle([node], 2.0)
    asyncio.run(fill(cluster.endpoints, keyspace, megabytes))
    await_idle([node], 2.0)
    table = sum(file.stat().st_size for file in (node.data / STORE_DIRECTORY).iterdir())
    assert node.pid is not None
    figures = [table / 1e6, io_megabytes(node.pid, "write_bytes"), memory_kib(node.pid)[1] * 1024 / 1e6]
    node.kill()
    cluster.launch(node)
    cluster.await_ready(MAX_WAIT, [node])
    await_idle([node], 2.0)
    with Client(cluster.endpoints, keyspace=keyspace, timeout=120) as client:
        for limit, keys_only in ((10, False), (0, True)):
            before = io_megabytes(node.pid, "rchar")
            client.range(prefix="key/", limit=limit, keys_only=keys_only)
            figures.append(io_megabytes(node.pid, "rchar") - before)
    return figures


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--megabytes", type=positive_int, default=2100, help="the size of all values (2100)")
    options = parser.parse_args()
    print("| keyspace | table, MB | written | peak memory | read for the first page | then for all keys |")
    print("|---|" + "---:|" * 5)
    for keyspace in ("", "sharded"):
        with Cluster(find_ostraka(), 1) as cluster:
            figures = measure(cluster, keyspace, options.megabytes)
        print(f"| {keyspace or 'default'} |", *(f"{figure:,.0f} |" for figure in figures), flush=True)
