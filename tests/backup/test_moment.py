"""A backup has one moment of all keyspaces, whatever happens to them during its save."""

from __future__ import annotations

import asyncio
import subprocess
from itertools import count

import pytest

from ostraka.admin import Catalog
from ostraka.admin.backup.saving import ClusterSave
from ostraka.admin.backup.scheduled import save_scheduled
from ostraka.api import etcd
from ostraka.backup.complete.schedule import BackupJob
from ostraka.backup.etcd_file.contents import newest_pairs, open_backup, summary
from ostraka.cli.__main__ import main
from ostraka.database.commands import Put
from ostraka.server.services.cluster import moment
from ostraka.sharding import cleanup
from ostraka.sharding.commands import ListHeldRanges
from tests.backup.etcd_tools import TOOLS
from tests.conftest import replaces_compiled_code
from tests.server.machines import Machines, keyspace_on, until
from tests.stores import FLUSH, HAS_ROCKSDB
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.medium


async def run(machine, *words):
    return await asyncio.to_thread(
        main, [*map(str, words), f"--endpoints={machine.url}", f"--timeout={WHILE_STARTING}"]
    )


def parts_of(place):
    backup = Catalog(place).choose()
    backup.verify(incomplete=True)
    return backup._manifest.parts


def content(place):
    parts = parts_of(place)
    return {
        part.name: {each.key: each.value for each in newest_pairs(open_backup(place / part.file))} for part in parts
    }


def before_keyspaces(monkeypatch, act):
    """Await `act` when the default keyspace is saved."""
    loop, write = asyncio.get_running_loop(), ClusterSave._write_default

    def write_and_act(*arguments):
        revision = write(*arguments)
        asyncio.run_coroutine_threadsafe(act(), loop).result()
        return revision

    monkeypatch.setattr(ClusterSave, "_write_default", write_and_act)


@pytest.mark.slow
async def test_no_write_is_saved_without_an_earlier_one_in_another_keyspace(tmp_path):
    async def write_in_turn(rounds):
        async with (
            members[0].client(keyspace="a") as a,
            members[1].client() as default,
            members[2].client(keyspace="b") as b,
        ):
            for number in rounds:
                for client in (a, default, b):
                    await client.put("round", str(number))

    async with Machines(tmp_path) as machines:
        members = await machines.found(3)
        for name in "ab":
            assert await run(members[0], "keyspace", "create", name, "--sharded", "--groups=1") == 0
        await write_in_turn([0])
        writer = asyncio.create_task(write_in_turn(count(1)))
        assert await run(members[0], "backup", "save", tmp_path / "saved") == 0
        writer.cancel()
        await asyncio.wait([writer])
    saved = {name: int(keys[b"round"]) for name, keys in content(tmp_path / "saved").items()}
    assert saved["a"] >= saved["default"] >= saved["b"] >= saved["a"] - 1


@pytest.mark.parametrize("has_replicas", [True, False])
async def test_neither_a_compaction_nor_the_end_of_a_lease_changes_a_backup(tmp_path, monkeypatch, has_replicas):
    async def revoke_and_compact():
        await orders.call("/etcdserverpb.Lease/LeaseRevoke", etcd.LeaseRevokeRequest(ID=7))
        await orders.compact((await orders.put("key", "later")).revision)
        await until(lambda: (held := replica.query(ListHeldRanges())).retained < held.compacted)

    monkeypatch.setattr(cleanup, "RETAINING_ROUNDS", 0)
    before_keyspaces(monkeypatch, revoke_and_compact)
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        node = await machines.join("d", member)
        await keyspace_on(node.id, member)
        [replica] = node.server.member.keyspaces.get("orders").groups.values()
        async with member.client(keyspace="orders") as orders:
            await orders.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=7, TTL=999))
            await orders.put("owner", "me", lease=7)
            assert await run(node if has_replicas else member, "backup", "save", tmp_path / "saved") == 0
        if has_replicas:
            await until(lambda: not replica.query(ListHeldRanges()).retained)
    assert content(tmp_path / "saved")["orders"] == {b"key": b"value", b"owner": b"me"}
    assert parts_of(tmp_path / "saved")[1].leases == {7: 999}


@pytest.mark.slow
@pytest.mark.real("the process of a scheduled backup")
async def test_a_scheduled_backup_has_the_present_keys_and_no_history(tmp_path):
    """The member reads the sharded keyspace from a data node, and the data node from its own files."""
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        node = await machines.join("d", member)
        await keyspace_on(node.id, member)
        wanted = {}
        for name in ("default", "orders"):
            async with member.client(keyspace=name) as client:
                for key in ["kept", "deleted"] * 5:
                    await client.put(key, bytes(50_000))
                last = (await client.delete("deleted")).revision
                wanted[name] = (
                    last,
                    [(each.key, each.mod_revision, each.version) async for each in client.scan(prefix="")],
                )
        for place, saver in ((tmp_path / "remote", member), (tmp_path / "local", node)):
            job = BackupJob(str(place), 1, "m", str(tmp_path / "record"), 0, [], saver.url, "")
            await asyncio.to_thread(save_scheduled, job)
            for part in parts_of(place):
                file, (last, pairs) = open_backup(place / part.file), wanted.get(part.name)
                assert sorted((each.key, each.mod_revision, each.version) for each in newest_pairs(file)) == pairs
                assert part.size < 200_000 and summary(file).revision >= last
                etcd_directory = place / f"etcd-{part.name}"
                command = [TOOLS / "etcdutl", "snapshot", "restore", file.path, "--data-dir", etcd_directory]
                await asyncio.to_thread(subprocess.run, command, check=True)


async def test_a_part_that_fails_is_named_and_the_others_are_restored(tmp_path, monkeypatch, capsys):
    saved = tmp_path / "saved"
    before_keyspaces(monkeypatch, lambda: run(old, "keyspace", "delete", "a", "--yes"))
    async with Machines(tmp_path) as machines:
        [old], new = await machines.found(1), machines.new("new")
        assert await run(old, "role", "add", "reader") == 0
        for name in "ab":
            assert await run(old, "keyspace", "create", name, "--sharded", "--groups=1") == 0
            assert await run(old, "role", "grant-permission", "reader", "read", "key", "--keyspace", name) == 0
        await old.put(keyspace="b")
        await new.start()
        assert await run(old, "backup", "save", saved) == await run(new, "backup", "restore", saved) == 1
        assert main(["backup", "verify", str(saved)]) == 1
        assert capsys.readouterr().err.count("the keyspace a failed") == 3
        assert await run(new, "backup", "restore", saved, "--incomplete") == 0
        assert await new.has() and await new.has(keyspace="b")


async def test_a_loading_mirror_is_left_out_of_a_whole_backup(tmp_path, capsys):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        assert await run(member, "keyspace", "create", "a", "--sharded", "--groups=1", "--mirror") == 0
        assert await run(member, "keyspace", "create", "b", "--sharded", "--groups=1") == 0
        assert await run(member, "backup", "save", tmp_path / "saved") == 0
    assert main(["backup", "verify", str(tmp_path / "saved")]) == 0
    assert capsys.readouterr().err.count("lacks the keyspace a, a mirror") == 2
    assert list(content(tmp_path / "saved")) == ["default", "b"]


async def test_a_keyspace_that_ignores_the_pause_is_not_saved_at_another_moment(tmp_path, monkeypatch, capsys):
    def pause_and_commit(command, opened):
        state = yield from pause(command, opened)
        yield from opened.coordinator.execute(Put(b"key"))
        return state

    pause = moment._pause
    monkeypatch.setattr(moment, "_pause", pause_and_commit)
    monkeypatch.setattr(moment, "PAUSE_LIMITS", (0,))
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        assert await run(member, "keyspace", "create", "a", "--sharded", "--groups=1") == 0
        assert await run(member, "backup", "save", tmp_path / "saved") == 1
    assert "could not be paused" in capsys.readouterr().err and list(content(tmp_path / "saved")) == ["default"]


@replaces_compiled_code
async def test_writes_go_on_during_the_flush_and_a_late_flush_is_repeated(tmp_path, monkeypatch):
    async def write_in_turn():
        async with member.client(keyspace="a") as a, member.client() as default:
            await asyncio.sleep(0.1)
            for client in (a, default):
                await client.put("round", "1")
        member.server.host.flusher.commit_tables()

    def noted_pause(*arguments):
        pauses.append(True)
        return pause(*arguments)

    def late_flush(*arguments):
        if pauses and not writes:
            writes.append(asyncio.run_coroutine_threadsafe(write_in_turn(), loop))
            writes[0].result()
        flush(*arguments)

    loop, pause, flush, pauses, writes = asyncio.get_running_loop(), moment._pause, getattr(*FLUSH), [], []
    monkeypatch.setattr(moment, "_pause", noted_pause)
    monkeypatch.setattr(moment, "PAUSE_LIMITS", (1000 * moment.SECOND,) * 3)
    monkeypatch.setattr(*FLUSH, late_flush)
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        assert await run(member, "keyspace", "create", "a", "--sharded", "--groups=1") == 0
        assert await run(member, "backup", "save", tmp_path / "saved") == 0
    rounds = [each.get(b"round") for each in content(tmp_path / "saved").values()]
    # A flush of SQLite has the rows as of its request, however late it runs.
    assert writes and (len(pauses), rounds) == ((2, [b"1", b"1"]) if HAS_ROCKSDB else (1, [None, None]))
