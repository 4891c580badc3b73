"""Servers whose logs have lost their ends never serve without the lost writes, and `recover` saves the rest."""

from __future__ import annotations

import pytest

from ostraka.storage.identity import RECOVER_ADVICE
from ostraka.storage.log.log_directory import log_directory
from tests.advice.recovery import recover
from tests.server.machines import Machines, kill, ostraka, start, until
from tests.server.ports import in_loop

SHORTENED = "the log ends here"


def cut_before(machine, key):
    [path] = log_directory(machine.directory).glob("wal-*")
    data = path.read_bytes()
    path.write_bytes(data[: data.index(key.encode())])


@in_loop
async def test_a_single_member_with_a_log_directory_refuses_to_start(tmp_path):
    async with Machines(tmp_path) as machines:
        member = machines.new("m", f"--wal-dir={tmp_path / 'log'}")
        await member.start()
        await member.put()
        await member.put("later")
        await member.kill()
        cut_before(member, "later")
        refusal = await member.refusal()
        assert SHORTENED in refusal and RECOVER_ADVICE in refusal
        with pytest.raises(AssertionError, match=SHORTENED) as verified:
            await ostraka("wal", "verify", member.directory)
        assert "never acknowledged" not in str(verified.value)
        assert SHORTENED in await ostraka("recover", member.directory)

        (member.directory / "log-end").unlink()  # The manual's way to accept the loss.
        assert "length was not checked" in await ostraka("wal", "verify", member.directory)
        await member.start()
        assert await member.has()


@in_loop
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
@in_loop
async def test_recover_reads_the_logs_that_the_members_have_set_aside(tmp_path, engine):
    async with Machines(tmp_path, f"--consensus={engine}") as machines:
        *members, absent = await machines.found(3)
        await absent.kill()
        await members[0].put("kept")
        await members[0].put("later")
        await kill(*members)
        for each in members:
            cut_before(each, "later")
            for path in (each.directory / "table").iterdir():  # A stop flushes the table, unlike a crash.
                path.unlink()
            await each.launch()
            assert SHORTENED in each.server.group.log_damage
        await recover(*members, absent)
        assert await members[0].has("kept")
