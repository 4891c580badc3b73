"""The loads of distant callers behind one address, as behind a NAT, a load balancer or a data node.

The distance comes from a proxy that delays all bytes, so it needs no privileges. All connections use mutual TLS.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial

from benchmarks.harness.cluster import System
from benchmarks.harness.driver import Driver
from benchmarks.harness.jobs import Job, JobResult, run_jobs
from benchmarks.harness.secured import SecuredCluster
from benchmarks.ordinary.builds import Build
from benchmarks.ordinary.running import Meter
from benchmarks.ordinary.verdict import Run
from ostraka.harness.cluster import HOST, Address, MemberProcess, free_ports

BACKLOG = 1024
READ_BYTES = 64 << 10
PROXY_ADDRESS = 1  # The proxy calls from 127.0.0.1.
NEAR = Job("near gets", "connect", 50, rate=5, timeout=2, connections=0, address=PROXY_ADDRESS)


@dataclass(frozen=True)
class DistantLoad:
    summary: str
    round_trip: float  # Seconds.
    job: Job
    at_data_node: bool = False  # True: the callers are near a data node, which is far from the member.


def new_connections(rate: int, round_trip: float) -> DistantLoad:
    """Each call has the timeout of etcdctl's connections. A few near callers have the same address."""
    job = replace(NEAR, name="distant gets", count=10 * rate, rate=rate)
    return DistantLoad(f"{rate} new TLS connections a second, {1000 * round_trip:.0f} ms away", round_trip, job)


DISTANT_LOADS = {
    "far": new_connections(150, 0.15),
    "farther": new_connections(75, 0.3),
    "far-data-node": DistantLoad(
        "400 clients call at once at a data node that is 150 ms from the member",
        0.15,
        Job("gets", "connect", 400, callers=400, connections=0, timeout=30),
        at_data_node=True,
    ),
}


def run_distant(driver: Driver, load: DistantLoad, build: Build) -> Run:
    """Raises ClusterFailed, LoadFailed."""
    with ProxiedMember(build.system) as cluster:
        [member] = cluster.nodes
        driver = cluster.as_application(driver)
        if not load.at_data_node:
            meter = Meter([member.process.pid])
            results = _call_member(driver, load, member)
        else:
            with delaying_proxy(member.address.peer, cluster.hidden_peer_port, load.round_trip):
                data_node = cluster.start_data_node()
                meter = Meter([member.process.pid, data_node.process.pid])
                results = run_jobs(driver, [data_node], [load.job])
        cluster.check()
        return replace(meter.read(), jobs=results)


def _call_member(driver: Driver, load: DistantLoad, member: MemberProcess) -> dict[str, JobResult]:
    [port] = free_ports(1)
    from_afar = MemberProcess(member.name, Address(port, member.address.peer), member.data.parent, member.tls)
    with delaying_proxy(port, member.address.client, load.round_trip), ThreadPoolExecutor() as pool:
        near = pool.submit(run_jobs, driver, [member], [NEAR])
        return run_jobs(driver, [from_afar], [load.job]) | near.result()


class ProxiedMember(SecuredCluster):
    """One member, which leaves the port of its peer URL to a proxy."""

    def __init__(self, system: System) -> None:
        super().__init__(system, 1)
        [self.hidden_peer_port] = free_ports(1)

    def node_flags(self, node: MemberProcess) -> list[str]:
        flags = super().node_flags(node)
        if node in self.nodes:
            flags[flags.index("--listen-peer-urls") + 1] = f"https://{HOST}:{self.hidden_peer_port}"
        return flags


@contextmanager
def delaying_proxy(port: int, target: int, round_trip: float) -> Iterator[None]:
    """Pass the connections of a port to the port `target`, as if that were far away. Raises OSError."""
    with asyncio.Runner() as runner, ThreadPoolExecutor() as pool:
        loop = runner.get_loop()
        connect = partial(_pass_connection, target, round_trip)
        with closing(runner.run(asyncio.start_server(connect, HOST, port, backlog=BACKLOG))):
            running = pool.submit(loop.run_forever)
            try:
                yield
            finally:
                loop.call_soon_threadsafe(loop.stop)
                running.result()


async def _pass_connection(
    target: int, round_trip: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    # asyncio would log the cancellation of this task as an error.
    with closing(writer), suppress(OSError, asyncio.CancelledError):
        await asyncio.sleep(round_trip)  # TCP's own handshake.
        target_reader, target_writer = await asyncio.open_connection(HOST, target)
        with closing(target_writer):
            await asyncio.gather(
                _pass_bytes(reader, target_writer, round_trip / 2), _pass_bytes(target_reader, writer, round_trip / 2)
            )


async def _pass_bytes(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
    """Pass on one direction of a connection, and then its end."""
    on_the_way: deque[bytes] = deque()  # Timers with the same time may ring in any order.

    def deliver() -> None:
        data = on_the_way.popleft()
        if not writer.is_closing():
            writer.write(data)

    with suppress(OSError):
        while data := await reader.read(READ_BYTES):
            on_the_way.append(data)
            asyncio.get_running_loop().call_later(delay, deliver)
    await asyncio.sleep(delay)
    writer.close()
