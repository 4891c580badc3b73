"""Servers keep their data when their addresses, or the names of other servers, change."""

from __future__ import annotations

import shutil
import socket

import pytest

from ostraka.cli.serve.command import configure
from ostraka.database import commands as c
from ostraka.database.commands import ListPlacements
from ostraka.errors import ConfigurationError
from ostraka.harness.cluster import free_ports
from tests.server.machines import Machines, keyspace_on, kill, new_url, start, until

pytestmark = pytest.mark.medium


async def test_a_data_node_moves_before_or_after_the_command(tmp_path, caplog):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        node = await machines.join("d", member)
        await keyspace_on(node.id, member)

        await node.kill()
        node.peer = new_url()
        await node.launch()
        await member.command(*caplog.text.partition("run `ostraka ")[2].partition("`")[0].split())
        await node.serving()
        assert await member.has(keyspace="orders")

        node.peer = new_url()
        await member.command("node", "update", "d", f"--peer-urls={node.peer}")
        assert f"{node.peer} now: start it there" in await node.ended()
        await member.kill()
        await node.start()
        assert await node.has(keyspace="orders")


async def test_a_copy_at_another_address_calls_nobody_and_an_outdated_one_undoes_no_move(tmp_path):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        node = await machines.join("d", member)
        await node.flush()
        await node.kill()
        copy = machines.new("copy", *node.flags, "--name=d")
        shutil.copytree(node.directory, copy.directory, ignore=shutil.ignore_patterns("reserve"))
        await copy.launch()
        await node.start()
        assert await node.has()
        assert not copy.server.host.connected and "ostraka node update" in copy.server.member.unready

        await node.kill()
        await copy.kill()
        await member.command("node", "update", "d", f"--peer-urls={copy.peer}")
        node.flags.append("--zone=other")
        assert "start it there" in await node.refusal()
        assert member.server.group.query(c.FindNode(node.id)).peer_urls == (copy.peer,)


async def test_two_data_nodes_swap_their_addresses(tmp_path):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        one, other = [await machines.join(name, member) for name in ("one", "other")]
        await kill(one, other)
        one.peer, other.peer = other.peer, one.peer
        with pytest.raises(AssertionError, match="first give one of the nodes an unused URL"):
            await member.command("node", "update", "one", f"--peer-urls={one.peer}")
        for name, url in (("one", new_url()), ("other", other.peer), ("one", one.peer)):
            await member.command("node", "update", name, f"--peer-urls={url}")
        await start(one, other)
        assert await one.has() and await other.has()


def nodes_with_groups(member):
    """The nodes that hold a group which is not moving."""
    placements = member.server.group.query(ListPlacements()).groups.values()
    return {node for placement in placements if not placement.is_changing for node in placement.nodes}


@pytest.mark.slow
@pytest.mark.real("the worker processes of a server")
async def test_further_processes_follow_their_server(tmp_path):
    patient = "--heartbeat-interval=300", "--election-timeout=3000"
    async with Machines(tmp_path, *patient, "--processes=2", f"--process-peer-port={free_ports(1)[0]}") as machines:
        [member] = await machines.found(1)
        await until(lambda: member.server.host.connected)
        await member.command("keyspace", "create", "orders", "--sharded", "--groups=2", "--replicas=1", "--split=b")
        # On a busy machine, one process may be in quarantine now. It then gets its group afterwards.
        await until(lambda: len(nodes_with_groups(member)) == 2)
        await member.put(keyspace="orders")  # This key needs both groups, since the first one is the ledger.
        with pytest.raises(AssertionError, match="update the first process"):
            await member.command("node", "update", "m0.2", f"--peer-urls={new_url()}")
        member.peer = new_url()
        await member.command("member", "update", member.name, f"--peer-urls={member.peer}")
        await member.kill()
        member.flags += [f"--initial-cluster=m0={member.peer}", f"--process-peer-port={free_ports(1)[0]}"]
        await member.start()
        assert await member.has(keyspace="orders")


async def test_only_the_first_start_needs_a_name_of_join_to_resolve(tmp_path, monkeypatch):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        node = await machines.join("d", member)

    def resolve(host, *arguments, real=socket.getaddrinfo, **options):
        if host == "gone":
            raise socket.gaierror("unknown name")
        return real(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    flags = ["--join=http://gone:2379", f"--listen-peer-urls={node.peer.replace('127.0.0.1', '0.0.0.0')}"]
    for more in (f"--data-dir={node.directory}", "--join=http://gone:2379,http://localhost:2379"):
        assert configure([*flags, more], {})[0].initial_advertise_peer_urls == (node.peer,)
    with pytest.raises(ConfigurationError, match="no route to http://gone"):
        configure(flags, {})
