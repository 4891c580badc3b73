"""Backups of a PBFT cluster: f + 1 members confirm them, and a new cluster restores them."""

from __future__ import annotations

import asyncio

import pytest
from msgspec import msgpack

from ostraka.admin import Catalog
from ostraka.admin.backup import certified
from ostraka.cli.backup import commands
from ostraka.database import mvcc
from ostraka.database.commands import VERSION_13, Put, ReadStatus
from tests.server.machines import Machines, kill, ostraka, start, until
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.slow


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


@pytest.mark.real("one command must not share the test's patches")
async def test_a_running_cluster_certifies_a_backup_against_false_rows_and_signatures(
    tmp_path, monkeypatch, capsys, caplog
):
    async with Machines(tmp_path, "--consensus=pbft") as machines:
        members = await machines.found(4)
        await until(lambda: members[0].server.group.query(ReadStatus()).cluster_version >= VERSION_13)
        await members[0].put("genuine")
        keys = next(flag for flag in members[0].flags if flag.startswith("--cluster-keys"))
        ask, sources = certified._Download._ask, {}

        async def forge(download, index, after):
            reply, number = await ask(download, index, after), sources.setdefault(download, len(sources))
            if number == 0:
                reply.rows = reply.rows.replace(b"genuine", b"forgery")
            elif number == 1 and reply.certified:
                meta, (*checkpoint, votes) = msgpack.decode(reply.certified)
                reply.certified = msgpack.encode((meta, (*checkpoint, votes[:1] * 3)))
            return reply

        monkeypatch.setattr(certified._Download, "_ask", forge)
        options = "--endpoints=" + ",".join(each.url for each in members), f"--timeout={WHILE_STARTING}"
        await asyncio.gather(
            asyncio.to_thread(commands.save, [f"{tmp_path}/whole", keys, *options]),
            ostraka("snapshot", "save", tmp_path / "second.db", keys, *options),
        )
        assert "unconfirmed" not in capsys.readouterr().err
        await asyncio.to_thread(commands.save, [f"{tmp_path}/plain", *options])
        assert "unconfirmed" in capsys.readouterr().err
        assert len({Catalog(tmp_path / each).choose().cluster for each in ("whole", "plain")}) == 1
        async with members[0].client() as client:
            await client.save_backup(tmp_path / "plain.db")
        assert "plain.db: it is unconfirmed" in caplog.text
    _manifest, backup = sorted((tmp_path / "whole").iterdir())
    assert len(sources) == 3 and b"genuine" in backup.read_bytes()
    await ostraka("snapshot", "status", tmp_path / "second.db")
