"""Compares Ostraka's Python clients with aetcd and etcd3gw, with one server at a time.

Each row is measured in its own process. A number of callers send requests for a few seconds, each one after the answer
to its previous request. The servers have one member, and sync their disks. etcd3gw uses JSON over HTTP/1.1, with a
client for each thread. The others use gRPC over one connection.
"""

from __future__ import annotations

import asyncio
import importlib.metadata
import json
import os
import resource
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

from benchmarks.harness.cluster import Cluster, System
from benchmarks.harness.options import new_parser
from benchmarks.harness.systems import find_etcd, find_ostraka

VALUE = bytes(256)
KEYS = 1000
CLIENTS = ("ostraka, asyncio", "aetcd", "ostraka, threads", "etcd3gw")
OPERATIONS = ("put", "get")
CALLERS = (1, 64)

Operation = Callable[[int], Any]


class Row(NamedTuple):
    """The measurements of one process."""

    rate: float  # Answers per second.
    p50: float  # Milliseconds.
    p99: float
    cpu: float  # Microseconds of the client's process for each request.


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=0.5, help="measured time of a row (0.5)")
    parser.add_argument("--rounds", type=int, default=3, help="how often each row is measured; medians are shown (3)")
    parser.add_argument("--server", choices=("etcd", "ostraka"), default="ostraka")
    parser.add_argument("--drive", nargs=4, metavar=("CLIENT", "ENDPOINT", "OPERATION", "CALLERS"), help="be one row")
    options = parser.parse_args()
    if options.drive is not None:
        client, endpoint, operation, callers = options.drive
        print(json.dumps(DRIVERS[client](endpoint, operation, int(callers), options.seconds)))
        return 0
    versions = ", ".join(f"{name} {importlib.metadata.version(name)}" for name in ("ostraka", "aetcd", "etcd3gw"))
    print(
        f"{versions}; Python {sys.version.split()[0]}; {len(VALUE)}-byte values over {KEYS} keys; load average "
        f"{os.getloadavg()[0]:.1f}\n"
    )
    system = find_etcd() if options.server == "etcd" else find_ostraka()
    print(table(system.name, measure(system, options.seconds, options.rounds)))
    return 0


def measure(system: System, seconds: float, rounds: int) -> dict[tuple[str, int, str], Row]:
    """The medians of all rows over several rounds with a new server."""
    from ostraka.client import Client

    samples: dict[tuple[str, int, str], list[Row]] = {}
    with Cluster(system, 1) as cluster:
        endpoint = cluster.nodes[0].endpoint
        with Client([endpoint]) as client:
            for number in range(KEYS):
                client.put(key_of(number), VALUE)
        for _ in range(rounds):
            for operation in OPERATIONS:
                for callers in CALLERS:
                    for name in CLIENTS:
                        row = [sys.executable, "-m", __name__, "--seconds", str(seconds), "--drive"]
                        row += [name, endpoint, operation, str(callers)]
                        done = subprocess.run(row, stdout=subprocess.PIPE, text=True, timeout=60 + seconds, check=True)
                        samples.setdefault((operation, callers, name), []).append(Row(*json.loads(done.stdout)))
    return {key: Row(*map(statistics.median, zip(*rows, strict=True))) for key, rows in samples.items()}


def table(server: str, rows: dict[tuple[str, int, str], Row]) -> str:
    """The rows as a Markdown table."""
    lines = [
        f"| {server}: row | " + " | ".join(CLIENTS) + " |",
        "|---|" + "---:|" * len(CLIENTS),
    ]
    for operation in OPERATIONS:
        for callers in CALLERS:
            results = [rows[operation, callers, name] for name in CLIENTS]
            shown = [f"{row.rate:,.0f}/s, {row.p50:.2f} / {row.p99:.2f} ms, {row.cpu:,.0f} µs" for row in results]
            lines.append(f"| {operation}, {callers} | " + " | ".join(shown) + " |")
    return "\n".join([*lines, ""])


def key_of(number: int) -> str:
    return f"bench/{number % KEYS:04}"


# ---- The drivers. Each runs in its own process. -------------------------------------------------------------------


def with_ostraka_asyncio(endpoint: str, operation: str, callers: int, seconds: float) -> Row:
    from ostraka.client import AsyncClient

    async def drive() -> Row:
        async with AsyncClient([endpoint], timeout=30) as client:

            async def put(number: int) -> None:
                await client.put(key_of(number), VALUE)

            async def get(number: int) -> None:
                entry = await client.get(key_of(number))
                assert entry is not None and len(entry.value) == len(VALUE)

            return await tasks(put if operation == "put" else get, callers, seconds)

    return asyncio.run(drive())


def with_aetcd(endpoint: str, operation: str, callers: int, seconds: float) -> Row:
    import aetcd

    async def drive() -> Row:
        async with aetcd.Client(port=int(endpoint.rpartition(":")[2]), timeout=30) as client:

            async def put(number: int) -> None:
                await client.put(key_of(number).encode(), VALUE)

            async def get(number: int) -> None:
                assert len((await client.get(key_of(number).encode())).value) == len(VALUE)

            return await tasks(put if operation == "put" else get, callers, seconds)

    return asyncio.run(drive())


def with_ostraka_threads(endpoint: str, operation: str, callers: int, seconds: float) -> Row:
    from ostraka.client import Client

    with Client([endpoint], timeout=30) as client:

        def put(number: int) -> None:
            client.put(key_of(number), VALUE)

        def get(number: int) -> None:
            entry = client.get(key_of(number))
            assert entry is not None and len(entry.value) == len(VALUE)

        return threads([put if operation == "put" else get] * callers, seconds)


def with_etcd3gw(endpoint: str, operation: str, callers: int, seconds: float) -> Row:
    import etcd3gw

    def ask_of(client: Any) -> Operation:
        def get(number: int) -> None:
            (value,) = client.get(key_of(number))
            assert len(value) == len(VALUE)

        return (lambda number: client.put(key_of(number), VALUE)) if operation == "put" else get

    port = int(endpoint.rpartition(":")[2])
    return threads([ask_of(etcd3gw.client("127.0.0.1", port, timeout=30)) for _ in range(callers)], seconds)


DRIVERS = dict(zip(CLIENTS, (with_ostraka_asyncio, with_aetcd, with_ostraka_threads, with_etcd3gw), strict=True))


async def tasks(ask: Callable[[int], Coroutine[Any, Any, None]], callers: int, seconds: float) -> Row:
    """Run `callers` tasks, and measure them after a short warm-up."""
    waits: list[float] = []

    async def work(caller: int, until: float) -> None:
        number = caller * 97
        while (began := time.perf_counter()) < until:
            await ask(number)
            waits.append(time.perf_counter() - began)
            number += 1

    async def all_of_them(length: float) -> float:
        began = time.perf_counter()
        await asyncio.gather(*(work(caller, began + length) for caller in range(callers)))
        return time.perf_counter() - began

    await all_of_them(seconds / 5)
    waits.clear()
    before = cpu()
    return result(waits, await all_of_them(seconds), cpu() - before)


def threads(asks: list[Operation], seconds: float) -> Row:
    """Run a thread for each caller, and measure them after a short warm-up."""
    waits: list[float] = []

    def work(caller: int, until: float) -> None:
        number = caller * 97
        while (began := time.perf_counter()) < until:
            asks[caller](number)
            waits.append(time.perf_counter() - began)
            number += 1

    def all_of_them(length: float) -> float:
        began = time.perf_counter()
        workers = [threading.Thread(target=work, args=(caller, began + length)) for caller in range(len(asks))]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        return time.perf_counter() - began

    all_of_them(seconds / 5)
    waits.clear()
    before = cpu()
    return result(waits, all_of_them(seconds), cpu() - before)


def result(waits: list[float], length: float, used: float) -> Row:
    waits.sort()
    return Row(
        len(waits) / length,
        waits[len(waits) // 2] * 1e3,
        waits[len(waits) * 99 // 100] * 1e3,
        used / len(waits) * 1e6,
    )


def cpu() -> float:
    """CPU seconds of this process."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime


if __name__ == "__main__":
    sys.exit(main())
