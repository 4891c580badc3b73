"""Servers in one event loop, with real disks, and the things that an operator does to them."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

from ostraka.client import AsyncClient
from ostraka.database import commands as c
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import free_ports
from ostraka.server.joining import bootstrap
from ostraka.server.joining.discovery import discover
from ostraka.server.process.server import Server, hello_of
from ostraka.transport.keys import make_keys
from tests.timeouts import WHILE_STARTING

from .forwarded_calls import prepare
from .running import run_command


def new_url():
    return f"http://127.0.0.1:{free_ports(1)[0]}"


async def until(condition):
    async with asyncio.timeout(WHILE_STARTING):
        while not condition():
            await asyncio.sleep(0.005)


async def ostraka(*words):
    """Run a command that must succeed. Returns its output."""
    ended = await run_command(*words)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


class Machine:
    """The flags and the data directory of a server, and the server while it runs."""

    def __init__(self, directory, name, flags):
        self.name, self.directory, self.flags = name, directory / name, list(flags)
        self.url, self.peer = new_url(), new_url()
        self.server = self._running = None

    async def launch(self):
        own = [
            f"--name={self.name}",
            f"--data-dir={self.directory}",
            "--heartbeat-interval=20",
            "--election-timeout=200",
        ]
        own += [f"--{kind}-client-urls={self.url}" for kind in ("listen", "advertise")]
        own += [f"--{kind}-peer-urls={self.peer}" for kind in ("listen", "initial-advertise")]
        config, joined = await prepare([*own, *self.flags])
        if config.asks_before_start and bootstrap.is_new(config):
            joined = await discover(config, hello_of(config))
        elif bootstrap.must_join(config) and not joined:
            joined = await bootstrap.join(config, hello_of(config))
        self.server = Server(asyncio.get_running_loop(), config, joined)
        self.id = self.server.member.id
        self._running = asyncio.create_task(self._run(self.server))

    async def _run(self, server):
        try:
            return await server.run()
        finally:
            server.close()
            await asyncio.sleep(0.01)  # Sockets close in a later turn.

    async def serving(self):
        await until(lambda: self.server.serves_clients.is_set() or self._running.done())
        assert not self._running.done(), self._running.result()

    async def start(self):
        await self.launch()
        await self.serving()

    async def ended(self):
        """Wait until the server stops by itself. Returns the reason."""
        await until(self._running.done)
        return self._running.result()

    async def refusal(self):
        """Start a server that will not run. Returns the reason."""
        try:
            await self.launch()
        except OstrakaError as error:
            return str(error)
        return await self.ended()

    async def kill(self):
        if self._running is not None:
            self.server.stop("killed")
            await self._running

    async def flush(self):
        flushed = asyncio.Event()
        self.server.host.flusher.flush(flushed.set)
        await flushed.wait()

    async def restore(self, backup):
        own = f"--name={self.name}", f"--data-dir={self.directory}", f"--initial-advertise-peer-urls={self.peer}"
        flags = [each for each in self.flags if not each.startswith(("--heartbeat", "--election"))]
        await ostraka("snapshot", "restore", backup, *own, *flags)

    async def command(self, *words):
        return await ostraka(*words, f"--endpoints={self.url}", f"--timeout={WHILE_STARTING}")

    def client(self, **options):
        return AsyncClient(self.url, timeout=WHILE_STARTING, **options)

    async def put(self, key="key", **options):
        async with self.client(**options) as client:
            await client.put(key, "value")

    async def has(self, key="key", **options):
        async with self.client(**options) as client:
            return await client.get(key) is not None


class Machines(AsyncExitStack):
    """Makes machines, and kills them at its end. `flags` are for all of them."""

    def __init__(self, directory, *flags):
        super().__init__()
        self.directory, self.flags = directory, flags

    def new(self, name, *flags):
        machine = Machine(self.directory, name, [*self.flags, *flags])
        self.push_async_callback(machine.kill)
        return machine

    def plan(self, count):
        """The first members of a cluster, before their start."""
        members, keys = [self.new(f"m{number}") for number in range(count)], self.directory / "keys"
        for each in members:
            each.flags.append("--initial-cluster=" + ",".join(f"{other.name}={other.peer}" for other in members))
        if "--consensus=pbft" in self.flags:
            make_keys(keys, [each.name for each in members])
            for each in members:
                each.flags += [f"--node-key={keys / each.name}.key", f"--cluster-keys={keys / 'cluster.pub'}"]
                each.flags += ["--heartbeat-interval=200", "--election-timeout=1000"]  # One core signs for all.
        return members

    async def found(self, count):
        """The running members of a new cluster, which has one key."""
        members = self.plan(count)
        await start(*members)
        await members[0].put()
        return members

    async def join(self, name, member, *flags):
        node = self.new(name, f"--join={member.url}", *flags)
        await node.start()
        return node


async def start(*machines):
    for each in machines:
        await each.launch()
    for each in machines:
        await each.serving()


async def kill(*machines):
    await asyncio.gather(*[each.kill() for each in machines])


async def restored(machines, count, *flags):
    """Members whose first state is in no log, as in any cluster that has written much."""
    source = machines.new("source")
    await source.start()
    await source.put()
    await source.command("snapshot", "save", backup := machines.directory / "backup.db")
    await source.kill()
    members = machines.plan(count)
    for each in members:
        await each.restore(backup)
        each.flags += flags
    await start(*members)
    return members


async def add_member(member, new):
    """Add a member, and start it with the flags that the command prints."""
    printed = await member.command("member", "add", new.name, f"--peer-urls={new.peer}")
    new.flags += printed.partition("flags:")[2].replace("\\", "").split()
    await new.start()


async def keyspace_on(node, member):
    """Create the keyspace `orders` with one key. This data node has the only copy."""
    await member.command("node", "drain", member.name)
    await member.command("keyspace", "create", "orders", "--sharded", "--groups=1", "--replicas=1")
    assert {each.nodes for each in member.server.group.query(c.ListPlacements()).groups.values()} == {(node,)}
    await member.put(keyspace="orders")
