"""Moves a Kubernetes API server under load from etcd to Ostraka, with the procedure of docs/operate/mirror.md.

The clients use an address that is redirected after the switch. Before it, the copier, a member of each cluster and a
first switch are killed. The run fails if a write or an event is lost, if a lock changes its owner, or if a client can't
write for 5 s during the switch. `--keys` adds keys with values of 100 bytes.
Command: `python -m tests.soak.mirror`.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from random import Random

from ostraka.api import etcd
from ostraka.api.services import MIRROR_STATUS
from ostraka.client import AsyncClient
from ostraka.database.mirror.actions import Phase
from ostraka.errors import Refused
from ostraka.harness.cluster import HOST, SERVE, Cluster, environment, free_ports
from tests.backup.etcd_tools import ETCD
from tests.client.proxy import Proxy
from tests.soak import kubernetes

MAX_PAUSE = 5.0  # Seconds.
MAX_DURATION = 1800.0  # Seconds.
LOCK_TTL = 10  # Seconds.


class Move(contextlib.AsyncExitStack):
    """Both clusters, and all that runs beside them."""

    def __init__(self, directory: Path, nodes: int, keyspace: str = "") -> None:
        """`keyspace`: the sharded keyspace that becomes the mirror, in place of the new cluster."""
        super().__init__()
        self.directory, self.keyspace = directory, keyspace
        self.old = self.enter_context(Cluster(directory / "old", nodes, command=ETCD))
        self.new = self.enter_context(Cluster(directory / "new", nodes))
        self.ports = [f"{HOST}:{port}" for port in free_ports(nodes)] if keyspace else self.new.endpoints

    def launch(self, place: int) -> None:
        flags = [f"--listen-keyspace-urls={self.keyspace}=http://{self.ports[place]}"] if self.keyspace else []
        self.new.launch(self.new.nodes[place], flags)

    def client(self, endpoints: list[str]) -> AsyncClient:
        return self.push_async_exit(AsyncClient(endpoints, timeout=60))

    async def start(self, command: str) -> asyncio.subprocess.Process:
        words = [
            "mirror",
            command,
            "--keyspace",
            self.keyspace,
            "--timeout",
            "20",
            "--endpoints",
            ",".join(self.new.endpoints),
        ]
        words += ["--source-is-down"] if command == "finish" else ["--from", ",".join(self.old.endpoints)]
        process = await asyncio.create_subprocess_exec(*SERVE[:-1], *words, env=environment())
        self.push_async_callback(kill, process)
        return process

    async def fill(self, keys: int) -> None:
        client = self.client(self.old.endpoints)
        for start in range(0, keys, 125):
            names = [b"/filler/%09d" % each for each in range(start, min(start + 125, keys))]
            puts = [etcd.RequestOp(request_put=etcd.PutRequest(key=name, value=(name * 6)[:100])) for name in names]
            await client.call("/etcdserverpb.KV/Txn", etcd.TxnRequest(success=puts))

    async def caught_up(self, copier: asyncio.subprocess.Process) -> None:
        client, began = self.client(self.ports), time.time()
        while True:
            status = etcd.MirrorStatus()
            with contextlib.suppress(Refused):  # The copier has not created the keyspace yet.
                status = await client.call(MIRROR_STATUS, etcd.MirrorStatusRequest())
            if status.phase == Phase.FOLLOWING and status.complete_at / 1000 > max(began, time.time() - 3):
                print(f"the mirror has caught up after {time.time() - began:.0f} s", flush=True)
                return
            assert copier.returncode is None, "the copier has ended"
            await asyncio.sleep(0.5)

    async def kill_a_switch(self) -> None:
        """Kill a switch as soon as it has stopped the source."""
        program = "from ostraka.mirror.comparison import Comparison; from ostraka.cli.__main__ import main"
        program += "; import os, sys; Comparison.of_stopped = lambda _: os.kill(os.getpid(), 9); main(sys.argv[1:])"
        words = ["mirror", "switch", "--endpoints", self.new.endpoints[0], "--from", self.old.endpoints[0]]
        words += ["--keyspace", self.keyspace, "--timeout", "20"]
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", program, *words, env=environment())
        self.push_async_callback(kill, process)
        assert await process.wait() == -9

    async def begin(self) -> None:
        """Start both clusters, and Kubernetes with its load."""
        self.old.start()
        for place in range(len(self.ports)):
            self.launch(place)
        self.new.await_ready()
        address = self.address = await self.enter_async_context(Proxy(self.old.endpoints[0], Random(0), 0))
        server = self.server = kubernetes.CustomResourceServer(
            self.directory / "kubernetes", [f"http://{address.endpoint}"]
        )
        self.push(await asyncio.to_thread(server.__enter__))
        churn = self.churn = await asyncio.to_thread(kubernetes.Churn, server)
        self.push_async_callback(asyncio.to_thread, churn.__exit__)

    async def move(self, has_faults: bool) -> float:
        """Returns the longest pause of the writers from the beginning of the last switch, in seconds."""
        address, churn = self.address, self.churn
        await self.caught_up(copier := await self.start("follow"))
        if has_faults:
            await kill(copier)
            for cluster in (self.old, self.new):
                cluster.nodes[-1].kill()
            self.old.launch(self.old.nodes[-1])
            self.launch(-1)
            await asyncio.sleep(20)  # Kubernetes compacts the changes that the mirror lacks.
            await self.caught_up(copier := await self.start("follow"))
            await self.kill_a_switch()
        await asyncio.to_thread(churn.advance, 200)
        async with self.client([address.endpoint]).lock("lock", ttl=LOCK_TTL) as lock:
            first = len(churn.acknowledged) - 1
            switch = await self.start("switch")
            assert await switch.wait() == 0
            address.redirect(self.ports[0])
            for node in self.old.nodes:
                node.kill()
            assert await (await self.start("finish")).wait() == await copier.wait() == 0
            await asyncio.sleep(LOCK_TTL + 2)
            owners = (await self.client(self.ports).range(prefix="lock/")).kvs
            assert [(each.key, each.create_revision) for each in owners] == [(lock.key, lock.token)]
            assert not lock.lost.is_set()
        await asyncio.to_thread(churn.advance, 200)
        pause = max(later - earlier for earlier, later in pairwise(at for at, _ in churn.acknowledged[first:]))
        print(f"the longest pause from the beginning of the last switch: {pause:.2f} s", flush=True)
        return pause


async def kill(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.kill()
    await process.wait()


async def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.soak.mirror", description="Kubernetes moves in from etcd.")
    parser.add_argument("--keys", type=int, default=10_000, help="number of additional keys")
    parser.add_argument("--nodes", type=int, default=3, help="members of each cluster")
    parser.add_argument("--no-faults", action="store_true", help="kill nothing")
    options = parser.parse_args()
    if reason := kubernetes.CustomResourceServer.missing():
        print(f"skipped: {reason}")
        return
    with tempfile.TemporaryDirectory(prefix="mirror-") as directory:
        async with Move(Path(directory), options.nodes) as move, asyncio.timeout(MAX_DURATION):
            await move.begin()
            await move.fill(options.keys)
            pause = await move.move(not options.no_faults)
            print(f"Kubernetes: {await asyncio.to_thread(move.churn.check)}")
            assert pause < MAX_PAUSE


if __name__ == "__main__":
    asyncio.run(main())
