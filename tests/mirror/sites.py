"""A source and its mirror as real processes, and faults during a switch."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.endpoints import Endpoints
from ostraka.client.connections.login import Login
from ostraka.database.mirror.actions import Phase, Switch
from ostraka.errors import OutcomeUnknown
from ostraka.mirror.clusters import Source, Target
from ostraka.mirror.copier import Copier
from ostraka.mirror.switch import Switchover
from tests.backup.etcd_tools import ETCD, cluster, tool
from tests.conftest import CONSENSUS
from tests.timeouts import FOR_BULK_WORK

MIRROR_MARKS = [
    pytest.mark.real("a copier between processes of etcd and Ostraka"),
    pytest.mark.skipif(CONSENSUS == "pbft", reason="a PBFT cluster can't be a mirror"),
]
WAIT = f"--timeout={FOR_BULK_WORK}"
PAUSE = 30  # The --max-pause of a switch that must succeed on a busy machine.


class Site(AsyncExitStack):
    """A source, and a new Ostraka that accepts only small requests. `old` and `new` are their clients."""

    def __init__(self, directory, source=ETCD, flags=()):
        super().__init__()
        self.source = self.enter_context(cluster(directory / "old", 1, source, ["--bcrypt-cost", "4", *flags]))
        self.mirror = self.enter_context(cluster(directory / "new", flags=["--max-request-bytes", "100000"]))
        self.lines = []

    async def __aenter__(self):
        self.source.start()
        self.mirror.start()
        self.old, self.new = self.client(self.source.endpoints), self.client(self.mirror.endpoints)
        return self

    def client(self, endpoints, user="root", password="secret"):
        return self.push_async_exit(AsyncClient(endpoints, timeout=FOR_BULK_WORK, user=user, password=password))

    def copier(self, source=None, mirror=None):
        sides = [source or self.source.endpoints, mirror or self.mirror.endpoints]
        theirs, ours = [Calls(Endpoints(each, None), 30, lambda: None, Login("root", "secret")) for each in sides]
        for each in (theirs, ours):
            self.push_async_callback(each.close)
        return Copier(Source(theirs), Target(ours), self.lines.append)

    def follow(self, *endpoints):
        task = asyncio.create_task(self.copier(*endpoints).follow())
        self.push_async_callback(stop, task)
        return task

    def etcdctl(self, *lines):
        for line in lines:
            tool("etcdctl", "--endpoints", self.source.endpoints[0], "--user", "root:secret", *line.split())

    async def grant(self, lease, ttl):
        await self.old.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=lease, TTL=ttl))

    async def equal(self, *followers):
        target, revision = self.copier().target, (await self.old.range("k")).revision
        while (await target.read_status()).phase < Phase.FOLLOWING or target.revision < revision:
            assert not [each.result() for each in followers if each.done()]
            await asyncio.sleep(0.05)
        theirs, ours = [await each.range(prefix="", revision=revision) for each in (self.old, self.new)]
        assert theirs.kvs == ours.kvs


def client(site, endpoints, keyspace, user="root"):
    made = AsyncClient(endpoints, timeout=FOR_BULK_WORK, keyspace=keyspace, user=user, password="secret")
    return site.push_async_exit(made)


async def stop(task):
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr("ostraka.mirror.copier.POLL_INTERVAL", 0.2)


async def lose_reply(send, action):
    await send(action)
    raise OutcomeUnknown("lost")


def switch_with(copier, fault, max_pause=30):
    """A switch that calls `fault` in place of opening the mirror."""
    send = copier.target.send
    copier.target.send = lambda action: fault(send, action) if isinstance(action, Switch) else send(action)
    return Switchover(copier, max_pause).run()


async def run(cluster, line):
    return await asyncio.to_thread(main, [*line.split(), WAIT, "--endpoints", *cluster.endpoints])
