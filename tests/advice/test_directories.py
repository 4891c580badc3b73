"""The advice about the directories of removed nodes, and of logs, keeps all data."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess

import pytest

from ostraka.cli.__main__ import main
from ostraka.harness.cluster import free_ports
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.server.process import platform
from tests.server.machines import Machines, add_member, keyspace_on, new_url, ostraka, until

from .recovery import recover

pytestmark = pytest.mark.medium


def delete_as_advised(message):
    for directory in re.search(r"(/\S+(?: and /\S+)?) can be deleted once", message)[1].split(" and "):
        shutil.rmtree(directory)


async def test_removed_nodes_are_deleted_and_join_again(tmp_path):
    async with Machines(tmp_path) as machines:
        member, other = await machines.found(2)
        await member.command("member", "remove", other.name)
        delete_as_advised(await other.ended())
        node = await machines.join("d", member, f"--wal-dir={tmp_path / 'log'}")
        await keyspace_on(node.id, member)
        await add_member(member, other)
        await member.command("node", "remove", "d")
        await node.ended()
        delete_as_advised(await node.refusal())
        await node.start()
        assert await other.has() and await node.has(keyspace="orders")


@pytest.mark.slow
@pytest.mark.real("the worker processes of a server")
async def test_a_removed_process_is_deleted_and_joins_again(tmp_path, caplog):
    flags = "--processes=2", f"--process-peer-port={free_ports(1)[0]}", f"--wal-dir={tmp_path / 'log'}"
    async with Machines(tmp_path, *flags) as machines:
        [member] = await machines.found(1)
        await until(lambda: member.server.host.connected)
        await member.command("node", "remove", "m0.2")
        await until((member.directory / "process-2" / "removed").exists)
        await member.kill()
        await member.start()
        delete_as_advised(caplog.text)
        await member.kill()
        await member.start()
        await until(lambda: member.server.host.connected)
        assert await member.has()


@pytest.mark.real("the shell commands of the advice")
async def test_a_log_in_two_directories_loses_no_part(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(platform, "staggered_policy", lambda chance: FlushPolicy(segment_size=16 << 10))
    async with Machines(tmp_path) as machines:
        other = machines.new("other", f"--wal-dir={tmp_path / 'taken'}")
        await other.start()
        [member] = await machines.found(1)
        for number in range(4):
            await member.put(str(number) * 9000)
        await member.kill()
        member.flags.append(f"--wal-dir={tmp_path / 'taken'}")
        assert "give a new --wal-dir" in await member.refusal()

        (log := tmp_path / "log").mkdir()
        member.flags.append(f"--wal-dir={log}")
        first, second, *_ = sorted(member.directory.glob("wal-*"))
        (log / first.name).write_bytes(first.read_bytes()[:100].ljust(4096, b"\0"))
        assert "older copy, so move its files" in await member.refusal()
        (log / first.name).rename(tmp_path / first.name)

        first.rename(log / first.name)
        (log / second.name).write_bytes(second.read_bytes()[:100])
        subprocess.run((await member.refusal()).partition("finish its move: ")[2], shell=True, check=True)
        await member.start()
        await member.kill()
        member.flags.append(f"--wal-dir={member.directory}")
        subprocess.run((await member.refusal()).partition("move the log: ")[2], shell=True, check=True)
        member.flags.append(f"--wal-dir={tmp_path / 'new'}")
        await member.start()
        await member.kill()
        subprocess.run(re.search("and run: (mv .*)", caplog.text)[1], shell=True, check=True)
        await member.start()
        assert await member.has() and await member.has("3" * 9000)


async def test_a_log_that_is_elsewhere_is_copied_for_a_recovery(tmp_path):
    async with Machines(tmp_path, f"--wal-dir={tmp_path / 'log'}") as machines:
        [member] = await machines.found(1)
        await member.kill()
        (tmp_path / "log").rename(tmp_path / "elsewhere")
        with pytest.raises(AssertionError, match=r"copy its files wal-\* to .* delete the file log-directory"):
            await ostraka("recover", member.directory)
        for each in tmp_path.glob("elsewhere/wal-*"):
            shutil.move(each, member.directory)
        (member.directory / "log-directory").unlink()
        await recover(member)
        assert await member.has()


async def test_a_lost_member_is_removed_before_another_is_added(tmp_path, capsys):
    async with Machines(tmp_path) as machines:
        member, _, lost = await machines.found(3)
        await member.put()
        lost_id = lost.id
        await lost.kill()
        await until(lambda: lost_id not in member.server.host.connected)
        assert await member.has()
        addition = ["member", "add", "new", f"--peer-urls={new_url()}"]
        assert await asyncio.to_thread(main, [*addition, f"--endpoints={member.url}"]) == 1
        assert "remove those that are lost" in capsys.readouterr().err
        await member.command("member", "remove", lost.name)
        await member.command(*addition)
        assert await member.has()
