"""Measures puts and locks while one of three members is degraded, or while all are equally slow, beside etcd.

Each fault gets a new cluster with default timeouts. One Python client with all endpoints begins 20 puts a second,
whether or not earlier ones have ended, and six others each hold a lock with a TTL of 5 s. The latencies are those
before the fault, and from 5 s after its beginning; a failed put counts with its duration. The sharded keyspace has
three groups, so each member leads one. Needs Linux 5.19 and a C compiler.
"""

from __future__ import annotations

import asyncio
import shutil
import signal
import struct
import subprocess
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.harness.cluster import DATA, Cluster, System
from benchmarks.harness.driver import Missing
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.systems import find_etcd, find_ostraka
from ostraka.client import AsyncClient
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import MemberProcess

PUT_INTERVAL = 0.05  # Seconds, like the next three.
USUAL_TIME = 4.0
REACTION_TIME = 5.0
HUNG = 1e6
OWNERS, TTL = 6, 5
PREFIXES = "abc"  # One for each group of the sharded keyspace.


class SlowCluster(Cluster):
    """A cluster whose nodes run under `slow_syncs.c`."""

    def launch(self, node: MemberProcess, flags: Sequence[str] = ()) -> None:
        control_file(node).write_bytes(struct.pack("d", 0))
        wrapper = str(DATA / "slow_syncs"), str(control_file(node))
        node.launch([*wrapper, *self.system.command, *self.node_flags(node), *flags])


def control_file(node: MemberProcess) -> Path:
    return node.data.with_name(f"{node.name}.delay")


async def slow_syncs(seconds: float, node: MemberProcess) -> None:
    with control_file(node).open("r+b") as file:
        file.write(struct.pack("d", seconds))


async def pauses(stopped: float, running: float, node: MemberProcess) -> None:
    while True:
        node.signal(signal.SIGSTOP)
        await asyncio.sleep(stopped)
        node.signal(signal.SIGCONT)
        await asyncio.sleep(running)


class Fault(NamedTuple):
    """A row of the table."""

    text: str
    victims: str  # "leader" or "follower" of the default keyspace, or "all".
    inject_at: Callable[[MemberProcess], Awaitable[None]]


FAULTS = {
    "hung": Fault("a follower's disk hangs", "follower", partial(slow_syncs, HUNG)),
    "slow": Fault("the leader's syncs take 0.8 s", "leader", partial(slow_syncs, 0.8)),
    "pauses": Fault("the leader pauses for 3 s of every 5", "leader", partial(pauses, 3, 2)),
    "tenth": Fault("the leader runs a tenth of the time", "leader", partial(pauses, 0.09, 0.01)),
    "all": Fault("all syncs take 0.7 s", "all", partial(slow_syncs, 0.7)),
}


class Put(NamedTuple):
    """One call. Its times are in seconds."""

    began: float
    lasted: float
    has_failed: bool


async def put_steadily(client: AsyncClient, seconds: float) -> list[Put]:
    async def put(number: int) -> Put:
        began = time.monotonic()
        with suppress(OstrakaError):
            await client.put(f"{PREFIXES[number % len(PREFIXES)]}{number}", b"x" * 100)
            return Put(began - start, time.monotonic() - began, False)
        return Put(began - start, time.monotonic() - began, True)

    start, puts = time.monotonic(), list[asyncio.Task[Put]]()
    while time.monotonic() < start + seconds:
        puts.append(asyncio.create_task(put(len(puts))))
        await asyncio.sleep(PUT_INTERVAL)
    return await asyncio.gather(*puts)


def latencies(puts: Sequence[Put]) -> str:
    times = sorted(put.lasted for put in puts)
    return " / ".join(f"{1000 * times[len(times) * percent // 100]:,.0f}" for percent in (50, 90))


async def measure(cluster: Cluster, keyspace: str, fault: Fault, victims: list[MemberProcess], seconds: int) -> str:
    """The figures of one row."""
    async with AsyncExitStack() as clients:
        # Each owner lists another endpoint first.
        turns = [cluster.endpoints[turn % 3 :] + cluster.endpoints[: turn % 3] for turn in range(OWNERS + 1)]
        writer, *owners = [await clients.enter_async_context(AsyncClient(turn, keyspace=keyspace)) for turn in turns]
        locks = [owner.lock(f"{PREFIXES[n % len(PREFIXES)]}/lock{n}", ttl=TTL) for n, owner in enumerate(owners)]
        for lock in locks:
            await lock.acquire()
        usual = await put_steadily(writer, USUAL_TIME)
        afflicting = [asyncio.ensure_future(fault.inject_at(node)) for node in victims]
        during = await put_steadily(writer, seconds)
        lost = sum(lock.lost.is_set() for lock in locks)
        for task, node in zip(afflicting, victims, strict=True):
            task.cancel()
            node.signal(signal.SIGCONT)
            await slow_syncs(0, node)
    late = [call for call in during if call.began >= REACTION_TIME]
    failed = f"{sum(call.has_failed for call in late)} of {len(late)}"
    return f"{latencies(usual)} | {latencies(late)} | {failed} | {lost}"


def row(system: System, keyspace: str, fault: Fault, seconds: int) -> str:
    with SlowCluster(system) as cluster:
        if keyspace:
            cluster.create_sharded(keyspace, len(PREFIXES), list(PREFIXES[1:]))
            time.sleep(USUAL_TIME)  # The preferred leaders take over.
        leader = cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        victims = {"leader": [leader], "follower": [follower], "all": list(cluster.nodes)}[fault.victims]
        return asyncio.run(measure(cluster, keyspace, fault, victims, seconds))


def build_wrapper() -> None:
    if (compiler := shutil.which("cc")) is None:
        raise Missing("cc is missing: install a C compiler")
    source = Path(__file__).parents[1] / "harness" / "slow_syncs.c"
    subprocess.run([compiler, "-O1", "-o", DATA / "slow_syncs", source], check=True)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    parser.add_argument("--seconds", type=positive_int, default=20, help="the duration of each fault")
    options = parser.parse_args()
    if options.seconds <= REACTION_TIME:
        parser.error(f"--seconds must be above {REACTION_TIME:.0f}")
    build_wrapper()
    ostraka, peer = find_ostraka(), find_etcd()
    systems = {"Ostraka": (ostraka, ""), "Ostraka, sharded": (ostraka, "k"), f"etcd {peer.version}": (peer, "")}
    print("| fault | system | usual p50 / p90, ms | after 5 s | failed puts | lost locks |")
    print("|---|---|---:|---:|---:|---:|")
    for fault in map(FAULTS.__getitem__, options.faults):
        for name, (system, keyspace) in systems.items():
            progress(f"{fault.text}: {name}")
            print(f"| {fault.text} | {name} | {row(system, keyspace, fault, options.seconds)} |", flush=True)
