"""The log stays on disk for a lagging member while it is smaller than a snapshot, and there is room."""

import os

import pytest

from ostraka.database import commands
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND
from ostraka.model.requests import Request
from tests.node.absent_member import MISSED, VALUE, Absence, each_engine
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


crash_engines = pytest.mark.parametrize("engine", ["raft", "multipaxos"])


@each_engine
def test_all_members_retain_the_log_through_restarts_until_the_absent_one_has_it(engine):
    world = Absence(engine)
    assert not any(world.retained())
    world.miss()
    for member in world.others:
        world.restart(member)
        assert member.group.status().first > world.absent.group.applied + 1, "a start replays no retained entries"
    assert all(world.retained())
    assert world.come_back() == 0
    world.run_for(SECOND)
    assert not any(world.retained())


@pytest.mark.slow
@each_engine
def test_a_log_that_outgrows_a_snapshot_is_deleted(engine):
    world = Absence(engine)
    world.miss_more_than_a_snapshot()
    assert not any(world.retained())
    assert world.come_back() == 1


def test_a_snapshot_is_sent_if_the_log_on_disk_is_larger():
    world = Absence("raft", log_per_snapshot=0.05)
    world.miss()
    assert world.come_back() == 1


def test_the_retained_log_takes_at_most_half_of_the_room():
    world = Absence("raft")
    wal = world.leader.host.log.wal
    world.miss()
    assert wal.retained_size() > 100_000
    world.leader.host.free_disk_bytes = lambda: 100_000 - wal.retained_size()
    world.run_for(SECOND)
    assert wal.retained_size() <= 50_000
    assert world.come_back() == 1


@pytest.mark.slow
@each_engine
@pytest.mark.parametrize("files", ["wal.retained-", "wal.index-"])
def test_damaged_retained_files_cost_only_a_snapshot(engine, files):
    world = Absence(engine)
    world.miss()
    for member in world.others:
        name = member.disk.durable_names(files)[-2]
        member.disk.flip_bits(name, len(member.disk.durable(name)) // 2, 1)
        world.restart(member)
    hosts = [each.host for each in world.others]
    assert world.come_back(30) == 1
    assert not any(each.failed for each in hosts)


@each_engine
def test_the_log_after_a_snapshot_stays_during_its_pull(engine):
    world = Absence(engine, log_per_snapshot=0)
    world.miss()
    world.narrow(300_000)
    world.network.heal()
    assert world.run_until(lambda: world.absent.group.snapshots.pulled_chunks > 1, 10 * SECOND)
    world.write(size=10)
    assert not world.absent.host.metrics.snapshots_installed
    assert world.come_back(30) == 1
    assert any(each.host.metrics.retained_bytes_read for each in world.others)


@pytest.mark.slow
def test_a_long_pull_outlasts_a_broken_link():
    world = Absence("raft", stored=10, log_per_snapshot=0)
    world.write(200, 10_000)
    world.miss()
    world.narrow(20_000)
    world.network.heal()
    world.run_for(85 * SECOND)
    snapshots, before = world.absent.group.snapshots, world.absent.group.snapshots.pulled_chunks
    world.leave()
    world.run_for(7 * SECOND)
    assert before and not snapshots.generation and world.absent.group.engine.fetching
    world.narrow(10_000_000)
    assert world.come_back() == 1


def test_a_lagging_member_that_alone_reaches_a_quorum_learns_and_then_leads():
    world = Absence("multipaxos", nodes=5)
    world.miss()
    world.network.heal()
    world.leader.crash()
    world.network.cut([(one.node, other.node) for one in world.others for other in world.others if one is not other])
    assert world.run_until(lambda: world.leads(world.absent.node), 20 * SECOND)


def with_short_logs(engine):
    flush_policy = {"flush_interval": 100 * MILLISECOND, "check_interval": 100 * MILLISECOND}
    return InspectedCluster(engine, tail=4, segment_size=20_000, **flush_policy)


@pytest.mark.slow
@crash_engines
def test_the_groups_of_a_keyspace_catch_up_from_the_shared_log(engine):
    cluster = with_short_logs(engine)
    keyspace = cluster.create()
    for key in (b"a", b"z"):
        cluster.put(1, key, os.urandom(500_000))
    cluster.wait(1)
    image = cluster.stop_and_copy(3)
    cluster.until(lambda: all(cluster.leader(group) for group in keyspace.groups))
    for number in range(2 * MISSED):
        cluster.put(1, b"%c%d" % (b"az"[number % 2], number), bytes(VALUE))
    cluster.wait(1)
    cluster.restart(1)
    cluster.wait(3)
    groups = cluster.start_from(3, image).host.groups
    cluster.until(
        lambda: all(each.applied >= cluster.nodes[2].host.groups[each.id].applied for each in groups.values())
    )
    assert [each.snapshots.generation for each in groups.values() if each.live_size() > 500_000] == [0, 0]


def deposed_leader(cluster):
    """Cut the leader off with entries that will never be committed."""
    cluster.do(commands.Put(b"large", os.urandom(500_000)))
    cluster.wait(1)
    old = cluster.leader(DEFAULT_GROUP)
    cluster.disconnect(old.number)
    old.default.propose(Request(commands.encode(commands.Put(b"undecided", b""))), lambda *_: None)
    cluster.wait(5)
    for number in range(MISSED):
        cluster.do(commands.Put(b"k%d" % number, bytes(VALUE)))
    cluster.wait(1)
    return old


@pytest.mark.slow
@crash_engines
def test_a_deposed_leader_needs_no_snapshot(engine):
    cluster = with_short_logs(engine)
    old = deposed_leader(cluster)
    cluster.connect(old.number)
    cluster.until(lambda: old.default.applied > MISSED)
    assert not old.host.metrics.snapshots_installed and not old.default.query(commands.Range(b"undecided")).kvs


@crash_engines
def test_records_before_an_installed_snapshot_are_never_sent(engine):
    """They may be proposals that were never decided."""
    cluster = with_short_logs(engine)
    old = deposed_leader(cluster)
    undecided = old.default.status().last
    cluster.leader(DEFAULT_GROUP).host.free_disk_bytes = lambda: 0
    cluster.wait(1)
    cluster.connect(old.number)
    cluster.until(lambda: old.host.metrics.snapshots_installed)
    for _ in range(2):
        cluster.wait(1)
        assert old.host.log.wal.first_mark(DEFAULT_GROUP) <= undecided < old.default.retention.first
        old = cluster.restart(old.number)


def test_multi_paxos_drops_such_records_at_its_start():
    """Unlike Raft and PBFT, it can't tell them from decided ones by itself."""
    cluster = with_short_logs("multipaxos")
    cluster.do(commands.Put(b"before", b""))
    node = cluster.leader(DEFAULT_GROUP)
    installed = node.default.applied
    node.default.retention.distrust_log()
    cluster.do(commands.Put(b"after", b""))
    cluster.wait(1)
    assert node.default.status().first <= installed
    node = cluster.restart(node.number)
    cluster.wait(1)
    assert node.default.status().first == installed + 1
