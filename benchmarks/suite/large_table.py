"""Measures a member with a million keys or more: its start, its memory, and the latency of calls during long work.

There is one member, with 256-byte values. It is measured with 10,000 keys, with 100,000 and so on. `filling.py` writes
the data directory for each number of keys. First, 64 callers put new keys. Then transactions of a thousand puts change
existing keys, until RocksDB has compacted their files.

With the largest number of keys, there are more measurements: the puts of new keys with 1,000 watchers of other keys,
the latency of calls during long work, and restarts after SIGKILL and SIGTERM.
"""

from __future__ import annotations

import asyncio
import random
import signal
import threading
import time
from collections.abc import Callable

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.filling import AT_ONCE, VALUES, fill, key
from benchmarks.harness.options import new_parser
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import cpu_us, main_thread_cpu_us, memory_kib
from ostraka.client import AsyncClient, Client, Put
from ostraka.harness.cluster import MemberProcess

CALLERS, PUTS = 64, 20_000
PUTS_IN_TRANSACTIONS = 600_000  # RocksDB compacts after eight flushes: about every 400,000 puts.
LARGE = random.randbytes(1 << 20)


def shown(took: list[float]) -> str:
    took = sorted(took)
    return " / ".join(f"{1000 * took[min(len(took) - 1, len(took) * part // 1000)]:.1f}" for part in (500, 990, 1000))


class CpuTime:
    """Measures a member's CPU time since the creation of this object."""

    def __init__(self, node: MemberProcess) -> None:
        assert node.pid is not None
        self._pid = node.pid
        self._loop, self._all = main_thread_cpu_us(self._pid), cpu_us(self._pid)

    def per_put(self, puts: int) -> str:
        loop, everything = main_thread_cpu_us(self._pid) - self._loop, cpu_us(self._pid) - self._all
        return f"{loop / puts:.1f} µs of the event loop, {(everything - loop) / puts:.1f} µs of other threads"


def cost(node: MemberProcess, watchers: int = 0) -> str:
    """The CPU time of a put of a new key, and its latency, with CALLERS callers at once.

    `watchers`: the number of watches of other keys during the puts.
    """
    took: list[float] = []

    async def watch(client: AsyncClient, number: int) -> None:
        async for _ in client.watch(f"other/{number}"):
            pass

    async def load() -> str:
        async with AsyncClient([node.endpoint], timeout=60) as client, AsyncClient([node.endpoint]) as watching:
            watches = [asyncio.create_task(watch(watching, number)) for number in range(watchers)]
            await asyncio.sleep(min(2, watchers))

            async def caller() -> None:
                while len(took) < PUTS:
                    began = time.perf_counter()
                    await client.put(f"new/{random.getrandbits(60)}", random.choice(VALUES))
                    took.append(time.perf_counter() - began)

            used = CpuTime(node)
            await asyncio.gather(*(caller() for _ in range(CALLERS)))
            per_put = used.per_put(len(took))
            for each in watches:
                each.cancel()
            await asyncio.gather(*watches, return_exceptions=True)
        return per_put

    return f"{asyncio.run(load())}, p50/p99/worst {shown(took)} ms"


def cost_in_transactions(node: MemberProcess, keys: int) -> str:
    """The CPU time of a put of an existing key, in transactions of AT_ONCE puts, with RocksDB's compactions."""
    used = CpuTime(node)
    with Client([node.endpoint], timeout=120) as client:
        for _ in range(PUTS_IN_TRANSACTIONS // AT_ONCE):
            numbers = random.sample(range(keys), AT_ONCE)
            client.txn().then(*[Put(key(number), random.choice(VALUES)) for number in numbers]).commit()
    return used.per_put(PUTS_IN_TRANSACTIONS)


def meanwhile(node: MemberProcess, work: Callable[[], object]) -> str:
    """The latency of another client's gets and puts during this work."""
    took: list[float] = []
    done = threading.Event()

    def probe() -> None:
        with Client([node.endpoint], timeout=60) as client:
            while not done.is_set():
                began = time.perf_counter()
                client.put("other", b"1")
                client.get("other")
                took.append((time.perf_counter() - began) / 2)

    other = threading.Thread(target=probe)
    other.start()
    began = time.perf_counter()
    work()
    lasted = time.perf_counter() - began
    done.set()
    other.join()
    return f"{lasted:.2f} s; calls of others p50/p99/worst {shown(took)} ms"


def long_work(node: MemberProcess) -> None:
    """Print the latency of other calls during each kind of long work."""
    with Client([node.endpoint], timeout=600) as client:
        for name, work in (
            ("count", lambda: client.get_prefix("key/", limit=1)),
            ("100,000 keys read", lambda: client.range("key/", "key0", limit=100_000)),
            ("a hundred puts of 1 MiB, and three flushes", lambda: [client.put("x", LARGE) for _ in range(100)]),
            ("compaction", lambda: client.compact(client.put("x", b"").revision, physical=True)),
        ):
            print(f"{name}: {meanwhile(node, work)}", flush=True)


def restart(cluster: Cluster, how: signal.Signals) -> None:
    """End the only member with this signal, and start it again. Print the time until it serves clients."""
    (node,) = cluster.nodes
    assert node.process is not None
    node.signal(how)
    node.process.wait()
    began = time.perf_counter()
    cluster.launch(node)
    cluster.await_ready(120)
    lasted = time.perf_counter() - began
    print(f"after {how.name} it serves again in {lasted:.2f} s; {usage(node)}")


def usage(node: MemberProcess) -> str:
    assert node.pid is not None
    now, peak = memory_kib(node.pid)
    return f"{cpu_us(node.pid) / 1e6:.2f} s CPU since its start, memory {now >> 10} MiB, {peak >> 10} at most"


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    options = parser.parse_args()
    flags = ("--max-txn-ops", str(AT_ONCE))
    keys = 10_000
    while keys <= options.keys:
        with Cluster(find_ostraka(), 1, flags=flags, starts=False) as cluster:
            (node,) = cluster.nodes
            fill(cluster, keys)
            cluster.start()
            print(f"{keys:,} keys: {usage(node)}")
            print(f"a put of a new key: {cost(node)}", flush=True)
            if 10 * keys > options.keys:
                print(f"with 1,000 watchers of other keys: {cost(node, 1000)}", flush=True)
            print(f"a put in a transaction: {cost_in_transactions(node, keys)}", flush=True)
            if 10 * keys > options.keys:
                long_work(node)
                print(usage(node))
                for how in 2 * [signal.SIGKILL, signal.SIGTERM]:
                    restart(cluster, how)
        keys *= 10
    return 0
