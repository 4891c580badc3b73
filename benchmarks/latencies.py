"""Compares the latency of each operation with etcd's, for a single caller, at the leader and at a follower.

    build/compiled/bin/python benchmarks/latencies.py [--calls 200] [--keys 100000]

It also reads long lists by pages. Both clusters have three members that sync their disks, and the same client
(`ostraka.client`). The results are medians in ms.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from versus.cluster import Cluster, System
from versus.main import REPOSITORY, find_etcd, find_ostraka, positive_int, refuse_memory
from versus.usage import describe_machine

from ostraka.client import AsyncClient, Get, Put, Version

Results = dict[str, tuple[float, ...]]
"""For each operation the milliseconds at the leader and at a follower, or another result."""

VALUE = bytes(256)
PAGE = 500


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--calls", type=positive_int, default=200, help="of each kind (200)")
    parser.add_argument("--keys", type=positive_int, default=100_000, help="of the list that is read (100,000)")
    options = parser.parse_args()
    disk = REPOSITORY / "build" / "bench"
    disk.mkdir(parents=True, exist_ok=True)
    refuse_memory(disk)
    etcd, ostraka = (asyncio.run(measured(system, disk, options)) for system in (find_etcd(), find_ostraka()))
    print(f"{describe_machine(disk)}\n\n| | etcd: leader / follower | ostraka |\n|---|---:|---:|")
    for name, times in etcd.items():
        print(f"| {name} | {shown(times)} | {shown(ostraka[name])} |")
    return 0


def shown(times: tuple[float, ...]) -> str:
    return " / ".join(f"{each:.2f}" for each in times)


async def measured(system: System, disk: Path, options: argparse.Namespace) -> Results:
    """The results of one system."""
    with Cluster(system, disk) as cluster:
        clients = [AsyncClient([node.client_url], timeout=60) for node in cluster.nodes]
        said = [await client.status() for client in clients]
        leader = next(place for place, status in enumerate(said) if status.leader == status.member)
        asked, elsewhere = (clients[leader], clients[leader - 1]), clients[leader - 2]
        results: Results = {}
        await fill(elsewhere, "some/", 1000)
        by_place = [await operations(client, elsewhere, options.calls) for client in asked]
        for name in by_place[0]:
            results[name] = tuple(place[name] for place in by_place)
        await fill(elsewhere, "many/", options.keys)
        results[f"{options.keys:,} keys, {PAGE} a page"] = tuple([await pages(client, "many/") for client in asked])
        for client in clients:
            await client.close()
        return results


async def fill(client: AsyncClient, prefix: str, keys: int) -> None:
    for first in range(0, keys, 100):
        puts = [Put(f"{prefix}{key:09}", VALUE) for key in range(first, min(first + 100, keys))]
        await client.txn().then(*puts).commit()


async def operations(client: AsyncClient, elsewhere: AsyncClient, calls: int) -> dict[str, float]:
    """The median latency of each operation, in milliseconds."""

    async def leased() -> None:
        async with client.lease(60):
            pass

    async def locked() -> None:
        async with client.lock("job"):
            pass

    exists = client.txn().when(Version("a") > 0)
    async with client.watch("news") as watch:

        async def event() -> None:
            await elsewhere.put("news", VALUE)
            await anext(watch)

        kinds: dict[str, Callable[[], Awaitable[object]]] = {
            "put": lambda: client.put("a", VALUE),
            "get": lambda: client.get("a"),
            "serializable get": lambda: client.get("a", serializable=True),
            "transaction: put if the key exists": lambda: exists.then(Put("a", VALUE)).commit(),
            "transaction that only reads": lambda: exists.then(Get("a")).commit(),
            "lease: grant, and revoke": leased,
            "lock: acquire, and release": locked,
            "a put elsewhere, until its event is here": event,
            "range of 1,000 keys": lambda: client.range(prefix="some/"),
            "the first 10 of 1,000 keys": lambda: client.range(prefix="some/", limit=10),
        }
        return {name: await median(ask, calls) for name, ask in kinds.items()}


async def median(ask: Callable[[], Awaitable[object]], calls: int) -> float:
    took = []
    for _ in range(calls):
        began = time.perf_counter()
        await ask()
        took.append(1000 * (time.perf_counter() - began))
    return statistics.median(took)


async def pages(client: AsyncClient, prefix: str) -> float:
    """The time to read all pages, in milliseconds."""
    began = time.perf_counter()
    async for _ in client.scan(prefix=prefix, page=PAGE):
        pass
    return 1000 * (time.perf_counter() - began)


if __name__ == "__main__":
    sys.exit(main())
