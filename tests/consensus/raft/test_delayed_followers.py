"""Delayed followers: which followers get an entry at once, and when the others get it."""

from __future__ import annotations

import pytest

from ostraka.consensus.raft.messages import Append, Forward, PreVoteResponse, ReadIndexRequest, Vote
from ostraka.model.engine import Settings
from ostraka.model.events import Applied, LinkDown, Propose, Receive
from ostraka.model.ids import MILLISECOND
from ostraka.model.requests import Members, Request, pack

from .lone import Lone

DEFAULT = Settings()


def sent(lone):
    """The indexes of the entries that the last step has sent to each follower."""
    found = {}
    for send in lone.sends(Append):
        for follower in send.to:
            found.setdefault(follower, []).extend(entry.index for entry in send.message.entries)
    return found


def propose(lone, later=MILLISECOND):
    """Propose one entry, and save it. Return what was sent."""
    token = lone.replica.log.last.index + 1
    lone.do(Propose(((token, Request(b"put")),)), later=later)
    found = sent(lone)
    lone.save()
    return found


def answer_in_order(lone, *followers):
    for follower in followers:
        lone.now += 1
        lone.acknowledge(follower)


def streaming(*fastest_first, **settings):
    """A leader of three that has just sent entry 2 to all followers. They have answered in this order."""
    lone = Lone(**settings).lead()
    assert propose(lone) == {2: [2], 3: [2]}
    answer_in_order(lone, *fastest_first)
    return lone


@pytest.mark.parametrize(("fast", "slow"), [(2, 3), (3, 2)])
def test_only_the_fastest_quorum_gets_each_entry_at_once(fast, slow):
    lone = streaming(fast, slow)
    for index in range(3, 10):
        assert propose(lone) == {fast: [index]}
        lone.acknowledge(fast)
        assert lone.replica.commit == index and not sent(lone)
    assert propose(lone) == {fast: [10], slow: list(range(3, 11))}


def test_a_follower_that_has_become_faster_replaces_the_other():
    lone = streaming(2, 3)
    while 3 not in propose(lone):
        lone.acknowledge(2)
    answer_in_order(lone, 3, 2)
    assert list(propose(lone)) == [3]


def test_answers_to_heartbeats_do_not_count_as_speed():
    """They don't wait for the follower's disk."""
    lone = streaming(3, 2)
    lone.wake()
    answer_in_order(lone, 2, 3)
    assert propose(lone) == {3: [3]}


def test_no_delay_is_much_longer_than_a_heartbeat_interval():
    lone = streaming(2, 3, heartbeat=MILLISECOND)
    assert propose(lone, later=MILLISECOND // 2) == {2: [3]}
    lone.acknowledge(2)
    assert propose(lone, later=MILLISECOND // 2) == {2: [4], 3: [3, 4]}


@pytest.mark.parametrize("settings", [{}, {"follower_delay": 0}])
def test_all_followers_get_an_entry_after_a_pause(settings):
    lone = streaming(2, 3, **settings)
    assert propose(lone, later=lone.settings.follower_delay) == {2: [3], 3: [3]}


def test_the_delayed_follower_gets_the_last_entry_with_its_commit():
    lone = streaming(2, 3)
    propose(lone)
    lone.acknowledge(2)
    committed_at = lone.now
    lone.wake()
    assert lone.now == committed_at + DEFAULT.tell_within and sent(lone) == {2: [], 3: [3]}
    assert {send.message.commit for send in lone.sends(Append)} == {3}


def test_the_delayed_follower_replaces_one_that_does_not_answer():
    lone = streaming(2, 3)
    propose(lone)
    proposed_at = lone.now
    lone.wake()
    assert lone.now == proposed_at + DEFAULT.follower_delay and sent(lone) == {3: [3]}
    lone.acknowledge(3)
    assert lone.replica.commit == 3
    propose(lone)
    lone.acknowledge(3)
    assert propose(lone) == {3: [5]}


def test_a_follower_with_a_broken_link_is_replaced_at_once():
    lone = streaming(2, 3)
    lone.do(LinkDown(2))
    assert propose(lone)[3] == [3]


def test_a_read_at_a_follower_ends_its_delay_for_some_time():
    lone = streaming(2, 3)
    propose(lone)
    lone.acknowledge(2)
    lone.receive(3, ReadIndexRequest(1, 7, 1))
    assert sent(lone) == {3: [3]}
    asked_at = lone.now
    while len(propose(lone)) == 2:
        lone.acknowledge(2, 3)
    assert DEFAULT.heartbeat <= lone.now - asked_at <= DEFAULT.heartbeat + MILLISECOND


def test_a_follower_that_forwards_requests_is_not_delayed():
    """It does not replace the faster follower in the quorum."""
    lone = streaming(2, 3)
    lone.do(Receive(3, Forward(1, 7, 1, pack((Request(b"put"),)))), later=MILLISECOND)
    assert sent(lone) == {2: [3], 3: [3]}


def test_a_quorum_of_five_voters_has_two_followers_and_no_learner():
    lone = Lone(members=Members((1, 2, 3, 4, 5), learners=(6,)))
    lone.campaign()
    lone.receive(3, PreVoteResponse(1, True))
    lone.save()
    lone.do(Receive(2, Vote(1, True)), Receive(3, Vote(1, True)))
    lone.save()
    lone.acknowledge(2, 3, 4, 5, 6)
    propose(lone)
    answer_in_order(lone, 5, 3, 6, 2, 4)
    assert set(propose(lone)) == {3, 5}


@pytest.mark.parametrize(
    ("settings", "events"),
    [({}, [LinkDown(3)]), ({"max_in_flight": 1}, []), ({"max_held": 1, "max_in_flight": 2}, [])],
    ids=["lost probe", "full window", "evicted entries"],
)
def test_a_follower_that_can_get_no_entries_still_gets_heartbeats(settings, events):
    """Without heartbeats it would never get another probe or a snapshot, and would begin an election."""
    lone = streaming(2, **settings)
    lone.do(*events)
    contact_at = lone.now
    for _ in range(500):
        if 3 in propose(lone, later=MILLISECOND // 2):
            contact_at = lone.now
        lone.acknowledge(2)
        assert lone.now - contact_at < 2 * DEFAULT.heartbeat


@pytest.mark.parametrize(
    "before", [[], [Receive(3, ReadIndexRequest(1, 7, 1))]], ids=["still delayed", "delay just ended"]
)
def test_entries_are_not_compacted_before_a_delayed_follower_has_got_them(before):
    lone = streaming(2, 3, tail=1, compact_every=1)
    for _ in range(4):
        propose(lone)
        lone.acknowledge(2)
    lone.do(*before, Applied(6, 6))
    if not before:
        lone.wake()
    assert sent(lone)[3] == [3, 4, 5, 6]
