"""A switch names all that would be lost, and leaves a source that accepts no writes."""

from __future__ import annotations

import asyncio
import signal
from contextlib import suppress

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.errors import NoSpace, NotExecuted, PermissionDenied, Refused
from ostraka.harness.cluster import SERVE
from ostraka.mirror.copier import Copier
from ostraka.mirror.switch import Switchover
from tests.mirror.sites import MIRROR_MARKS, PAUSE, Site, quick_polls, run, stop

pytestmark = [pytest.mark.medium, *MIRROR_MARKS]

__all__ = ["MIRROR_MARKS", "quick_polls"]


@pytest.mark.slow
async def test_later_buckets_are_named_need_force_and_are_stopped_on_each_node(tmp_path, capsys):
    async def write():
        async with AsyncClient([node.endpoint]) as client, AsyncClient([node.endpoint], keyspace="orders") as orders:
            writes = orders.put("k", "v"), client.bucket("likes").counter("k").add(1)
            return await asyncio.gather(*writes, return_exceptions=True)

    async with Site(tmp_path, SERVE) as site:
        node = site.source.add_data_node()
        await site.equal(follower := site.follow())
        await asyncio.to_thread(site.source.await_ready, nodes=[node])
        for line in ("keyspace create orders --sharded", "bucket create likes --type counter"):
            assert await run(site.source, f"{line} --replicas 1") == 0
        target = site.copier().target
        while (await target.read_status()).not_copied != ["likes (bucket)"]:
            await asyncio.sleep(0.05)
        await stop(follower)
        lack = "likes (bucket)"
        assert await run(site.mirror, "mirror status") == 0 and lack in capsys.readouterr().out
        with pytest.raises(NotExecuted, match=r"lacks likes .*--force"):
            await Switchover(site.copier(), PAUSE).run()
        assert not any(isinstance(each, Exception) for each in await write())

        async def freeze_and_stop():
            node.signal(signal.SIGSTOP)
            await Copier.stop_source(copier)

        (copier := site.copier()).stop_source = freeze_and_stop
        with pytest.raises(NotExecuted, match="raise --max-pause"):
            await Switchover(copier, 1, force=True).run()
        node.signal(signal.SIGCONT)
        await site.old.put("k", "v")

        await Switchover(site.copier(), PAUSE, force=True).run()
        assert all("corrupt cluster" in str(each) for each in await write())
        assert any(f"warning: the mirror lacks {lack}" in each for each in site.lines)


async def test_etcd_s_larger_requests_need_force_and_its_stop_outlasts_a_full_quota(tmp_path):
    async with Site(tmp_path, flags=["--max-txn-ops", "129", "--quota-backend-bytes", "1000000"]) as site:
        await site.old.put("large", "v" * 110_000)
        with pytest.raises(NotExecuted, match=r"--max-txn-ops; .* 1 of its keys .*b'large'.* over 110011.*--force"):
            await Switchover(site.copier(), PAUSE).run()
        assert any("requests of over 100000 bytes" in each for each in site.lines)

        site.etcdctl("user add root:secret", "user grant-role root root", "user add ann:one", "auth enable")
        ann = site.client(site.source.endpoints, "ann", "one")
        add_role = "/etcdserverpb.Auth/RoleAdd", etcd.AuthRoleAddRequest(name="new")
        with pytest.raises(PermissionDenied):
            await ann.call(*add_role)
        with pytest.raises(NotExecuted, match="--force") as refusal:
            await Switchover(site.copier(), PAUSE).run()
        (copier := site.copier()).report = lambda line: (
            site.etcdctl("del large", "put late " + "v" * 100_000) if "stopping" in line else site.lines.append(line)
        )
        await Switchover(copier, PAUSE, force=True).run()
        assert any("1 of its keys again, such as b'late'" in each for each in site.lines)

        is_protected = True
        with suppress(PermissionDenied):
            await ann.call(*add_role)
            is_protected = False
        assert is_protected != ("can change users and roles" in str(refusal.value))
        with pytest.raises(NoSpace):
            await site.old.put("k", "v" * 1_000_000)
        with pytest.raises(Refused, match="corrupt cluster"):
            await site.old.delete("late")


async def test_changes_are_watched_without_fragments_or_read_from_a_snapshot(tmp_path):
    async with Site(tmp_path, flags=["--max-request-bytes", "300000"]) as site:
        await site.equal(follower := site.follow())
        await stop(follower)
        for key in "abcde":
            await site.old.put(key, "v" * 250_000)
        copier = site.copier()
        await copier.source.read_revision()
        # etcd's fragments would fit into this, but its one response with all five revisions does not.
        copier.source.calls.endpoints.each[0].channel.http2.largest_message = 1_000_000
        site.lines.clear()
        site.push_async_callback(stop, follower := asyncio.create_task(copier.follow()))
        for value in "12":
            await site.old.put("k", value)
            await site.equal(follower)
        assert [each for each in site.lines if "snapshot" in each] == [
            "the next changes are too large for a watch: reading them from a snapshot"
        ]
