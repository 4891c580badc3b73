"""`ostraka recover` can't see the age of a directory, nor the content of a lost log. It assumes the worst."""

from __future__ import annotations

import shutil

import pytest

from ostraka.errors import Compacted
from tests.advice.recovery import recover
from tests.server.machines import Machines, keyspace_on, kill, ostraka

pytestmark = pytest.mark.medium


def lose_log(member):
    for path in member.directory.glob("wal-*"):
        path.unlink()


async def test_revisions_do_not_fall_after_the_recovery_of_an_old_copy(tmp_path):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        await member.kill()
        copy = shutil.copytree(member.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("*.sock"))
        await member.start()
        async with member.client() as client:
            for _ in range(20):
                await client.put("later", "")
            seen = (await client.get("later")).mod_revision
        await member.kill()
        member.directory = copy

        assert "IF THESE DIRECTORIES ARE COPIES, ALL LATER WRITES ARE MISSING" in await recover(member)
        assert await member.has() and not await member.has("later")
        async with member.client() as client:
            await client.put("token", "")
            assert (await client.get("token")).mod_revision > seen
            with pytest.raises(Compacted):  # So a cache that has `later` reads all keys again.
                await client.get("later", revision=seen)


@pytest.mark.parametrize(
    ("engine", "size", "given"), [("raft", 1, 1), ("multipaxos", 1, 1), ("raft", 3, 2), ("multipaxos", 3, 2)]
)
async def test_a_lost_log_that_may_have_had_the_only_copy_of_a_write_needs_consent(tmp_path, engine, size, given):
    async with Machines(tmp_path, f"--consensus={engine}") as machines:
        members = await machines.found(size)
        await members[0].flush()
        await kill(*members)
        lose_log(members[0])
        with pytest.raises(AssertionError, match="add --partial"):
            await ostraka("recover", *[member.directory for member in members[:given]], f"--data-dir={tmp_path}/new")
        assert not (tmp_path / "new").exists()
        assert "WRITES MAY BE MISSING" in await recover(*members[:given], options=["--partial"])
        assert await members[0].has()


@pytest.mark.parametrize("size", [2, 3])
async def test_a_lost_log_needs_no_consent_if_each_quorum_has_a_whole_one(tmp_path, size):
    async with Machines(tmp_path) as machines:
        members = await machines.found(size)
        await members[0].put("later")
        await kill(*members)
        lose_log(members[0])
        await recover(*members)
        assert await members[0].has("later")


async def test_lost_logs_of_pbft_need_consent(tmp_path):
    async with Machines(tmp_path, "--consensus=pbft") as machines:
        members = await machines.found(4)
        await kill(*members)
        command = ["recover", *[member.directory for member in members], "--save"]
        lose_log(members[0])
        await ostraka(*command, tmp_path / "whole.db")
        lose_log(members[1])
        with pytest.raises(AssertionError, match="add --partial"):
            await ostraka(*command, tmp_path / "partial.db")
        assert not (tmp_path / "partial.db").exists()
        await ostraka(*command, tmp_path / "partial.db", "--partial")
        assert (tmp_path / "partial.db").read_bytes() == (tmp_path / "whole.db").read_bytes()


@pytest.mark.parametrize("kind", ["keyspace", "bucket"])
async def test_a_lost_log_needs_consent_even_if_the_default_keyspace_is_whole(tmp_path, kind):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        node = await machines.join("d", member)
        if kind == "keyspace":
            await keyspace_on(node.id, member)
        else:
            await member.command("bucket", "create", "b", "--type=set", "--replicas=1")
        await node.flush()
        await kill(member, node)
        command = ["recover", member.directory, node.directory]
        await ostraka(*command, f"--save-keyspaces={tmp_path / 'whole'}")
        lose_log(node)
        with pytest.raises(AssertionError, match="add --partial"):
            await ostraka(*command, f"--save-keyspaces={tmp_path / 'saved'}")
        assert "MAY BE MISSING" in await ostraka(*command, f"--save-keyspaces={tmp_path / 'saved'}", "--partial")
