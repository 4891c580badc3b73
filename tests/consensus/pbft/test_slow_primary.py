"""A primary that delays requests, withholds its own removal, or bends the time is replaced."""

from __future__ import annotations

from functools import partial

import pytest

from ostraka.consensus.pbft import PBFT, reconfiguration
from ostraka.consensus.pbft.messages import Prepare, PrePrepare, Report
from ostraka.consensus.pbft.roles import Clock
from ostraka.consensus.pbft.slow_primary import PERIOD, Delays
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Entry, Kind, Members, SnapshotMeta
from ostraka.testing.engine_cluster import EngineCluster

from .lone import FOUR, Lone, batch, entry, forward, pre_prepare


class Delaying(EngineCluster):
    """Four members, of which the `slow` ones send their proposals just before any backup would complain."""

    slow = ()

    def transmit(self, member, send):
        delay = 400 * MILLISECOND if member.id in self.slow and isinstance(send.message, PrePrepare) else 0
        self.later(delay, partial(super().transmit, member, send))


@pytest.mark.slow
@pytest.mark.parametrize(("slow", "view"), [((), 0), ((1,), 1), ((1, 2, 3, 4), 2)])
def test_a_slow_primary_is_replaced_unless_the_others_are_no_faster(slow, view):
    cluster = Delaying(PBFT, 1, nodes=4)
    cluster.slow = slow
    for _ in range(400):
        if not cluster.open:
            cluster.propose(4)  # Only one backup has a client.
        cluster.run(100)
    assert {each.engine.view for each in cluster.members.values()} == {view}


def test_the_demand_rises_until_a_primary_fails_that_has_inherited_slow_times():
    delays, periods = Delays(), []
    for _ in range(3):
        beat = 0
        while not delays.is_slow:
            delays.measure([((1, 1, beat // 7), 1)], 10)
            beat += 1
        periods.append(beat // PERIOD)
        delays.begin_view(1)
    assert periods[:2] == [1, 1] and 30 < periods[2] < 40


@pytest.mark.parametrize("fast_beats", [0, 10, 30, 49, 80])
@pytest.mark.parametrize(("slow_beats", "demands_speed"), [(20, True), (35, False), (49, False)])
def test_a_backup_remembers_a_slow_primary_wherever_the_period_ends(fast_beats, slow_beats, demands_speed):
    """The first primary becomes slow, and other backups replace it. The next two primaries are just as slow.

    If the first primary was slow only briefly, this backup still demands that both be fast.
    """
    delays = Delays()

    def measure(beats, delay):
        for beat in range(beats):
            delays.measure([((1, delay, beat - age), 1) for age in range(delay + 1)], 10)

    measure(fast_beats, delay=0)
    measure(slow_beats, delay=3)
    for _ in range(2):
        delays.begin_view(1)
        measure(PERIOD, delay=3)
    assert delays.is_slow == demands_speed


def test_a_batch_is_not_withheld_behind_others():
    delays = Delays()
    for beat in range(22):
        assert not delays.withholds
        delays.measure([((1, 1, beat), 1), ((2, 1, 1), 1)], 10)
    assert delays.withholds


def test_a_primary_cannot_prevent_its_own_removal():
    class Clinging(EngineCluster):
        def arrive(self, sender, to, data):
            if to != 1 or not isinstance(self.message(data), reconfiguration.ChangeRequest):
                super().arrive(sender, to, data)

    cluster = Clinging(PBFT, 1, nodes=4, spare=1)
    tokens = [cluster.change(node, Members((2, 3, 4, 5))) for node in (3, 4)]
    cluster.run(3000)
    assert [cluster.ended.get(each) for each in tokens] == ["Done", "Done"]


def test_a_primary_neither_saves_up_drift_nor_uses_the_slack_twice():
    clock = Clock(2 * SECOND, 200_000)
    for now in range(0, 1000 * SECOND, SECOND):
        clock.saw(now, now)
    assert not clock.allows(now + 11 * SECOND, now) and not clock.allows(now - 11 * SECOND, now)
    clock.saw(now + 2 * SECOND, now)
    assert clock.allows(now + 2 * SECOND, now) and not clock.allows(now + 3 * SECOND, now)


@pytest.mark.parametrize(("stamps", "accepted"), [((0, 2, 4), [True, True, False]), ((1 << 33,), [False])])
def test_a_time_far_in_the_past_or_the_future_is_refused(stamps, accepted):
    lone, found = Lone(applied=SnapshotMeta(0, 3, 10**12, FOUR), records=Lone().replica.hard_state()), []
    for index, seconds in enumerate(stamps, 4):
        lone.receive(1, pre_prepare(Entry(index, 0, seconds * SECOND, Kind.REQUESTS, (batch(b"a", number=index),))))
        found.append(bool(lone.sends(Prepare)))
        lone.wait(2000)
    assert found == accepted


def test_a_backup_grants_the_primary_the_time_of_its_own_slow_saves_and_no_more():
    lone = Lone()
    lone.save()
    lone.receive(1, pre_prepare(entry(1, b"first")))
    lone.wait(700)
    lone.save()
    lone.receive(3, forward(batch(b"withheld", number=2)))
    waited = 0
    while not lone.replica.suspects:
        for node in (1, 3):
            lone.receive(node, Report(0, True, 0, 0))
        lone.wait(100)
        waited += 100
    assert waited == 2800
