"""Data moves between members on RocksDB and on SQLite: in Raft's snapshots, in backups, and as the manual says."""

import asyncio
import json
import re
import shlex
import shutil
import subprocess
import sys
from random import Random

import aetcd
import pytest

import ostraka
from ostraka.cli.__main__ import main
from ostraka.harness.cluster import SERVE, Cluster
from tests.backup.etcd_tools import TOOLS
from tests.process.conftest import STEADY
from tests.process.disks import lying_server
from tests.process.recorder import leader, leader_of, until
from tests.releases import ROOT
from tests.stores import needs_rocksdb, prefix_for, store_of

pytestmark = [pytest.mark.slow, needs_rocksdb]

DIRECTIONS = [("RocksDB", "SQLite"), ("SQLite", "RocksDB")]
VALUES = {b"key%02d" % number: Random(number).randbytes(20_000 if number % 10 == 0 else 200) for number in range(60)}


class MixedCluster(Cluster):
    """Three members with short logs, each on a Python that gives it its own store."""

    def __init__(self, directory, *stores):
        super().__init__(directory, 3, consensus="raft", flags=[*STEADY, "--auto-join"])
        self.stores = dict(zip(("n1", "n2", "n3"), stores, strict=True))

    def launch(self, node, flags=()):
        server = (*prefix_for(self.stores[node.name]), "env", f"{lying_server.COMPACTS}=yes", *lying_server.SERVER)
        node.launch([*server, *self.node_flags(node), *self.flags, *flags])

    def check_data(self, expected):
        """Each member has its store, and the same keys and hash."""
        assert {node.name: store_of(node.data) for node in self.nodes} == self.stores
        for node in self.nodes:
            assert asyncio.run(read(node)) == expected
        replies = json.loads(etcdctl(self.nodes, "endpoint", "hashkv", "-w", "json"))
        assert len(replies) == 3 and len({reply["HashKV"]["hash"] for reply in replies}) == 1

    def let_lead(self, node):
        members = json.loads(etcdctl([leader(self)], "member", "list", "-w", "json"))["members"]
        [number] = [member["ID"] for member in members if member["name"] == node.name]
        etcdctl([leader(self)], "move-leader", f"{number:x}")
        until(lambda: leader_of(self.nodes) is node, "the target leads", self)


def etcdctl(nodes, *words):
    endpoints = ",".join(node.endpoint for node in nodes)
    command = [TOOLS / "etcdctl", f"--endpoints={endpoints}", "--command-timeout=20s", *words]
    return subprocess.check_output(command, text=True)


async def write(node, values):
    async with aetcd.Client(port=node.address.client) as client:
        for key, value in values.items():
            await client.put(key, value)


async def read(node):
    async with aetcd.Client(port=node.address.client) as client:
        return {pair.key: pair.value for pair in await client.get_prefix(b"key")}


def installed_snapshots(node):
    return float(re.search(r"(?m)^ostraka_snapshots_installed_total\S* (.*)", node.fetch("/metrics")[1])[1])


@pytest.mark.parametrize(("most", "other"), DIRECTIONS)
def test_a_mixed_cluster_exchanges_snapshots_and_backups(most, other, tmp_path):
    with MixedCluster(tmp_path / "old", most, most, other) as cluster:
        cluster.start()
        first, second, third = cluster.nodes
        cluster.let_lead(first)
        third.kill()
        asyncio.run(write(first, VALUES))
        until(lambda: not any((node.data / "wal-0000000000000001").exists() for node in (first, second)), "short logs")
        cluster.launch(third)
        cluster.await_ready()
        cluster.check_data(VALUES)
        assert installed_snapshots(third)

        # The manual's conversion of one member.
        second.kill()
        shutil.move(second.data, tmp_path / "moved away")
        cluster.stores[second.name] = other
        cluster.launch(second)
        cluster.await_ready()
        cluster.check_data(VALUES)

        assert main(["backup", "save", str(tmp_path / "backup"), "--endpoints", first.endpoint]) == 0
        etcdctl([third], "snapshot", "save", tmp_path / "snapshot.db")

    with MixedCluster(tmp_path / "from backup", other, most, other) as cluster:
        cluster.start()
        assert main(["backup", "restore", str(tmp_path / "backup"), "--endpoints", cluster.endpoints[0]]) == 0
        cluster.check_data(VALUES)

    with MixedCluster(tmp_path / "from snapshot", most, other, most) as cluster:
        members = ",".join(f"{node.name}={node.peer_url}" for node in cluster.nodes)
        for node in cluster.nodes:
            restore = [*SERVE[:-1], "snapshot", "restore", tmp_path / "snapshot.db", "--initial-cluster", members]
            member = ["--name", node.name, "--data-dir", node.data, "--initial-advertise-peer-urls", node.peer_url]
            member += ["--initial-cluster-token", "loopback"]
            subprocess.run([*prefix_for(cluster.stores[node.name]), *restore, *member], check=True)
        cluster.start()
        etcdctl(cluster.nodes, "put", "key", "new")
        cluster.check_data({**VALUES, b"key": b"new"})


def conversion_steps():
    page = (ROOT / "docs/reference/restores.md").read_text()
    section = page.partition("## Convert a directory")[2].partition("\n## ")[0]
    return re.findall(r"[Rr]un `(.*?)`", section)


def shell_in(directory, old, new):
    """Runs scripts in a directory with the manual's two virtual environments, which give these stores."""
    for name, store in (("old", old), ("new", new)):
        program = directory / name / "bin" / "ostraka"
        program.parent.mkdir(parents=True)
        program.write_text(f'#!/bin/sh\nexec {shlex.join([*prefix_for(store), sys.executable])} -m ostraka "$@"\n')
        program.chmod(0o755)
    return lambda script: subprocess.check_output(["sh", "-ec", script], cwd=directory, text=True)


@pytest.mark.parametrize(("old", "new"), DIRECTIONS)
def test_the_manuals_steps_convert_a_directory(old, new, tmp_path):
    shell = shell_in(tmp_path, old, new)
    shell("old/bin/ostraka put a 1 --endpoints ./data")
    with ostraka.connect(tmp_path / "data") as client:  # This Python has rocksdict, but the directory keeps its store.
        for key, value in VALUES.items():
            client.put(key, value)
    assert store_of(tmp_path / "data") == old

    shell("\n".join(conversion_steps()))
    assert shell("new/bin/ostraka get a --endpoints ./data") == "a\n1\n"
    assert (store_of(tmp_path / "data.old"), store_of(tmp_path / "data")) == (old, new)
    with ostraka.connect(tmp_path / "data") as client:
        assert {pair.key: pair.value for pair in client.get_prefix("key").kvs} == VALUES


def test_the_manuals_steps_convert_a_member_with_a_name(tmp_path):
    def server(environment):
        command = [str(tmp_path / environment / "bin" / "ostraka"), "serve"]
        return Cluster(tmp_path, 1, consensus="raft", command=command, flags=["--data-dir", str(tmp_path / "data")])

    shell, (save, move, restore) = shell_in(tmp_path, "RocksDB", "SQLite"), conversion_steps()
    with server("old") as cluster:
        cluster.start()
        etcdctl(cluster.nodes, "put", "a", "1")
        shell(save)
    shell(move)
    with server("new") as cluster:
        cluster.start()
        shell(restore)
        assert etcdctl(cluster.nodes, "get", "a") == "a\n1\n" and store_of(tmp_path / "data") == "SQLite"
