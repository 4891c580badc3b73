"""Servers whose logs have lost their ends never serve without the lost writes, and `recover` saves the rest."""

from __future__ import annotations

import shutil

import pytest

from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.buckets.state.data import MIN_OPEN_BYTES
from ostraka.client.buckets import plain
from ostraka.model.ids import BUCKETS
from ostraka.storage.identity import RECOVER_ADVICE
from ostraka.storage.log.log_directory import log_directory
from tests.advice.recovery import recover
from tests.server.machines import Machines, kill, ostraka, start, until

pytestmark = pytest.mark.medium


SHORTENED = "the log ends here"


def cut_before(machine, key):
    [path] = log_directory(machine.directory).glob("wal-*")
    data = path.read_bytes()
    path.write_bytes(data[: data.index(key.encode())])


async def test_a_single_member_with_a_log_directory_refuses_to_start(tmp_path):
    async with Machines(tmp_path) as machines:
        member = machines.new("m", f"--wal-dir={tmp_path / 'log'}")
        await member.start()
        await member.put()
        await member.kill()
        table = member.directory / "table"
        earlier_table = shutil.copytree(table, tmp_path / "earlier")
        await member.start()
        await member.put("later")
        await member.kill()
        shutil.rmtree(table)  # A flush may have saved the last write there, and then nothing would be lost.
        shutil.move(earlier_table, table)
        cut_before(member, "later")
        refusal = await member.refusal()
        assert SHORTENED in refusal and RECOVER_ADVICE in refusal
        with pytest.raises(AssertionError, match=SHORTENED) as verified:
            await ostraka("wal", "verify", member.directory)
        assert "never acknowledged" not in str(verified.value)
        with pytest.raises(AssertionError, match="add --partial"):
            await ostraka("recover", member.directory)
        assert SHORTENED in await ostraka("recover", member.directory, "--partial")

        (member.directory / "log-end").unlink()  # The manual's way to accept the loss.
        assert "length was not checked" in await ostraka("wal", "verify", member.directory)
        await member.start()
        assert await member.has()


async def test_a_data_node_recovers_its_replicas(tmp_path, caplog):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        node, other = [await machines.join(name, member) for name in "de"]
        await member.command("keyspace", "create", "orders", "--sharded", "--groups=1", "--replicas=3")
        await member.put(keyspace="orders")
        await other.kill()
        await member.put("later", keyspace="orders")
        await kill(member, node)
        cut_before(node, "later")
        await start(node, other, member)
        assert SHORTENED in caplog.text
        assert await node.has("later", keyspace="orders")
        await until(lambda: not any(each.log_damage for each in node.server.host.groups.values()))


@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
async def test_recover_reads_the_logs_that_the_members_have_set_aside(tmp_path, engine):
    async with Machines(tmp_path, f"--consensus={engine}") as machines:
        *members, absent = await machines.found(3)
        await absent.kill()
        await members[0].put("kept")
        await members[0].put("later")
        await kill(*members)
        for each in members:
            cut_before(each, "later")
            shutil.rmtree(each.directory / "table")  # A stop flushes the table, unlike a crash.
            (each.directory / "table").mkdir()
            await each.launch()
            assert SHORTENED in each.server.group.log_damage
        await recover(*members, absent, options=["--partial"])
        assert await members[0].has("kept")


async def members_with_bucket(machines):
    members = await machines.found(3)
    async with members[0].client() as client:
        await client.call("/ostraka.v1.Buckets/Create", etcd.BucketCreateRequest(name="b", type="set", replicas=3))
    return members


async def add(member, key, *elements):
    async with member.client() as client:
        for element in elements:
            await client.bucket("b", write=3, durable_write=3).set(key).add(element)


async def recovered_bucket(member):
    saved = member.directory.with_name("saved")
    await ostraka("recover", member.directory, f"--save-keyspaces={saved}", "--partial")
    return {pair.key: plain(pair.value) for pair in bucket_file.read(saved / "b.jsonl")[1]}


@pytest.mark.parametrize("is_set_aside", [True, False], ids=["log set aside", "table ahead of the log"])
async def test_recover_saves_all_that_a_disk_has_of_a_bucket(tmp_path, is_set_aside):
    large = bytes(MIN_OPEN_BYTES)  # Later changes of its row are stored as deltas.
    async with Machines(tmp_path) as machines:
        member, *others = await members_with_bucket(machines)
        await add(member, "small", "flushed")
        await member.flush()
        await member.kill()
        shutil.copytree(member.directory / "table", tmp_path / "table")
        await member.start()
        await add(member, "large", large, "delta")
        await add(member, "small", "kept", "later")
        await member.flush()
        await kill(member, *others)
        cut_before(member, "later")
        if is_set_aside:
            shutil.rmtree(member.directory / "table")  # As after a crash before the second flush.
            shutil.move(tmp_path / "table", member.directory)
            await member.launch()
            await until(lambda: not member.server.host.log.hard_state_of(BUCKETS).log_damage)
            await member.kill()
        small = {b"flushed", b"kept"} if is_set_aside else {b"flushed", b"kept", b"later"}
        assert await recovered_bucket(member) == {b"large": {large, b"delta"}, b"small": small}


async def test_a_log_that_was_set_aside_brings_no_deleted_key_back(tmp_path):
    async with Machines(tmp_path) as machines:
        member, *others = await members_with_bucket(machines)
        await add(member, "deleted", "old")
        await add(member, "changed", "old", "later")
        await member.kill()
        cut_before(member, "later")
        await member.start()
        async with others[0].client() as client:
            bucket = client.bucket("b", write=3, durable_write=3)
            await bucket.set("changed").remove("old")
            deleted = bucket.set("deleted")
            await deleted.value()
            await deleted.delete()
        data = member.server.host.drivers[BUCKETS].replica.data
        await until(lambda: data.row(1, b"deleted") is None and data.is_saved(1, b"deleted"))  # Its tombstone, too.
        await kill(member, *others)
        assert await recovered_bucket(member) == {b"changed": {b"later"}}
