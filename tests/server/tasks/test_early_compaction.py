"""Writers are slowed while their history fills a quota or a disk."""

import pytest

from ostraka.api import etcd
from ostraka.database.commands import Compact, Put, encode
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND
from ostraka.model.requests import Request
from ostraka.server.tasks.disk_space import DiskSpaceMonitor, Reserves
from ostraka.server.tasks.early_compaction import EarlyCompaction
from tests.server.scripted import World

MB = 1_000_000


def backlogs_after(keys, used, is_full=False, is_allowed=True, compacts=False):
    """The pressure after puts of 10 kB, on a quota of 100 MB."""
    world = World(quota=100 * MB)
    member, backlogs = world.member, world.member.host.backlogs
    early = EarlyCompaction(member, DiskSpaceMonitor(member, lambda: 1 << 40, Reserves()), lambda: is_allowed)
    for key in keys:
        member.group.propose(Request(encode(Put(key, bytes(9999)))), lambda reply, error: None)
    if compacts:
        member.group.propose(Request(encode(Compact(5))), lambda reply, error: None)
    world.settle()
    world.store.live_size = lambda prefix: used * MB
    early.check(is_full)
    backlogs.update([], [])
    return backlogs


def gap_after(*arguments, **options):
    """The milliseconds between two puts."""
    return backlogs_after(*arguments, **options).write_gaps.get("", 0) / MILLISECOND


@pytest.mark.parametrize(("used", "gap"), [(40, 0), (60, 5), (90, 20), (99, 25)])
def test_overwrites_are_slowed_until_the_room_lasts_20_seconds(used, gap):
    assert gap_after([b"k"] * 10, used) == pytest.approx(gap, rel=0.05)


@pytest.mark.parametrize(("used", "rate"), [(40, 0), (60, 2 * MB), (90, 1 << 20)])
def test_copies_to_the_groups_of_the_node_are_slowed_like_the_writers(used, rate):
    assert backlogs_after([b"k"] * 10, used).copy_rates.get(DEFAULT_GROUP, 0) == pytest.approx(rate, rel=0.05)


def test_nobody_waits_for_space_that_will_not_return():
    assert gap_after([b"%d" % number for number in range(10)], 90) == 0
    assert gap_after([b"k"] * 10, 90, is_allowed=False) == 0
    assert gap_after([b"k"] * 10, 100, is_full=True) == 0


def test_the_space_of_a_clients_compaction_returns_before_the_quota_is_full():
    backlogs = backlogs_after([b"k"] * 10, 60, is_allowed=False, compacts=True)
    assert backlogs.space_returns and backlogs.write_gaps
    assert not backlogs_after([b"k"] * 10, 40, is_allowed=False, compacts=True).space_returns
    assert not backlogs_after([b"k"] * 10, 60, is_allowed=False).space_returns


@pytest.mark.parametrize(("used", "headroom", "gap"), [(400, 600, 0), (600, 400, 0.5), (960, 40, 5), (50, 10, 0)])
def test_overwrites_are_slowed_on_a_disk_that_they_fill(used, headroom, gap):
    world = World()
    member, backlogs = world.member, world.member.host.backlogs
    world.state_size = used * MB
    member.space.note_disk(headroom * MB, ())
    early = EarlyCompaction(member, DiskSpaceMonitor(member, lambda: 1 << 40, Reserves()), lambda: True)
    for _ in range(10):
        member.group.propose(Request(encode(Put(b"k", bytes(9999)))), lambda reply, error: None)
        world.settle()
        early.check(False)
    backlogs.update([], [])
    assert backlogs.write_gaps.get("", 0) / MILLISECOND == pytest.approx(gap, rel=0.05)
    assert member.space.nears_limit(MB) == (used == 960)
    assert not member.space.nears_limit(100)


@pytest.mark.parametrize(("live", "rewrites"), [(600, 0), (400, 1)])
def test_a_roomy_disk_is_rewritten_once_after_a_compaction_of_most_data(live, rewrites):
    world, begun = World(), []
    world.state_size = 1000 * MB
    world.store.live_size = lambda prefix: live * MB
    world.store.compact = begun.append
    DiskSpaceMonitor(world.member, lambda: 1 << 40, Reserves()).start()
    for command in (Put(b"k", b""), Compact(2), Put(b"k", b""), Put(b"k", b"")):
        world.member.group.propose(Request(encode(command)), lambda reply, error: None)
        world.settle()
        world.clock.pass_time(1000 * MILLISECOND)
    assert len(begun) == rewrites


def test_writers_get_slower_while_a_rewrite_waits_for_a_backup():
    world, rewrites = World(), []
    member = world.member
    world.state_size = 600 * MB
    world.store.compact = rewrites.append
    disk = DiskSpaceMonitor(member, lambda: 500 * MB, Reserves())
    disk.on_checked.append(EarlyCompaction(member, disk, lambda: True).check)
    disk.start()

    def gap_in(seconds):
        for _ in range(seconds):
            world.settle()
            world.clock.pass_time(1000 * MILLISECOND)
        return member.host.backlogs.for_space[0].write_gap / MILLISECOND

    for command in (*[Put(b"k", bytes(9999))] * 10, Compact(5)):
        member.group.propose(Request(encode(command)), lambda reply, error: None)
    assert gap_in(2) == pytest.approx(0.5, rel=0.1)
    assert gap_in(48) == pytest.approx(5, rel=0.1)
    rewrites.pop()(None)
    assert gap_in(2) == pytest.approx(0.5, rel=0.1)


def test_a_put_that_does_not_fit_waits_while_space_returns():
    world = World(quota=100 * MB)
    world.store.live_size = lambda prefix: 100 * MB
    world.member.space.measure_quota()
    world.member.host.backlogs.space_returns = True
    ended = world.call("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=bytes(1000)))
    world.clock.pass_time(100 * MILLISECOND)
    world.settle()
    assert not ended
    world.store.live_size = lambda prefix: 20 * MB
    world.member.space.measure_quota()
    world.clock.pass_time(100 * MILLISECOND)
    world.settle()
    assert [each.message for each in ended] == [""]
