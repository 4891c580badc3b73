"""Copiers and switches between real processes of etcd and Ostraka."""

from __future__ import annotations

import asyncio
import shutil
import ssl
from contextlib import ExitStack
from random import Random

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.database.commands import KeyValue
from ostraka.database.mirror.actions import Append, FailOver, Load
from ostraka.errors import (
    Compacted,
    Conflict,
    EventsLost,
    NotExecuted,
    OutcomeUnknown,
    PermissionDenied,
    Refused,
    Unauthenticated,
)
from ostraka.harness.cluster import SERVE, Cluster
from ostraka.mirror.clusters import Source
from ostraka.mirror.copier import Copier
from ostraka.mirror.snapshots import load
from ostraka.mirror.switch import Switchover
from tests.backup.etcd_tools import ETCD, TTL
from tests.certificates import Authority
from tests.client.proxy import Proxy
from tests.mirror.sites import MIRROR_MARKS, WAIT, Site, lose_reply, stop, switch_with
from tests.mirror.sites import quick_polls as quick_polls

pytestmark = [pytest.mark.medium, *MIRROR_MARKS]


@pytest.mark.slow
async def test_keys_leases_users_and_watches_move_although_messages_are_lost(tmp_path):
    async with Site(tmp_path) as site:
        old, new = site.old, site.new
        address = await site.enter_async_context(Proxy(site.source.endpoints[0], Random(0), 0))
        lossy = await site.enter_async_context(Proxy(site.mirror.endpoints[0], Random(0), 0))
        site.etcdctl("user add root:secret", "user grant-role root root", "user add ann:one", "user add bob:one")
        await site.grant(7, 500)
        await old.put("lock", "owner", lease=7)
        followers = [site.follow(None, [lossy.endpoint]) for _ in range(2)]
        await site.equal(*followers)
        with pytest.raises(Refused, match="is a mirror"):
            await new.put("k", "v")
        lossy.one_in = 40
        site.etcdctl("user delete bob", "user delete ann", "user add ann:two", "auth enable", "lease revoke 7")
        for lease, ttl in ((7, 600), (8, 700)):
            await site.grant(lease, ttl)
        await old.put("lock", "next", lease=7)
        for number in range(3):
            await old.put(f"large/{number}" + "k" * 900_000, "")
        await old.delete(prefix="large/")  # This revision needs many steps.
        while not lossy.lost_answers + lossy.lost_questions:  # A busy machine sends fewer and larger pieces.
            await old.put("k", "more")
            await site.equal(*followers)
        watch = await site.client([address.endpoint]).watch(prefix="")
        first = (await old.put("k", "old")).revision
        await site.equal(*followers)
        await old.compact(first - 1)

        lossy.one_in = 0
        for each in followers:  # With such quick polls, they might take a busy switch for a dead one.
            await stop(each)
        await Switchover(site.copier(), 30, force=await site.copier().exposes_users()).run()
        await site.follow()
        for write in (old.put("k", ""), old.delete("k"), site.grant(9, 5), old.compact(first)):
            with pytest.raises(Refused, match="corrupt cluster"):
                await write
        await new.put("k", "new")
        address.redirect(site.mirror.endpoints[0])
        assert [(await anext(watch)).revision for _ in range(2)] == [first, first + 1]
        leases = [await new.call(TTL, etcd.LeaseTimeToLiveRequest(ID=each, keys=True)) for each in (7, 8)]
        assert [(each.grantedTTL, each.keys) for each in leases] == [(600, [b"lock"]), (700, [])]
        with pytest.raises(Compacted):
            await new.range("k", revision=first - 2)
        assert (await new.range("lock", revision=first - 1)).count == 1
        with pytest.raises(PermissionDenied):
            await site.client(site.mirror.endpoints, "ann", "two").get("k")
        for user in ("ann", "bob"):
            with pytest.raises(Unauthenticated):
                await site.client(site.mirror.endpoints, user, "one").get("k")


async def test_a_copier_continues_after_a_key_that_is_too_long_for_a_request_to_the_mirror(tmp_path):
    async with Site(tmp_path) as site:
        for key in ("k" * 900_000, "next"):
            await site.old.put(key, "")
            await site.equal(follower := site.follow())
            await stop(follower)


async def test_a_copier_continues_after_a_compaction_but_not_with_another_source(tmp_path):
    async with Site(tmp_path) as site:
        for key in "abc":
            await site.old.put(key, "1")
        await site.equal(follower := site.follow())
        await stop(follower)
        site.mirror.nodes[0].kill()
        site.mirror.start()
        watch = await site.client(site.mirror.endpoints).watch("brief")
        await site.old.put("brief", "1")
        await site.old.delete("a", "c")
        await site.old.put("b", "2")
        site.etcdctl(f"compact --physical {(await site.old.put('b', '3')).revision}")
        await site.equal(follower := site.follow())
        await stop(follower)
        with pytest.raises(EventsLost):
            await anext(watch)

        with pytest.raises(Refused, match="leads to the cluster"):
            await site.follow(site.mirror.endpoints)
        site.source.nodes[0].kill()
        shutil.rmtree(site.source.nodes[0].data)
        site.source.start()  # It has the same id.
        for keys in ("b", "bc" * 5):  # First its revision is lower than the mirror's, and then higher.
            for key in keys:
                await site.client(site.source.endpoints).put(key, "other")
            with pytest.raises(Refused, match="history differs"):
                await site.follow()
        assert (await site.new.get("b")).value == b"3"


async def test_a_compaction_during_the_load_needs_no_second_snapshot(tmp_path, monkeypatch):
    async def load_slowly(snapshot, target):
        for _ in range(3):
            revision = (await site.old.put("k", "v")).revision
        async with site.old.watch("k", start_revision=revision) as watch:
            await anext(watch)  # etcd serves all watches of the past together, so it has served the copier's, too.
        await site.old.compact(revision)
        await load(snapshot, target)

    monkeypatch.setattr("ostraka.mirror.snapshots.load", load_slowly)
    async with Site(tmp_path) as site:
        await Switchover(site.copier(), 30).run()
        assert (await site.new.get("k")).version == 3


async def test_a_mirror_serves_no_keys_and_no_backup_until_its_load_has_ended(tmp_path, capsys):
    async with Site(tmp_path) as site:
        for key in "ab":
            await site.old.put(key, "1")
        await (copier := site.copier()).claim()
        await copier.target.send(Load([KeyValue(b"a", 2, 2, 1, b"1")], 0))
        points = [etcd.RangeRequest(key=b"b", serializable=each) for each in (False, *[True] * 20)]
        reads = [("Range", each) for each in (*points, etcd.RangeRequest(key=b"a", range_end=b"z"))]
        reads.append(("Txn", etcd.TxnRequest(compare=[etcd.Compare(key=b"b")])))
        for _ in range(2):  # The second time, point reads may be answered as a batch.
            calls = [site.new.call(f"/etcdserverpb.KV/{name}", request) for name, request in reads]
            assert all("only a part" in str(each) for each in await asyncio.gather(*calls, return_exceptions=True))
        save = ["snapshot", "save", str(tmp_path / "file"), WAIT, "--endpoints", *site.mirror.endpoints]
        assert await asyncio.to_thread(main, save) == 1 and "only a part" in capsys.readouterr().err
        await site.equal(site.follow())


@pytest.mark.slow
async def test_a_restored_source_does_not_delete_the_newer_keys_of_its_standby(tmp_path):
    async with Site(tmp_path, SERVE) as site:
        backup = [str(tmp_path / "backup"), WAIT, "--endpoints", *site.source.endpoints]
        assert await asyncio.to_thread(main, ["backup", "save", *backup]) == 0
        await site.old.put("newer", "1")
        await site.equal(follower := site.follow())
        await stop(follower)
        site.source.nodes[0].kill()
        shutil.rmtree(site.source.nodes[0].data)
        site.source.start()  # It has the same id.
        assert await asyncio.to_thread(main, ["backup", "restore", *backup]) == 0
        with pytest.raises(NotExecuted, match="history differs"):
            await Switchover(site.copier(), 30).run()
        assert await site.new.get("newer")


async def test_an_open_mirror_is_no_success_for_another_source_or_one_that_writes(tmp_path):
    async with Site(tmp_path) as site:
        await site.equal(follower := site.follow())
        await site.copier().target.begin(FailOver(100))
        await follower
        with pytest.raises(Refused, match="both accept writes"):
            await Switchover(site.copier(), 30).run()
        for command in (Copier.follow, lambda copier: Switchover(copier, 30).run()):
            with pytest.raises(Refused, match="leads to the cluster"):
                await command(site.copier(site.mirror.endpoints))


async def never(*_):
    await asyncio.Future()


@pytest.mark.slow
@pytest.mark.parametrize("command", [ETCD, SERVE], ids=["etcd", "ostraka"])
async def test_after_each_failure_of_a_switch_exactly_one_side_accepts_writes(tmp_path, command, capsys):
    async def only_the_source_writes():
        await site.old.put("k", "v")
        with pytest.raises(Refused, match="is a mirror"):
            await site.new.put("k", "v")

    async def die(send, action):
        await copier.source.calls.close()
        raise OutcomeUnknown("killed")

    async def be_replaced(send, action):
        other = site.copier()
        await other.target.read_status()
        await other.claim()
        with pytest.raises((Conflict, NotExecuted)) as refused:
            await send(action)
        raise refused.value

    async with Site(tmp_path, command) as site:
        interrupted = asyncio.create_task(switch_with(site.copier(), lambda *_: interrupted.cancel() and never()))
        with pytest.raises(asyncio.CancelledError):
            await interrupted
        await only_the_source_writes()
        for fault, pause, reason in ((never, 0.5, "max-pause"), (be_replaced, 30, "not made")):
            with pytest.raises(NotExecuted, match=reason):
                await switch_with(site.copier(), fault, pause)
            await only_the_source_writes()

        copier = site.copier()
        copier.report = lambda line: line.startswith("stopping") and site.etcdctl("role add late")
        copier.copy_users = lambda: asyncio.sleep(0)
        with pytest.raises(NotExecuted, match="users or roles were changed"):
            await Switchover(copier, 30).run()
        await only_the_source_writes()

        with pytest.raises(OutcomeUnknown, match="may still refuse writes"):
            await switch_with(copier := site.copier(), die)
        source = site.copier().source
        assert await source.alarms() == {copier.alarm}
        follower = site.follow()
        for alarm in (1, copier.alarm):  # Another's alarm stays. The switch's own one is also cleared if it is late.
            await source.set_alarm(alarm, True)
            while await source.alarms() != {1}:
                await asyncio.sleep(0.05)
        await stop(follower)
        with pytest.raises(NotExecuted, match="already has an alarm"):
            await Switchover(site.copier(), 30).run()
        await source.set_alarm(1, False)
        await only_the_source_writes()

        last = await site.old.range(prefix="")
        await switch_with(site.copier(), lose_reply)
        assert (await site.new.range(prefix="")).kvs == last.kvs
        await site.new.put("k", "v")
        assert len(await source.alarms()) == 1
        await asyncio.to_thread(main, ["doctor", WAIT, "--endpoints", *site.source.endpoints])
        assert "keep the alarm" in " ".join(capsys.readouterr().out.split())


async def test_a_switch_finds_a_wrong_value_before_and_during_the_pause(tmp_path):
    async with Site(tmp_path) as site:
        copier = site.copier()
        send, wrong = copier.target.send, Append([KeyValue(b"k", 2, 2, 1, b"wrong")])
        copier.target.send = lambda action: send(wrong if isinstance(action, Append) else action)
        copier.report = lambda line: line.startswith("stopping") and site.etcdctl("put k right")
        with pytest.raises(NotExecuted, match="b'k' differs"):
            await Switchover(copier, 30).run()
        await site.old.put("later", "")
        await send(Append([KeyValue(b"later", 3, 3, 1, b"")]))  # Now the last key is equal, which a claim compares.
        with pytest.raises(NotExecuted, match="b'k' differs"):
            await Switchover(site.copier(), 30).run()
        assert site.lines[-1].startswith("comparing all keys")


async def test_a_switch_names_a_key_whose_lease_the_source_has_lost(tmp_path, monkeypatch):
    """etcd 3.5.1 loses a lease with a negative id at a restart, and keeps its keys."""

    async def no_leases(source):
        return set()

    async with Site(tmp_path) as site:
        await site.grant(7, 500)
        await site.old.put("orphan", "v", lease=7)
        monkeypatch.setattr(Source, "lease_ids", no_leases)
        with pytest.raises(NotExecuted, match="b'orphan' has a lease that the source has lost"):
            await Switchover(site.copier(), 30).run()
        await site.old.put("orphan", "v")
        await Switchover(site.copier(), 30).run()
        await site.equal()


def test_each_side_has_its_own_certificates(tmp_path):
    words = ["mirror", "switch", WAIT, "--max-pause", "30"]
    with ExitStack() as started:
        for option, prefix, command in (("--from", "--from-", ETCD), ("--endpoints", "--", SERVE)):
            authority = Authority(tmp_path / option)
            ca, cert, key = map(str, (authority.ca_file, *authority.issue("root", ["127.0.0.1"])))
            context = ssl.create_default_context(cafile=ca)
            context.load_cert_chain(cert, key)
            names = (f"cert-file={cert}", f"key-file={key}", f"trusted-ca-file={ca}", "client-cert-auth")
            flags = [f"--{side}{name}" for side in ("", "peer-") for name in names]
            made = started.enter_context(
                Cluster(tmp_path / option, 1, consensus="raft", command=command, flags=flags, tls=context)
            )
            made.start()
            words += [option, *made.endpoints, f"{prefix}cacert", ca, f"{prefix}cert", cert, f"{prefix}key", key]
        assert main(words) == 0
