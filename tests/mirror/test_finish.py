"""`ostraka mirror finish`, in real processes."""

import asyncio

import pytest

from ostraka.api import etcd
from ostraka.database.mirror.actions import Phase
from ostraka.errors import Refused, Unavailable
from ostraka.harness.cluster import SERVE
from ostraka.mirror.clusters import Target
from ostraka.mirror.copier import Copier
from ostraka.mirror.switch import Switchover
from tests.mirror.sites import MIRROR_MARKS, PAUSE, Site, client, quick_polls, run

pytestmark = [pytest.mark.medium, *MIRROR_MARKS]

__all__ = ["MIRROR_MARKS", "quick_polls"]
ENDED = "`ostraka mirror finish` has ended"


async def fill(keyspace):
    await keyspace.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=7, TTL=600))
    await keyspace.put("lock", "owner", lease=7)
    return await keyspace.watch("lock")


async def renewed_ttl(keyspace):
    return (await keyspace.call("/etcdserverpb.Lease/LeaseKeepAlive", etcd.LeaseKeepAliveRequest(ID=7))).TTL


async def check_switched(keyspace):
    @keyspace.transactional
    async def read(t):
        return await t.get("lock")

    for call in (lambda: keyspace.get("lock"), read):
        with pytest.raises(Refused, match="has stopped this keyspace's reads"):
            await call()


async def check_finished(keyspace, watch):
    assert await renewed_ttl(keyspace) == 0
    await check_switched(keyspace)
    for call in (lambda: anext(watch), lambda: keyspace.watch("lock")):
        with pytest.raises(Refused, match=ENDED):
            await call()


@pytest.mark.slow
async def test_the_cluster_of_a_finished_default_keyspace_is_still_operated(tmp_path):
    async with Site(tmp_path, SERVE) as site:
        watch, source = await fill(site.old), site.copier().source
        await Switchover(Copier(source, Target(source.calls).in_keyspace("new"), site.lines.append), PAUSE).run()
        await check_switched(site.old)
        assert await renewed_ttl(site.old) == 600
        assert await run(site.source, "mirror finish --keyspace new") == 0
        await check_finished(site.old, watch)
        assert await renewed_ttl(client(site, site.source.endpoints, "new")) == 600

        site.etcdctl("endpoint health", "endpoint status", "endpoint hashkv")
        while await run(site.source, "doctor"):  # The finding about the mirror's load lasts a moment longer.
            await asyncio.sleep(0.2)
        for line in ("status", f"backup save {tmp_path}/saved"):
            assert await run(site.source, line) == 0
        await Switchover(site.copier(), PAUSE).run()  # To a standby.
        assert (await client(site, site.mirror.endpoints, "new").get("lock")).value == b"owner"
        await check_switched(site.new)

        site.etcdctl("alarm disarm")
        assert await run(site.source, "mirror unfence --mirror-is-separate") == 0
        assert await run(site.source, "mirror finish --keyspace new") == 0
        await site.old.put("lock", "in use again")
        assert (await site.old.get("lock")).value == b"in use again"


@pytest.mark.slow
async def test_all_keyspaces_of_another_cluster_are_finished(tmp_path, capsys, monkeypatch):
    async with Site(tmp_path, SERVE) as site:
        assert await run(site.source, "keyspace create orders --sharded --groups 1") == 0
        old = [client(site, site.source.endpoints, name) for name in ("", "orders")]
        watches, finish = await asyncio.gather(*map(fill, old)), f"mirror finish --from {site.source.endpoints[0]}"
        assert await run(site.mirror, finish) == 1
        await Switchover(site.copier(), PAUSE).run()
        await asyncio.gather(*map(check_switched, old))
        assert await run(site.mirror, f"mirror finish --from {site.mirror.endpoints[0]}") == 1
        assert await run(site.mirror, "mirror finish") == 1
        assert "add --source-is-down" in capsys.readouterr().err
        for name in ("", "orders"):
            assert (await site.copier().target.in_keyspace(name).read_status()).phase == Phase.SWITCHED
        assert [await renewed_ttl(each) for each in old] == [600, 600]
        assert await run(site.mirror, finish) == 0
        await asyncio.gather(*map(check_finished, old, watches))

        async def without_orders(target):
            return [], {"orders": Unavailable("no leader")}

        monkeypatch.setattr(Target, "standby_keyspaces", without_orders)
        assert await run(site.mirror, "mirror status") == 1 and "orders is not shown" in capsys.readouterr().err


async def test_a_running_etcd_is_not_finished(tmp_path, capsys):
    async with Site(tmp_path) as site:
        await Switchover(copier := site.copier(), PAUSE).run()
        assert await run(site.mirror, f"mirror finish --from {site.source.endpoints[0]}") == 1
        assert "the source is etcd" in capsys.readouterr().err
        assert await run(site.mirror, "mirror finish") == 1
        assert (await copier.target.read_status()).phase == Phase.SWITCHED
        assert await run(site.mirror, "mirror finish --source-is-down") == 0
        assert (await copier.target.read_status()).phase == Phase.FINISHED
