"""The replies of idle sessions go without a client's request, and never fill the quota."""

import asyncio

import pytest

from ostraka.client import AsyncClient, Get, Put
from ostraka.database import commands as c
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.sessions import ReadSessions
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


@pytest.fixture(autouse=True)
def short_times(monkeypatch):
    monkeypatch.setattr("ostraka.database.sessions.REPLY_TIME", 6 * SECOND)
    monkeypatch.setattr("ostraka.server.tasks.reply_expiry.SEARCH_INTERVAL", SECOND)


def run_job(cluster, keyspace, count):
    """A job that closes its client with large replies in its sessions."""

    async def job():
        async with AsyncClient(cluster.outside.endpoints, keyspace=keyspace) as client:
            if await client.get("large") is None:
                await client.put("large", bytes(40_000))
            await asyncio.gather(*(client.txn().then(Get("large"), Put("k")).commit() for _ in range(count)))

    asyncio.run(job())


def stored_bytes(cluster, group):
    return [node.host.groups[group].query(ReadSessions()).reply_bytes for node in cluster.nodes.values()]


@pytest.mark.parametrize("keyspace", ["default", "orders"])
def test_an_idle_cluster_drops_the_replies_and_then_writes_nothing(keyspace):
    cluster = InspectedCluster(members=1)
    group = cluster.create(data_groups=1, splits=()).groups[0] if keyspace == "orders" else DEFAULT_GROUP
    run_job(cluster, keyspace, 3)
    cluster.wait(3)
    assert min(stored_bytes(cluster, group)) > 120_000
    cluster.until(lambda: not any(stored_bytes(cluster, group)))
    if group == DEFAULT_GROUP:  # A ledger has other tasks that write for two minutes.
        applied = cluster.nodes[1].default.applied
        cluster.wait(20)
        assert cluster.nodes[1].default.applied == applied


@pytest.mark.parametrize("keyspace", ["default", "orders"])
def test_replies_take_only_a_part_of_the_quota(keyspace):
    cluster = InspectedCluster("raft", "--quota-backend-bytes=8388608", members=1)
    group = cluster.create(data_groups=1, splits=()).groups[0] if keyspace == "orders" else DEFAULT_GROUP
    for _ in range(14):
        run_job(cluster, keyspace, 15)
        cluster.wait(0.3)
    assert 0 < stored_bytes(cluster, group)[0] < 2_500_000


def test_large_replies_go_soon_while_another_member_is_full():
    cluster = InspectedCluster()
    run_job(cluster, "default", 3)
    follower = next(node for node in cluster.nodes.values() if node is not cluster.leader(DEFAULT_GROUP))
    member = follower.member.id
    cluster.kill(follower.number)  # Otherwise it would clear its alarm.
    cluster.do(c.SetAlarm(member, AlarmKind.NOSPACE, True))
    cluster.wait(4.5)
    assert max(stored_bytes(cluster, DEFAULT_GROUP)) < 1000
