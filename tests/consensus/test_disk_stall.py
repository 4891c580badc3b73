"""A leader of Raft or Multi-Paxos steps down if its disk has stalled, but not if the disk is only busy."""

from __future__ import annotations

import pytest

from ostraka.consensus.raft.messages import Appended
from ostraka.consensus.shared.disk_stall import UNDECIDED_BYTES_PER_TIMEOUT
from ostraka.model.events import Propose, Saved, Wake
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members, Request

from .multipaxos.lone import Lone as LonePaxos
from .raft.lone import Lone as LoneRaft


class Leader:
    """A leader with an election timeout of one second. Its followers answer all heartbeats."""

    def __init__(self, engine, **options):
        self.lone = LoneRaft(**options) if engine == "raft" else LonePaxos(**options)
        self.lone.lead()
        self.lone.save()
        self.acknowledge_all()

    def propose(self, size=1):
        """Propose a request with this many bytes. Returns the token of its save."""
        before = self.lone.replica.last_save
        self.lone.do(Propose(((before, Request(bytes(size))),)))
        while self.lone.replica.last_save == before:
            self.lone.wake()
        return self.lone.replica.last_save

    def acknowledge_all(self):
        """Let the followers report that they have saved all entries."""
        self._saved_by_followers = self.lone.replica.status().last
        self._answer()

    def leads_after(self, seconds):
        end = self.lone.now + seconds * SECOND
        while self.lone.replica.deadline <= end and self.lone.replica.status().role == "leader":
            self.lone.wake()
            self._answer()
        return self.lone.replica.status().role == "leader"

    def _answer(self):
        for follower in (2, 3):
            if isinstance(self.lone, LoneRaft):
                self.lone.receive(follower, Appended(self.lone.replica.term, True, self._saved_by_followers, 0))
            else:
                self.lone.accepted(follower, 1, self._saved_by_followers)


@pytest.fixture(params=["raft", "multipaxos"])
def leader(request):
    return Leader(request.param)


def test_a_leader_steps_down_two_timeouts_after_its_disk_has_stalled(leader):
    leader.propose()
    assert leader.leads_after(1.8)
    assert not leader.leads_after(0.4)


def test_each_finished_sync_restarts_the_timeout(leader):
    """Under load, a save waits for the previous sync, and then for its own. Here the two take three seconds."""
    syncing = leader.propose()
    for _ in range(4):
        waiting = leader.propose()
        leader.acknowledge_all()
        assert leader.leads_after(1.5)
        leader.lone.do(Saved(syncing))
        syncing = waiting
    assert not leader.leads_after(2.2)


def test_a_leader_waits_longer_while_no_quorum_has_saved_large_requests(leader):
    leader.propose(2 * UNDECIDED_BYTES_PER_TIMEOUT)
    assert leader.leads_after(3.8)
    assert not leader.leads_after(0.4)


def test_the_extra_time_remains_if_the_followers_finish_first(leader):
    leader.propose(2 * UNDECIDED_BYTES_PER_TIMEOUT)
    assert leader.leads_after(2.5)
    leader.acknowledge_all()
    assert leader.leads_after(1.3)
    assert not leader.leads_after(0.4)


def test_decided_requests_give_no_extra_time(leader):
    leader.propose(2 * UNDECIDED_BYTES_PER_TIMEOUT)
    leader.lone.save()
    leader.acknowledge_all()
    leader.propose()
    assert not leader.leads_after(2.2)


def test_a_sync_of_other_data_restarts_the_timeout(leader):
    """Groups share a log, so a save may wait for a sync that writes only the records of other groups."""
    save = leader.propose()
    assert leader.leads_after(1.5)
    leader.lone.do(Saved(save - 1))
    assert leader.leads_after(1.8)
    assert not leader.leads_after(0.4)


def alone(engine, learners=()):
    """The only voter, which has just begun its election."""
    lone = (LoneRaft if engine == "raft" else LonePaxos)(members=Members((1,), learners=learners))
    while not lone.replica.saves:
        lone.wake()
    return lone


def wait(lone, seconds):
    for _ in range(10 * seconds):
        lone.now += SECOND // 10
        lone.do(Wake())


@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
@pytest.mark.parametrize("learners", [(), (2, 3)])
def test_the_only_voter_waits_for_its_disk_as_candidate_and_as_leader(engine, learners):
    lone = alone(engine, learners)
    vote = lone.replica.last_save
    wait(lone, 5)
    lone.do(Saved(vote))
    assert lone.replica.status().role == "leader"
    lone.do(Propose(((1, Request(b"x")),)))
    wait(lone, 5)
    assert lone.replica.saves and lone.replica.status().role == "leader"


@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
def test_a_leader_of_two_voters_waits_for_its_disk(engine):
    """The other voter can't be elected without this disk."""
    leader = Leader(engine, members=Members((1, 2)))
    leader.propose()
    assert leader.leads_after(5)
