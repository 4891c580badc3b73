"""The present members decide if a damaged member can be repaired, and not those of its first start."""

from __future__ import annotations

import pytest

from ostraka.consensus.shared import log_recovery
from ostraka.storage.table.damage import mark_damaged
from tests.server.machines import Machines, add_member, kill, restored, start, until

pytestmark = pytest.mark.medium


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
async def test_a_cluster_that_grew_from_one_member_repairs_its_first_two(tmp_path, monkeypatch, engine):
    async with Machines(tmp_path, f"--consensus={engine}") as machines:
        [founder] = await restored(machines, 1)
        second, third = machines.new("second"), machines.new("third")
        for each in (second, third):
            await add_member(founder, each)
        for each in (founder, second):
            await each.put(each.name)
            await each.flush()
            await each.kill()
            mark_damaged(each.directory / "table", "a bad block")
            await each.start()
            assert await each.has() and await each.has(each.name)

        await kill(founder, second, third)
        mark_damaged(founder.directory / "table", "a bad block")
        monkeypatch.setattr(log_recovery, "STRANDED_AFTER_TIMEOUTS", 0)
        await founder.launch()  # It waits for the others, although its engine knows none of them.
        group = founder.server.group
        announced = group.engine.recovery.announce_at
        await until(lambda: group.engine.recovery.announce_at > announced)
        await start(second, third)
        await founder.serving()
        assert await founder.has("second")


async def test_a_cluster_that_shrank_keeps_the_damaged_table_in_place(tmp_path):
    async with Machines(tmp_path) as machines:
        first, _, third = await restored(machines, 3)
        await first.command("member", "remove", third.name)
        await first.put()
        await first.flush()
        await first.kill()
        mark_damaged(first.directory / "table", "a bad block")
        assert "no quorum without this member" in await first.refusal()
        assert not (first.directory / "table.damaged").exists()


async def test_a_restored_member_starts_with_a_log_directory_that_does_not_exist_yet(tmp_path):
    async with Machines(tmp_path) as machines:
        [member] = await restored(machines, 1, f"--wal-dir={tmp_path / 'fast' / 'wal'}")
        assert await member.has()
