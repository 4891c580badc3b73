"""Sharded keyspaces as mirrors and as sources, in real processes."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from random import Random

import pytest

from ostraka.api import etcd
from ostraka.database.mirror.actions import Phase, Switch
from ostraka.errors import Compacted, NotExecuted, OutcomeUnknown, Refused
from ostraka.harness.cluster import SERVE, environment
from ostraka.mirror.clusters import Target
from ostraka.mirror.copier import Copier
from ostraka.mirror.switch import Switchover
from tests.backup.etcd_tools import TTL
from tests.client.proxy import Proxy
from tests.mirror.sites import MIRROR_MARKS, PAUSE, WAIT, Site, client, lose_reply, quick_polls, run, stop, switch_with

pytestmark = [pytest.mark.slow, *MIRROR_MARKS]

__all__ = ["MIRROR_MARKS", "quick_polls"]


def copier_into(site, name, source=None):
    whole = site.copier(source)
    return Copier(whole.source, whole.target.in_keyspace(name), site.lines.append)


async def copied(site, follower, old, name):
    target, wanted = site.copier().target.in_keyspace(name), await old.range(prefix="")
    while not await target.exists() or target.status.phase != Phase.FOLLOWING or target.revision < wanted.revision:
        assert not follower.done(), follower.result()
        await asyncio.sleep(0.05)
    assert (await client(site, site.mirror.endpoints, name).range(prefix="")).kvs == wanted.kvs


async def die(send, action):
    raise NotExecuted("killed")


async def test_etcd_and_the_default_keyspace_move_into_sharded_keyspaces(tmp_path, capsys):
    page = (Path(__file__).parents[2] / "docs/reference/mirrors.md").read_text()
    async with Site(tmp_path) as site:
        page = page.replace("etcd1.example.com:2379", *site.source.endpoints).replace(
            "--endpoints db1.example.com:2379", WAIT
        )
        _, switch, finish = re.findall(r"^ +ostraka (mirror .* --keyspace .*)", page, re.M)
        old, orders = site.old, client(site, site.mirror.endpoints, "orders")
        assert await run(site.mirror, "keyspace create orders --sharded --mirror --split m") == 0
        with pytest.raises(Refused, match="only a part"):
            await orders.get("a")
        await site.grant(7, 500)
        for key in ("gone", "a"):  # The second copier finds its next changes compacted.
            await old.delete("gone")
            await old.put(key, "v", lease=7)
            compacted = (await old.put("z", "v" * 200_000)).revision
            site.etcdctl(f"compact --physical {compacted}")
            site.push_async_callback(stop, follower := asyncio.create_task(copier_into(site, "orders").follow()))
            await copied(site, follower, old, "orders")
            await stop(follower)
        for call in (orders.put("a", ""), orders.watch("a"), orders.compact(compacted)):
            with pytest.raises(Refused, match="is a mirror"):
                await call
        await old.put("z", "old", lease=7)
        words = [*SERVE[:-1], *switch.split(), f"--max-pause={PAUSE}", "--endpoints", *site.mirror.endpoints]
        assert await (await asyncio.create_subprocess_exec(*words, env=environment())).wait() == 0
        assert await run(site.mirror, finish) == 0
        with pytest.raises(Compacted):
            await orders.range("z", revision=compacted - 1)
        assert (await orders.call(TTL, etcd.LeaseTimeToLiveRequest(ID=7, keys=True))).keys == [b"a", b"z"]
        await orders.put("z", "new")
        async with orders.watch("z", start_revision=compacted + 1) as watch:
            assert [(await anext(watch)).value for _ in range(2)] == [b"old", b"new"]

        with pytest.raises(NotExecuted, match="killed"):
            await switch_with(copier_into(site, "own", site.mirror.endpoints), die)
        await site.new.put("k", "default")
        last = await site.new.get("k")
        await switch_with(copier_into(site, "own", site.mirror.endpoints), lose_reply)
        assert await client(site, site.mirror.endpoints, "own").get("k") == last
        with pytest.raises(Refused, match="has stopped this keyspace"):
            await site.new.delete("k")
        await orders.put("z", "other keyspaces go on")
        for result in ("is lifted", "has no fence"):
            assert await run(site.mirror, "mirror unfence --mirror-is-separate") == 0
            assert f"the keyspace default {result}" in capsys.readouterr().err
        await site.new.delete("k")


async def test_a_standby_switches_all_keyspaces_or_none(tmp_path, monkeypatch):
    send = Target.send

    def fail_to_open(name):
        def sent(target, action):
            return (die if isinstance(action, Switch) and target.keyspace == name else send)(target, action)

        monkeypatch.setattr(Target, "send", sent)

    async with Site(tmp_path, SERVE) as site:
        await site.equal(follower := site.follow())
        site.etcdctl("user add root:secret", "user grant-role root root", "user add ann:secret", "role add clerk")
        for line in (
            "keyspace create orders --sharded --split m",
            "role grant-permission clerk readwrite z --keyspace orders",
            "user grant-role ann clerk",
            "auth enable",
        ):
            assert await run(site.source, line) == 0
        address = await site.enter_async_context(Proxy(site.source.endpoints[0], Random(0), 0))
        old, ann = client(site, site.source.endpoints, "orders"), client(site, [address.endpoint], "orders", "ann")
        watch = await ann.watch("z")
        await old.put("z", "1")
        await old.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=7, TTL=500))
        await copied(site, follower, old, "orders")
        await stop(follower)

        fail_to_open("")
        with pytest.raises(NotExecuted, match="not made"):
            await Switchover(site.copier(), PAUSE).run()
        await old.put("z", "2", lease=7)
        fail_to_open("orders")
        with pytest.raises(OutcomeUnknown, match="orders may still be closed"):
            await Switchover(site.copier(), PAUSE).run()
        with pytest.raises(Refused):
            await old.put("z", "lost")
        fail_to_open(None)
        await Switchover(site.copier(), PAUSE).run()
        address.redirect(site.mirror.endpoints[0])
        await client(site, site.mirror.endpoints, "orders", "ann").put("z", "3", lease=7)
        assert [(await anext(watch)).value for _ in range(3)] == [b"1", b"2", b"3"]


async def test_a_standby_is_switched_after_a_keyspace_has_moved_within_its_source(tmp_path):
    async with Site(tmp_path, SERVE) as site:
        await site.equal(follower := site.follow())
        assert await run(site.source, "keyspace create old --sharded --groups 1") == 0
        old = client(site, site.source.endpoints, "old")
        await old.put("k", "v")
        await copied(site, follower, old, "old")
        await stop(follower)
        source = site.copier().source
        move = Copier(source.in_keyspace("old"), Target(source.calls).in_keyspace("new"), site.lines.append)
        await Switchover(move, PAUSE).run()
        with pytest.raises(NotExecuted, match=r"keyspace old: .* delete it in both clusters"):
            await Switchover(site.copier(), PAUSE).run()
        for cluster in (site.source, site.mirror):
            assert await run(cluster, "keyspace delete old --yes") == 0
        await Switchover(site.copier(), PAUSE).run()
        assert (await client(site, site.mirror.endpoints, "new").get("k")).value == b"v"
