"""An operator's mishaps with real directories and sockets, and the ways out that the messages name."""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from ostraka.cli.__main__ import main
from ostraka.database.cluster import lineage
from ostraka.harness.cluster import free_ports
from ostraka.server.process import bootstrap
from ostraka.server.process.server import Server, hello_of
from ostraka.transport import tcp
from tests.timeouts import WHILE_STARTING

from .test_data_nodes import flags, patient_forwarding, prepare  # noqa: F401
from .test_listener import TEST_TIMEOUT, in_loop


class Machines(AsyncExitStack):
    """Servers by name. Each keeps its flags."""

    def __init__(self, directory, capsys):
        super().__init__()
        self.directory, self.capsys, self.flags, self.servers, self.runs = directory, capsys, {}, {}, {}
        self.push_async_callback(lambda: self.stop(*self.servers))

    def flag(self, name, flag):
        own = self.flags.setdefault(
            name, flags(self.directory, name, "--heartbeat-interval=20", "--election-timeout=200")
        )
        return next(each.partition("=")[2] for each in own if each.startswith(f"--{flag}="))

    def url(self, name):
        return self.flag(name, "listen-client-urls")

    def peers(self, *names):
        return ",".join(f"{each}={self.flag(each, 'listen-peer-urls')}" for each in names)

    async def launch(self, name, *more):
        self.url(name)
        joins = [f"--join={self.url('m')}"] if name.startswith("d") else []
        config, joined = await prepare([*self.flags[name], *joins, *more])
        if bootstrap.must_join(config):
            joined = await bootstrap.join(config, hello_of(config))
        server = self.servers[name] = Server(asyncio.get_running_loop(), config, joined)
        self.runs[name] = asyncio.create_task(server.run())
        return server

    async def start(self, name, *more):
        server = await self.launch(name, *more)
        await until(lambda: server.serves_clients.is_set() and lineage.present(server.group.table).identity)
        return server

    async def stop(self, *names):
        for name in names:
            server = self.servers.pop(name)
            server.stop()
            await self.runs.pop(name)
            server.close()
        await asyncio.sleep(0.01)  # Sockets close in a later turn.

    async def run(self, line, at="m", code=0):
        """The output of a command."""
        where = [f"--endpoints={self.url(at)}", f"--timeout={WHILE_STARTING}"] if at else []
        self.capsys.readouterr()
        ended = await asyncio.to_thread(main, [*shlex.split(line), *where])
        printed = "".join(self.capsys.readouterr())
        assert code in (None, ended), printed
        return printed

    async def refuses(self, name, keyspace="orders"):
        await until(lambda: self.servers[name].host.suspension)
        headers = {"Grpc-Metadata-Ostraka-Keyspace": keyspace} if keyspace else {}
        for method, more in (("put", ""), ("range", ', "serializable": true')):
            request = Request(f"{self.url(name)}/v3/kv/{method}", f'{{"key": "aw=="{more}}}'.encode(), headers)
            with pytest.raises(HTTPError) as refused:
                await asyncio.to_thread(build_opener(ProxyHandler({})).open, request)
            with refused.value as answer:
                assert b"has suspended its service" in answer.read()

    async def fill(self):
        """Start the member m with a keyspace and a bucket. Copy it, and move both to the data node d."""
        await self.start("m")
        await self.run("keyspace create orders --sharded --groups 1 --replicas 1")
        await self.run("bucket create cart --type set --replicas 1 --read 1 --write 1 --durable-write 1")
        await self.run("put k older --keyspace orders")
        await self.stop("m")
        shutil.copytree("m", "copy")
        await self.start("m")
        await self.start("d")
        await until(lambda: len((ring := self.servers["m"].buckets.known().ring).members) == 2 and not ring.before)
        await self.run("node drain m")
        await self.run("put k latest --keyspace orders")
        await self.run("bucket add cart alice pear")
        await self.stop("d", "m")

    async def load(self, printed):
        """Run the commands that `recover` has printed, and find all data."""
        for line in re.findall(r"ostraka ((?:keyspace|bucket) .*)", printed):
            await self.run(line)
        assert "latest" in await self.run("get k --keyspace orders")
        assert "pear" in await self.run("bucket get cart alice")


async def until(condition):
    async with asyncio.timeout(TEST_TIMEOUT):
        while not condition():
            await asyncio.sleep(0.01)


def recover(line, code=0):
    """In another process, since it locks the directories until it ends."""
    command = [sys.executable, "-m", "ostraka", "recover", *line.split()]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ended.returncode == code, ended
    return ended.stdout + ended.stderr


@pytest.fixture
def machines(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tcp, "CONNECT_BACK_DELAY", 0.2)
    return Machines(tmp_path, capsys)


@in_loop
async def test_all_data_is_saved_after_the_member_has_lost_its_latest_directory(machines):
    async with machines:
        await machines.fill()
        for name in ("d", "copy"):
            shutil.copytree(name, f"{name}2")

        # It starts from an older copy.
        await machines.start("m", "--data-dir=copy")
        await machines.start("d")
        await machines.refuses("m")
        await machines.refuses("d")
        for command in ("nodes", "doctor"):
            assert "lack a part of the history of d," in await machines.run(command, code=None)
        await machines.stop("m", "d")
        printed = recover("copy d --save-keyspaces saved --data-dir recovered")

        # The old data node is forgotten after that recovery.
        await machines.start("m", "--data-dir=recovered")
        await machines.start("d", "--data-dir=d2")
        await machines.refuses("d")
        await machines.load(printed)
        await machines.stop("m", "d")

        # It starts empty.
        await machines.start("m", "--data-dir=empty")
        await machines.start("d")
        await until(lambda: machines.servers["m"].host.problems)
        assert "are refused: d" in await machines.run("doctor", code=1)
        await machines.stop("m", "d")
        assert "once for d, and once for empty" in recover("empty d", code=1)
        printed = recover("d --save-keyspaces saved2")
        await machines.start("m", "--data-dir=empty")
        await machines.load(printed)
        await machines.start("d", "--data-dir=d3")
        await machines.stop("m", "d")

        # The operator wants the older state.
        member = await machines.start("m", "--data-dir=copy2")
        await machines.start("d")
        await until(lambda: lineage.forked_nodes(member.group.table))
        await machines.run("node remove d")
        assert "older" in await machines.run("get k --keyspace orders")


@in_loop
async def test_members_that_are_restored_one_by_one_refuse_a_member_of_an_earlier_restore(machines):
    cluster = f"--initial-cluster={machines.peers('a', 'b', 'c')}"

    async def restore(*names):
        for name in names:
            own = f"--name={name} --initial-advertise-peer-urls={machines.flag(name, 'listen-peer-urls')}"
            await machines.run(f"snapshot restore backup.db --data-dir={name} {own} {cluster}", at="")
        started = await asyncio.gather(*[machines.start(name, cluster) for name in names])
        [identity] = {lineage.present(each.group.table).identity for each in started}
        return identity

    async with machines:
        await machines.start("m")
        await machines.run("put k saved")
        await machines.run("snapshot save backup.db")
        first = await restore("a", "c")
        await machines.run("put k forgotten", at="c")
        await machines.stop("m", "a", "c")
        shutil.rmtree("a")
        assert await restore("a", "b") != first
        await machines.launch("c", cluster)
        await machines.refuses("c", keyspace="")
        await machines.stop("c")
        shutil.rmtree("c")
        await restore("c")
        assert "saved" in await machines.run("get k", at="c")


@in_loop
async def test_a_founder_that_starts_empty_beside_its_grown_cluster_serves_nothing(machines):
    async def add(name, *others):
        line = f"member add {name} --peer-urls {machines.flag(name, 'listen-peer-urls')}"
        await machines.run(line, at=others[0])
        await machines.start(
            name, f"--initial-cluster={machines.peers(name, *others)}", "--initial-cluster-state=existing"
        )

    async with machines:
        founder = await machines.start("m")
        await machines.run("put k kept")
        await add("b", "m")
        await add("c", "m", "b")
        await machines.stop("m", "b", "c")
        await machines.start("m", "--data-dir=empty")
        await asyncio.gather(machines.start("b"), machines.start("c"))
        await machines.refuses("m", keyspace="")
        await machines.stop("m")
        await machines.run(f"member remove {founder.member.id:x}", at="b")
        shutil.rmtree("m")
        await add("m", "b", "c")
        assert "kept" in await machines.run("get k")


@in_loop
async def test_a_clone_stops_and_is_reported(machines):
    async with machines:
        await machines.start("m")
        await machines.start("d")
        await machines.stop("d")
        shutil.copytree("d", "clone")
        original = await machines.start("d")
        await until(lambda: original.group.leader)
        client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))  # In place of another machine.
        machines.flags["d2"] = [*machines.flags["d"], f"--listen-client-urls={client}", f"--listen-peer-urls={peer}"]
        clone = await machines.launch("d2", "--data-dir=clone")
        await until(clone.outcome.done)
        assert "is a clone" in clone.outcome.result() and not original.outcome.done()
        assert "a clone of d was refused" in await machines.run("doctor", code=1)
