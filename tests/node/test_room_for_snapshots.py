"""A member that can't catch up says why, and the others keep serving."""

import pytest

from ostraka.consensus.pbft.checkpoint import is_passive
from ostraka.database.commands import Compact, DeleteRange, ReadStatus
from ostraka.model.ids import SECOND
from ostraka.server.tasks.disk_space import DiskSpaceMonitor, Reserves
from ostraka.server.tasks.early_compaction import EarlyCompaction
from tests.node.absent_member import Absence, each_engine

pytestmark = pytest.mark.medium


def give_room(member, room):
    member.host.store_free, member.host.disk_margin = room, 0


def without_room(engine, **settings):
    world = Absence(engine, **settings)
    world.miss_more_than_a_snapshot()
    give_room(world.absent, lambda: 100_000)
    world.network.heal()
    assert world.run_until(lambda: "no room for a snapshot" in world.lag_report(), 5 * SECOND)
    return world


@each_engine
def test_a_snapshot_that_does_not_fit_is_not_sent(engine):
    world = without_room(engine)
    world.write(5)
    assert world.absent.group.snapshots.pulled_chunks == 0
    give_room(world.absent, lambda: 10_000_000)
    assert world.come_back() == 1
    assert not world.lag_report()


def test_a_small_volume_for_the_log_does_not_limit_a_snapshot():
    world = Absence("raft")
    world.miss_more_than_a_snapshot()
    world.absent.host.free_disk_bytes = lambda: 100_000
    assert world.come_back() == 1


def test_a_nearly_full_member_takes_a_snapshot_that_frees_its_disk():
    world = Absence("raft")
    world.miss_more_than_a_snapshot()
    world.do(DeleteRange(b"k", b"l"))
    world.write(1)
    world.do(Compact(world.leader.group.query(ReadStatus()).revision))
    world.run_for(SECOND)
    host = world.absent.host
    host.store_free = lambda: host.disk_margin - 1
    assert world.come_back() == 1


def test_a_member_deletes_its_retained_log_to_make_room():
    world = Absence("raft")
    world.miss()
    member = next(each for each in world.others if each is not world.leader)
    assert member.host.log.wal.retained_size()
    member.group.snapshots.guard.lacks_space = True
    world.run_for(SECOND)
    assert not member.host.log.wal.retained_size()


def test_a_wrong_estimate_only_delays_a_snapshot():
    world = without_room("raft")
    for each in world.others:
        each.host.store.live_size = lambda prefix: 1 << 30
    give_room(world.absent, lambda: 10_000_000)
    assert world.come_back(60) == 1
    assert not world.lag_report()


@pytest.mark.slow
def test_a_trial_stays_within_the_room_and_is_rarely_repeated():
    world = without_room("raft")
    assert not world.run_until(lambda: not world.lag_report(), 80 * SECOND)
    assert 0 < world.absent.group.snapshots.pulled_chunks <= 100_000 // 20_000


def test_a_pull_that_fills_the_disk_is_abandoned_and_deleted():
    world = Absence("raft")
    world.miss_more_than_a_snapshot()
    member = world.absent
    before = member.store.live_size(b"g")
    give_room(member, lambda: 10_000_000 if member.group.snapshots.pulled_chunks < 5 else 0)
    world.network.heal()
    assert world.run_until(lambda: "no room" in world.lag_report(), 5 * SECOND)
    assert member.store.live_size(b"g") == before


def test_the_space_of_a_pull_costs_no_history():
    world = Absence("raft", log_per_snapshot=0)
    world.miss()
    snapshots, member = world.absent.group.snapshots, world.absent.server.member

    def used():
        return (20 + 4 * min(snapshots.pulled_chunks, 15)) << 30

    member.space.state_size = used
    world.narrow(50_000)
    disk = DiskSpaceMonitor(member, lambda: (100 << 30) - used(), Reserves())
    disk.on_checked.append(EarlyCompaction(member, disk, lambda: True).check)
    world.absent.post(disk.start)
    assert world.come_back(60) == 1
    assert world.leader.group.query(ReadStatus()).compact_revision <= 0


def test_the_full_disk_of_a_member_that_cannot_catch_up_stops_no_puts():
    world = Absence("raft")
    world.miss_more_than_a_snapshot()
    world.absent.low_space_until = world.now + 100 * SECOND
    world.network.heal()
    world.run_for(15 * SECOND)
    assert "no room" in world.lag_report() and not world.leader.group.query(ReadStatus()).full_members
    world.write(1)


@each_engine
def test_a_member_that_cannot_catch_up_collects_no_new_entries(engine):
    world = without_room(engine, tail_bytes=10_000)
    world.write()
    assert world.absent.group.engine.log.size < 500_000
    before = world.absent.group.engine.log.size
    world.write()
    assert world.absent.group.engine.log.size <= before


@pytest.mark.slow
def test_a_passive_backup_votes_again_when_another_backup_fails():
    world = without_room("pbft", tail_bytes=10_000)
    world.write(42)
    assert is_passive(world.absent.group.engine)
    failed = next(each for each in world.others if each is not world.leader)
    world.network.cut([(failed.node, node) for node in world.nodes] + [(node, failed.node) for node in world.nodes])
    world.write(1)


def test_a_member_that_cannot_catch_up_is_not_elected():
    """A leader of Multi-Paxos first learns what it lacks."""
    world = without_room("multipaxos")
    for _ in range(6):
        world.restart(world.leader)
        assert not world.leads(world.absent.node)
    world.write(1)


def test_a_member_says_that_the_log_outruns_its_snapshots():
    world = Absence("raft", stored=100_000)
    world.leader.host.free_disk_bytes = lambda: 0
    world.miss()
    world.narrow(600_000)
    world.network.heal()
    for _ in range(80):
        world.do(DeleteRange(bytes(20_000)))
        world.run_for(SECOND // 20)
    assert "each snapshot is outdated" in world.lag_report()
    world.come_back(30)
    world.write(1)
    world.run_for(SECOND)
    assert not world.lag_report()
