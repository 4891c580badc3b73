"""Measures the CPU time of a get in a member, in µs, from the request's bytes to the reply's, without sockets.

A real single member in this process holds 10,000 keys. Gets arrive 16 or 2 in one read, like those of grpc-go.
"""

from __future__ import annotations

import asyncio
import random
import tempfile
import time
from pathlib import Path

import uvloop

from benchmarks.harness.options import new_parser
from benchmarks.suite.http2 import block
from ostraka.api import etcd
from ostraka.harness.cluster import free_ports
from ostraka.server.basics.config import ServerConfig
from ostraka.server.process.main import tune_garbage_collector
from ostraka.server.process.server import Server
from ostraka.transport.http2 import PREFACE
from ostraka.transport.http2 import frames as f
from ostraka.transport.http2.headers import metadata_block
from ostraka.transport.http2.server import Router, ServerConnection

KEYS = [b"bench/%08d" % number for number in range(10_000)]
CALLS = 4_000
ROUNDS = 12


def connection(router: Router) -> ServerConnection:
    """A connection whose client has acknowledged our settings."""
    made = ServerConnection(router, lambda: None, time.monotonic_ns())
    made.feed(PREFACE + f.settings({}) + f.SETTINGS_ACK + f.window_update(0, 2**30), time.monotonic_ns())
    return made


def calls(path: str, messages: list[bytes], metadata: dict[str, str] | None = None) -> list[bytes]:
    """The frames of these unary calls, on one connection."""
    headers = block(None, path) + metadata_block((metadata or {}).items())
    return [
        f.frame(f.HEADERS, f.END_HEADERS, 2 * index + 1, (b"" if index else b"\x20") + headers)
        + f.frame(f.DATA, f.END_STREAM, 2 * index + 1, f.PREFIX.pack(0, len(message)) + message)
        for index, message in enumerate(messages)
    ]


async def cost(
    router: Router, path: str, messages: list[bytes], at_once: int, metadata: dict[str, str] | None = None
) -> float:
    """The 10th percentile of the time per call over all reads, because other programs use the machine, too."""
    seen = []
    for _ in range(ROUNDS):
        served, wire = connection(router), calls(path, messages, metadata)
        for start in range(0, len(wire), at_once):
            data = b"".join(wire[start : start + at_once])
            began = time.thread_time_ns()
            served.feed(data, time.monotonic_ns())
            while served.streams:
                await asyncio.sleep(0)
            served.take()
            seen.append((time.thread_time_ns() - began) / at_once / 1000)
    return sorted(seen)[len(seen) // 10]


async def print_costs() -> None:
    """Start the member, fill it, and print the table."""
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    with tempfile.TemporaryDirectory() as directory:
        config = ServerConfig(
            name="n1",
            data_dir=Path(directory) / "data",
            listen_client_urls=(client,),
            advertise_client_urls=(client,),
            listen_peer_urls=(peer,),
            initial_advertise_peer_urls=(peer,),
            initial_cluster={"n1": (peer,)},
        )
        server = Server(asyncio.get_running_loop(), config)
        running = asyncio.create_task(server.run())
        while server.group.role != "leader":
            await asyncio.sleep(0.01)
        router = server.listener.router
        puts = [etcd.PutRequest(key=key, value=b"v" * 256).SerializeToString() for key in KEYS]
        filling = connection(router)
        for data in calls("/etcdserverpb.KV/Put", puts):
            filling.feed(data, time.monotonic_ns())
            while len(filling.streams) > 500:
                await asyncio.sleep(0.001)
        while filling.streams:
            await asyncio.sleep(0.001)
        tune_garbage_collector()
        rng = random.Random(1)
        for kind, serializable in (("serializable", True), ("linearizable", False)):
            asked = [etcd.RangeRequest(key=rng.choice(KEYS), serializable=serializable) for _ in range(CALLS)]
            messages = [request.SerializeToString() for request in asked]
            for at_once in (16, 2):
                micros = await cost(router, "/etcdserverpb.KV/Range", messages, at_once)
                print(f"{kind} get, {at_once:2} in a read   {micros:6.2f} µs", flush=True)
        for level in ("linearizable", "session", "eventual"):
            for at_once in (16, 2):
                metadata = {"ostraka-consistency": level}
                micros = await cost(router, "/etcdserverpb.KV/Range", messages, at_once, metadata)
                print(f"get at the level {level}, {at_once:2} in a read   {micros:6.2f} µs", flush=True)
        server.stop()
        await running
        server.close()


def main() -> None:
    new_parser(__doc__).parse_args()
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(print_costs())
