"""The leader compacts old history by itself, and removes the compacted rows without further writes."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.errors import OutcomeUnknown
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.server.basics.config import Retention
from ostraka.server.tasks.auto_compaction import REVISION_MODE_INTERVAL, AutoCompaction
from ostraka.server.tasks.sweeper import start_sweeper
from tests.server.scripted import World
from tests.server.sharded import ShardedWorld

HOUR = 3600 * SECOND


class Scene:
    """A member that compacts automatically. Each write puts the same key."""

    def __init__(self, retention: Retention) -> None:
        self.world = World()
        self.host, self.group, self.member = self.world.host, self.world.group, self.world.member
        self.clock, self.engine = self.world.clock, self.world.engine
        self.clock.timers.clear()  # Only those of the task remain.
        self.world.state_size = 10
        self.member.space.disk_headroom = 90
        AutoCompaction(self.member, retention).start()

    def put(self, times: int = 1) -> None:
        for _ in range(times):
            self.group.propose(Request(c.encode(c.Put(b"k", b"v"))), lambda reply, error: None)
        self.engine.decide()

    def wait(self, duration: int) -> None:
        """Let this time pass in steps of a minute, and decide all proposals."""
        end = self.clock.time + duration
        while self.clock.time < end:
            self.clock.pass_time(min(60 * SECOND, end - self.clock.time))
            while self.engine.proposed:
                self.engine.decide()

    @property
    def status(self) -> c.DatabaseStatus:
        return self.group.query(c.ReadStatus())


def test_history_is_compacted_when_it_is_older_than_the_retention_time() -> None:
    scene = Scene(Retention(age=HOUR))
    scene.put(10)
    old = scene.status.revision
    scene.wait(HOUR // 2)
    scene.put(10)
    scene.wait(HOUR // 2 - 60 * SECOND)
    assert scene.status.compact_revision == -1
    scene.wait(HOUR // 5)
    assert scene.status.compact_revision == old
    scene.wait(HOUR)
    assert scene.status.compact_revision == scene.status.revision


def test_a_restarted_leader_knows_the_age_of_revisions() -> None:
    scene = Scene(Retention())
    scene.world.execute(c.ClusterVersion(c.VERSION_13))
    for _ in range(2):
        scene.put(10)
        scene.world.execute(c.MarkTime(scene.status.revision, scene.clock.time))
        scene.wait(2 * HOUR // 3)
    scene.put()
    AutoCompaction(scene.member, Retention(age=HOUR)).start()
    scene.engine.decide()
    assert scene.status.compact_revision == 11


def test_the_given_number_of_revisions_is_kept() -> None:
    scene = Scene(Retention(revisions=7))
    scene.put(5)
    scene.wait(2 * REVISION_MODE_INTERVAL)
    assert scene.status.compact_revision == -1
    scene.put(50)
    scene.wait(REVISION_MODE_INTERVAL)
    assert scene.status.compact_revision == scene.status.revision - 7


@pytest.mark.slow
def test_the_removal_pauses_while_clients_write() -> None:
    scene = Scene(Retention(revisions=1))
    scene.put(5000)
    scene.clock.pass_time(REVISION_MODE_INTERVAL)
    scene.engine.decide()
    scene.group.propose(Request(c.encode(c.Put(b"k", b"v"))), lambda reply, error: None)
    start_sweeper(scene.host, scene.group)
    scene.engine.decide()
    assert scene.status.is_sweeping and not scene.engine.proposed
    scene.wait(SECOND)
    scene.wait(1)  # For the scheduler's turn.
    assert not scene.status.is_sweeping


@pytest.mark.medium
def test_compacted_rows_are_removed_without_further_writes() -> None:
    scene = Scene(Retention(revisions=1))
    start_sweeper(scene.host, scene.group)
    scene.put(5000)
    scene.wait(REVISION_MODE_INTERVAL)
    scene.wait(SECOND)
    assert scene.status.compact_revision == scene.status.revision - 1
    assert not scene.status.is_sweeping


@pytest.mark.parametrize("headroom", [90, 2])
def test_by_default_history_is_compacted_only_while_the_disk_is_nearly_full(headroom: int) -> None:
    scene = Scene(Retention(age=24 * HOUR, only_when_full=True))
    scene.put(10)
    scene.member.space.disk_headroom = headroom
    scene.wait(25 * HOUR)
    assert scene.status.compact_revision == (-1 if headroom == 90 else scene.status.revision)


def test_an_alarm_of_another_member_counts_as_a_full_disk() -> None:
    scene = Scene(Retention(age=24 * HOUR, only_when_full=True))
    scene.put(10)
    scene.wait(25 * HOUR)
    assert scene.status.compact_revision == -1
    scene.group.propose(Request(c.encode(c.Alarm(0xB2, True))), lambda reply, error: None)
    scene.wait(HOUR)
    assert scene.status.compact_revision == scene.status.revision


def test_a_follower_compacts_nothing_and_a_new_leader_continues_at_once() -> None:
    scene = Scene(Retention(age=HOUR))
    scene.group.role = "follower"
    scene.put(10)
    scene.wait(2 * HOUR)
    assert scene.status.compact_revision == -1
    scene.group.role = "leader"
    scene.wait(HOUR // 10)
    assert scene.status.compact_revision == scene.status.revision


def test_a_lost_proposal_is_repeated() -> None:
    scene = Scene(Retention(revisions=1))
    scene.put(10)
    scene.clock.pass_time(REVISION_MODE_INTERVAL)
    scene.engine.refuse(OutcomeUnknown("lost"))
    assert scene.status.compact_revision == -1
    scene.wait(REVISION_MODE_INTERVAL)
    assert scene.status.compact_revision == scene.status.revision - 1


def test_without_a_retention_time_nothing_is_compacted() -> None:
    scene = Scene(Retention())
    scene.put(10)
    scene.wait(100 * HOUR)
    assert scene.status.compact_revision == -1
    assert not scene.clock.timers


def test_a_tiny_retention_time_does_not_keep_the_server_busy() -> None:
    scene = Scene(Retention(age=1))
    [timer] = scene.clock.timers
    assert timer.when >= scene.clock.time + SECOND


@pytest.mark.parametrize("headroom", [90, 2])
def test_the_history_of_sharded_keyspaces_is_compacted_by_the_same_rules(headroom: int) -> None:
    world = ShardedWorld()
    [orders] = world.open.values()
    world.state_size, world.member.space.disk_headroom = 10, headroom
    for number in range(30):
        world.local.run(world.local.coordinator.execute(c.Put(b"k", b"%d" % number)))
    last = world.local.run(world.local.coordinator.snapshot()).timestamp
    AutoCompaction(world.member, Retention(age=24 * HOUR, only_when_full=True)).start()
    for _ in range(25):
        world.clock.pass_time(HOUR)
        world.local.advance(SECOND)
    assert orders.compaction() == ((0, False) if headroom == 90 else (last, True))
    for _ in range(8):
        world.local.run(world.local.coordinator.tidy())
    assert orders.compaction() == ((0, False) if headroom == 90 else (last, False))
    old = world.local.run(world.local.coordinator.read(c.Range(b"k"), last - 5))
    assert isinstance(old, c.RangeDone if headroom == 90 else c.Failure)
