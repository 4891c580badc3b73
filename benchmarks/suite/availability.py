"""Counts the writes that succeed while five members are split into three and two, and during a rolling restart.

During the partition, each member has three seconds for its writes, and must read them back. Afterwards, all
members must have all acknowledged writes. During the restarts, the Python clients know all endpoints.
"""

from __future__ import annotations

import asyncio
import signal
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.report import table
from ostraka.api import etcd
from ostraka.client import AsyncClient, Client
from ostraka.errors import OstrakaError
from ostraka.harness.proxies import Proxied

KEYSPACE = "default keyspace"
BUCKETS: dict[str, dict[str, Any]] = {"majority": {}, "one": {"read": 1, "write": 1}, "available": {"available": True}}
NAMES = (KEYSPACE, *BUCKETS)
TITLES = {
    KEYSPACE: KEYSPACE,
    "majority": "bucket, R = W = 2",
    "one": "bucket, R = W = 1",
    "available": "bucket with `--available`",
}
NOTICE_SECONDS = 5  # The members elect a leader, and notice who is missing.
CONVERGENCE_SECONDS = 60


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--keys", type=positive_int, default=100, help="writes at each member")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, Proxied(Path(directory), 5, "raft", ()) as cluster:
        cluster.start()
        with Client(cluster.endpoints, timeout=30) as client:
            for name, settings in BUCKETS.items():
                client.call(
                    "/ostraka.v1.Buckets/Create", etcd.BucketCreateRequest(name=name, type="counter", **settings)
                )
        shares = asyncio.run(during_partition(cluster, options.keys))
        errors = asyncio.run(during_restarts(cluster))
    heads = "keyspace or bucket", "larger side", "smaller side", "errors during a rolling restart"
    print(table(heads, [[TITLES[name], *shares[name], errors[name]] for name in NAMES]))


async def write(client: AsyncClient, name: str, key: str) -> bool:
    """Write a new key. Returns whether that has succeeded."""
    try:
        await (client.put(key, "1") if name == KEYSPACE else client.bucket(name).counter(key).add(1))
    except OstrakaError:
        return False
    return True


async def has_all(client: AsyncClient, name: str, keys: list[str]) -> bool:
    if name == KEYSPACE:
        return all(await asyncio.gather(*map(client.get, keys)))
    return set(await asyncio.gather(*[client.bucket(name).counter(key).value() for key in keys])) <= {1}


async def during_partition(cluster: Proxied, count: int) -> dict[str, list[str]]:
    """For each keyspace, the share of successful writes on each side."""
    written: dict[str, list[str]] = {name: [] for name in NAMES}

    async def write_at(endpoint: str, name: str) -> int:
        keys = [f"{endpoint} {number}" for number in range(count)]
        async with AsyncClient([endpoint], timeout=3) as client:
            results = await asyncio.gather(*[write(client, name, key) for key in keys])
            done = [key for key, result in zip(keys, results, strict=True) if result]
            assert await has_all(client, name, done), f"{endpoint} does not read back its writes to {name}"
        written[name] += done
        return len(done)

    await converge(cluster, written)  # All members know the buckets.
    sides = cluster.nodes[:3], cluster.nodes[3:]
    cluster.partition(*sides)
    await asyncio.sleep(NOTICE_SECONDS)
    shares: dict[str, list[str]] = {name: [] for name in NAMES}
    for name in NAMES:
        for side in sides:
            done = sum(await asyncio.gather(*[write_at(node.endpoint, name) for node in side]))
            shares[name].append(f"{100 * done // (count * len(side))} %")
    cluster.mend()
    await asyncio.sleep(NOTICE_SECONDS)
    await converge(cluster, written)
    return shares


async def converge(cluster: Proxied, written: dict[str, list[str]]) -> None:
    deadline = time.monotonic() + CONVERGENCE_SECONDS
    for endpoint in cluster.endpoints:
        async with AsyncClient([endpoint], timeout=CONVERGENCE_SECONDS) as client:
            for name in BUCKETS:
                expected = {(key.encode(), 1) for key in written[name]}
                while not expected <= {pair async for pair in client.bucket(name).scan()}:
                    assert time.monotonic() < deadline, f"{endpoint} lacks acknowledged writes to {name}"
                    await asyncio.sleep(1)


async def during_restarts(cluster: Proxied) -> dict[str, str]:
    """For each keyspace, the number of failed writes."""
    results = Counter[tuple[str, bool]]()
    restarts = asyncio.create_task(restart_all(cluster))

    async def keep_writing(name: str) -> None:
        async with AsyncClient(cluster.endpoints) as client:
            while not restarts.done():
                succeeded = await write(client, name, str(results.total()))
                results[name, succeeded] += 1
                await asyncio.sleep(0.02)

    await asyncio.gather(restarts, *[keep_writing(name) for name in NAMES * 4])
    return {name: f"{results[name, False]} of {results[name, False] + results[name, True]}" for name in NAMES}


async def restart_all(cluster: Proxied) -> None:
    for node in cluster.nodes:
        await asyncio.sleep(1)
        node.signal(signal.SIGTERM)
        assert node.process is not None
        await asyncio.to_thread(node.process.wait)
        cluster.launch(node)
        await asyncio.to_thread(cluster.await_ready)
