"""An operator's mishaps with real directories and sockets, and the ways out that the messages name."""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from ostraka.database.cluster import lineage
from ostraka.transport.peers import tcp
from tests.server.forwarded_calls import patient_forwarding  # noqa: F401
from tests.server.machines import Machines, add_member, kill, new_url, ostraka, start, until
from tests.server.running import complaint

pytestmark = pytest.mark.medium


@pytest.fixture(autouse=True)
def quick_calls(monkeypatch):
    for name in ("CONNECT_BACK_DELAY", "MAX_RETRY_DELAY"):
        monkeypatch.setattr(tcp, name, 0.2)


async def doctor(*machines):
    return await complaint("doctor", "--endpoints", ",".join(each.url for each in machines))


async def assert_refuses(machine, keyspace=""):
    """In JSON, since a client would try again until its timeout."""
    await until(lambda: machine.server.host.suspension)
    headers = {"Grpc-Metadata-Ostraka-Keyspace": keyspace} if keyspace else {}
    for method, more in (("put", ""), ("range", ', "serializable": true')):
        request = Request(f"{machine.url}/v3/kv/{method}", f'{{"key": "aw=="{more}}}'.encode(), headers)
        with pytest.raises(HTTPError) as refused:
            await asyncio.to_thread(build_opener(ProxyHandler({})).open, request)
        with refused.value as answer:
            assert b"has suspended its service" in answer.read()


async def start_with(machine, directory):
    machine.directory = machine.directory.with_name(directory)
    await machine.start()


def copy(machine, name):
    shutil.copytree(machine.directory, machine.directory.with_name(name))


async def outdate_a_copy(machines):
    """Copy a member with a keyspace and a bucket. Then move both to a data node, change them, and stop all."""
    [member] = await machines.found(1)
    await member.command("keyspace", "create", "orders", "--sharded", "--groups=1", "--replicas=1")
    await member.command("bucket", "create", "cart", "--type=set", "--replicas=1")
    await member.put(keyspace="orders")
    await member.kill()
    copy(member, "older")
    copy(member, "older2")
    await member.start()
    node = await machines.join("d", member)
    await until(lambda: node.id in member.server.node.buckets.known().ring.holders)
    await member.command("node", "drain", member.name)
    await member.put("latest", keyspace="orders")
    await member.command("bucket", "add", "cart", "alice", "pear")
    await node.flush()
    await kill(member, node)
    return member, node


async def assert_restores_all(member, printed):
    """Run the commands that `recover` has printed."""
    for line in re.findall(r"ostraka ((?:keyspace|bucket) .*)", printed):
        await member.command(*shlex.split(line))
    assert await member.has("latest", keyspace="orders")
    assert "pear" in await member.command("bucket", "get", "cart", "alice")


@pytest.mark.slow
async def test_all_data_is_saved_after_the_member_has_lost_its_latest_directory(tmp_path):
    async with Machines(tmp_path) as machines:
        member, node = await outdate_a_copy(machines)
        copy(node, "forgotten")

        # It starts from an older copy.
        await start_with(member, "older")
        await node.start()
        await assert_refuses(member, "orders")
        await assert_refuses(node, "orders")
        for printed in (await member.command("nodes"), await doctor(member)):
            assert "lack a part of the lineage of d," in printed and "partition" not in printed
        await kill(member, node)
        targets = f"--save-keyspaces={tmp_path / 'saved'}", f"--data-dir={tmp_path / 'recovered'}"
        printed = await ostraka("recover", member.directory, node.directory, *targets)

        # The old data node is forgotten after that recovery.
        await start_with(member, "recovered")
        await start_with(node, "forgotten")
        await assert_refuses(node, "orders")
        await assert_restores_all(member, printed)
        await kill(member, node)

        # The operator wants the older state.
        await start_with(member, "older2")
        await node.start()
        await until(lambda: lineage.forked_nodes(member.server.group.table))
        await member.command("node", "remove", "d")
        assert await member.has(keyspace="orders")
        await kill(member, node)

        # It starts empty.
        await start_with(member, "empty")
        await node.start()
        await until(lambda: member.server.host.problems)
        assert "are refused: d" in await doctor(member)
        await member.flush()
        await kill(member, node)
        assert f"once for {node.directory}, and" in await complaint("recover", member.directory, node.directory)
        printed = await ostraka("recover", node.directory, f"--save-keyspaces={tmp_path / 'saved2'}")
        await member.start()
        await assert_restores_all(member, printed)
        await start_with(node, "new")


@pytest.mark.slow
async def test_members_that_are_restored_one_by_one_refuse_a_member_of_an_earlier_restore(tmp_path):
    async def write(*members):
        for each in members:
            shutil.rmtree(each.directory, ignore_errors=True)
            own = f"--name={each.name}", f"--data-dir={each.directory}", f"--initial-advertise-peer-urls={each.peer}"
            await ostraka("snapshot", "restore", tmp_path / "backup.db", *own, *each.flags)

    async def restore(*members):
        await write(*members)
        await start(*members)
        [identity] = {lineage.current(each.server.group.table).identity for each in members}
        return identity

    async with Machines(tmp_path) as machines:
        [lost] = await machines.found(1)
        await lost.command("snapshot", "save", tmp_path / "backup.db")
        await lost.kill()
        first, second, forgotten = machines.plan(3)
        identity = await restore(first, forgotten)
        await forgotten.put("later")
        await kill(first, forgotten)
        assert await restore(first, second) != identity
        await forgotten.launch()
        await assert_refuses(forgotten)
        await forgotten.kill()
        await restore(forgotten)
        assert await forgotten.has() and not await forgotten.has("later")

        # Now it runs before the restored members.
        await kill(first, second)
        await write(first)
        assert "stop all members of the earlier restore" in await first.refusal()
        await forgotten.kill()
        await write(forgotten)
        await start(first, forgotten)
        assert await first.has()


async def test_a_founder_that_starts_empty_beside_its_grown_cluster_serves_nothing(tmp_path):
    async with Machines(tmp_path) as machines:
        [founder], others = await machines.found(1), [machines.new("b"), machines.new("c")]
        for each in others:
            await add_member(founder, each)
        await kill(founder, *others)
        await start_with(founder, "empty")
        await start(*others)
        await assert_refuses(founder)
        await until(lambda: all("another lineage" in str(each.server.host.problems) for each in (founder, *others)))
        await founder.kill()
        await others[0].command("member", "remove", f"{founder.id:x}")
        founder.directory = tmp_path / "new"
        await add_member(others[0], founder)
        assert await founder.has()


async def test_an_empty_founder_and_a_member_without_a_majority_both_report_their_meeting(tmp_path):
    async with Machines(tmp_path) as machines:
        [founder], other = await machines.found(1), machines.new("b")
        await add_member(founder, other)
        await other.flush()
        await kill(founder, other)
        await start_with(founder, "empty")
        await other.launch()
        await until(lambda: all("another lineage" in str(each.server.host.problems) for each in (founder, other)))


async def test_a_clone_stops_and_is_reported(tmp_path):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        original = await machines.join("d", member)
        await original.kill()
        copy(original, "clone")
        await original.start()
        await until(lambda: original.server.group.leader)
        clone = machines.new("d", *original.flags, f"--listen-peer-urls={new_url()}")  # In place of another machine.
        clone.directory, clone.peer = tmp_path / "clone", original.peer
        assert "is a clone" in await clone.refusal()
        assert "a clone of d was refused" in await doctor(member) and await original.has()
        await original.kill()
        await clone.start()
        await until(lambda: clone.server.group.leader)
        await original.start()
        assert "is a clone" in await clone.ended() and await original.has(), "the peer URL counts before the age"
        assert await (await machines.join("d2", member)).has()
