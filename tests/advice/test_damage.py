"""The advice after damage keeps all data that still exists."""

from __future__ import annotations

import json
import re
import shutil

import pytest

from ostraka.consensus.shared import log_recovery
from ostraka.model.placement import OPTIONAL_SETTINGS
from ostraka.node.basics.rejections import REPLACE_KEYSPACE_ADVICE
from ostraka.storage.identity import RECOVER_ADVICE, REJOIN_ADVICE, RESTORE_ADVICE
from ostraka.storage.table.damage import mark_damaged
from tests.advice.recovery import recover
from tests.server.machines import Machines, add_member, keyspace_on, kill, ostraka, restored, start, until
from tests.server.running import complaint

pytestmark = pytest.mark.medium


def damage(machine, pattern, offset=0):
    for path in machine.directory.glob(pattern):
        with path.open("r+b") as file:
            file.seek(offset)
            file.write(b"damage")


def damage_log(machine):
    damage(machine, "wal-*", 80)


async def run_printed_commands(machine, printed):
    for command in re.findall(r" ostraka (.*)", printed):
        await machine.command(*command.split())


@pytest.mark.parametrize("name", ["identity", "birth"])
async def test_a_lost_file_is_restored_from_a_copy(tmp_path, name):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        node = await machines.join("d", member)
        for each in (node, member):
            await each.kill()
            (each.directory / name).rename(tmp_path / "copy")
            assert RESTORE_ADVICE in await each.refusal()
            (tmp_path / "copy").rename(each.directory / name)
            await each.start()
            assert await each.has()


@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
async def test_the_only_copies_are_recovered_without_their_small_files(tmp_path, engine):
    async with Machines(tmp_path, f"--consensus={engine}") as machines:
        [member] = await machines.found(1)
        node = await machines.join("d", member)
        await keyspace_on(node.id, member)
        await kill(member, node)
        for each in (member, node):
            for name in ("birth", "identity"):
                damage(each, name)
                assert RESTORE_ADVICE in await each.refusal()
        printed = await recover(member, node, options=[f"--save-keyspaces={tmp_path / 'saved'}"])
        assert "join it with empty directories" in printed
        shutil.rmtree(node.directory)
        await node.start()
        await run_printed_commands(member, printed)
        assert await node.has() and await node.has(keyspace="orders")


async def test_a_recovered_keyspace_keeps_its_settings(tmp_path):
    async def settings():
        return json.loads(await member.command("keyspace", "status", "orders", "-o", "json"))["keyspace"]["settings"]

    async with Machines(tmp_path, "--zone=east") as machines:
        [member] = await machines.found(1)
        await member.command("keyspace", "create", "orders", "--sharded")
        await member.command("keyspace", "update", "orders", "--leader-zones=east")
        await member.put(keyspace="orders")
        before = await settings()
        assert all(name in before for name in OPTIONAL_SETTINGS)
        printed = await recover(member, options=[f"--save-keyspaces={tmp_path / 'saved'}"])
        await run_printed_commands(member, printed)
        assert await settings() == before and await member.has(keyspace="orders")


async def test_a_member_that_has_lost_its_promises_is_replaced(tmp_path):
    async with Machines(tmp_path) as machines:
        lost, other, _ = await machines.found(3)
        await lost.kill()
        damage_log(lost)
        damage(lost, "hard-state")
        assert REJOIN_ADVICE in await lost.refusal()
        await other.put("later")
        lost.directory = tmp_path / "blank"
        assert "if that is lost, remove the member and add it anew" in await lost.refusal()
        lost.directory = tmp_path / "new"
        lost.flags.append("--initial-cluster-state=existing")
        assert "if that is lost, remove that member and add it anew" in await lost.refusal()
        await other.command("member", "remove", lost.name)
        await add_member(other, lost)
        assert await lost.has() and await lost.has("later")


@pytest.mark.parametrize("part", ["log", "table"])
async def test_one_of_two_members_is_damaged_and_the_other_is_newer_than_the_backup(tmp_path, part):
    async with Machines(tmp_path) as machines:
        first, second = await restored(machines, 2)
        await first.put("later")
        await first.kill()
        damage_log(first) if part == "log" else mark_damaged(first.directory / "table", "a bad block")
        assert RECOVER_ADVICE in await first.refusal()
        await recover(first, second)
        assert await first.has() and await first.has("later")


async def test_most_logs_are_damaged(tmp_path, monkeypatch):
    monkeypatch.setattr(log_recovery, "STRANDED_AFTER_TIMEOUTS", 0)
    async with Machines(tmp_path) as machines:
        intact, *damaged = await machines.found(3)
        await intact.flush()
        await kill(intact, *damaged)
        for each in damaged:
            damage_log(each)
            await each.launch()
        outcomes = [each.server.outcome for each in damaged]
        await until(lambda: any(each.done() and RECOVER_ADVICE in each.result() for each in outcomes))
        await recover(intact, *damaged, options=["--partial"])
        assert await intact.has()


async def test_a_backup_is_the_last_resort_and_does_not_replace_the_directory(tmp_path):
    async with Machines(tmp_path) as machines:
        [member] = await restored(machines, 1)
        await member.kill()
        mark_damaged(member.directory / "table", "a bad block")
        with pytest.raises(AssertionError, match="restore a backup instead"):
            await ostraka("recover", member.directory)
        with pytest.raises(AssertionError, match="give a new directory"):
            await member.restore(tmp_path / "backup.db")
        member.directory = tmp_path / "new"
        await member.restore(tmp_path / "backup.db")
        await member.start()
        assert await member.has()


async def test_a_keyspace_without_a_quorum_is_saved_before_it_is_deleted(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(log_recovery, "STRANDED_AFTER_TIMEOUTS", 0)
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        node = await machines.join("d", member)
        await member.command("keyspace", "create", "orders", "--sharded", "--groups=1", "--replicas=2")
        await member.put(keyspace="orders")
        await node.flush()
        await kill(member, node)
        damage_log(node)
        await start(member, node)
        await until(lambda: REPLACE_KEYSPACE_ADVICE in caplog.text)
        await kill(member, node)
        printed = await ostraka("recover", member.directory, node.directory, f"--save-keyspaces={tmp_path / 'saved'}")
        await start(member, node)
        await member.command("keyspace", "delete", "orders", "--yes", "--force")
        await run_printed_commands(member, printed)
        assert await member.has(keyspace="orders")


async def test_the_data_of_the_last_pbft_member_moves_to_raft(tmp_path):
    async with Machines(tmp_path, "--consensus=pbft") as machines:
        last, *others = await machines.found(4)
        await last.put("later")
        await last.put("last")  # Its votes make the commit before it durable.
        await kill(last, *others)
        with pytest.raises(AssertionError, match="only one that you trust"):
            await ostraka("recover", last.directory)
        await ostraka("recover", last.directory, "--unconfirmed", "--save", tmp_path / "backup.db")
        new = machines.new("new", "--consensus=raft")
        await new.restore(tmp_path / "backup.db")
        await new.start()
        assert await new.has() and await new.has("later")


@pytest.mark.slow
async def test_the_smaller_side_of_a_fork_is_saved_before_it_is_replaced(tmp_path, caplog):
    async with Machines(tmp_path) as machines:
        alone, *older = members = await machines.found(3)
        await kill(*members)
        for each in older:
            shutil.copytree(each.directory, f"{each.directory}.copy", ignore=shutil.ignore_patterns("reserve"))
        await start(*members)
        await alone.put("forgotten")
        await alone.flush()
        await kill(*members)
        for each in older:
            each.directory = each.directory.with_suffix(".copy")
        await start(*older)
        await older[0].put("other")
        await alone.launch()
        await until(lambda: "save the data of the side without a quorum" in caplog.text)
        for each in members:
            await each.flush()
        await kill(*members)
        assert "2 different lineages" in await complaint("recover", *[each.directory for each in members])
        await start(*older)
        await older[0].command("member", "remove", alone.name)
        await recover(alone)
        assert await alone.has("forgotten")
        await add_member(older[0], new := machines.new("new"))
        assert await new.has("other")
