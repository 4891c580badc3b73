"""Backups of a PBFT cluster: f + 1 members confirm them, and a new cluster restores them."""

from __future__ import annotations

import pytest

from ostraka.database import mvcc
from ostraka.database.commands import Put
from tests.server.machines import Machines, kill, ostraka, start

from .test_listener import in_loop


@in_loop
async def test_stopped_directories_confirm_a_backup_and_a_new_cluster_continues_above_it(tmp_path):
    backup = tmp_path / "backup.db"
    async with Machines(tmp_path / "old", "--consensus=pbft") as machines:
        forger, lagging, current, _ = members = await machines.found(4)
        await lagging.kill()
        await forger.put("later")
        async with current.client() as client:
            seen = (await client.get("later")).mod_revision
        mvcc.put(forger.server.group.table, Put(b"forged"), seen, 1)
        await forger.flush()
        await kill(*members)
        with pytest.raises(AssertionError, match="fewer than 2 of these directories"):
            await ostraka("recover", forger.directory, current.directory, "--save", backup)
        await ostraka("recover", forger.directory, lagging.directory, current.directory, "--save", backup)
    async with Machines(tmp_path / "new", "--consensus=pbft", "--initial-cluster-token=second") as machines:
        members = machines.plan(4)[:3]
        for each in members:
            await each.restore(backup)
        await start(*members)
        assert await members[0].has("later") and not await members[1].has("forged")
        async with members[2].client() as client, client.lock("job") as held:
            assert held.token > 10**15 > seen, "the members' clocks give the revision"
