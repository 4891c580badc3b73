"""Membership changes of Multi-Paxos: a configuration decides from α slots after its own. (PMS §3; PMMC, WINDOW)"""

from __future__ import annotations

from ostraka.consensus.multipaxos import membership
from ostraka.model.requests import Members
from tests.stories.story import Story

from .scenes import led_by, replica, scene


def until_done(s: Story, token: int, leader: int = 1) -> None:
    for _ in range(40):
        s.advance(100)
        if s.answer(token) is not None:
            return
    raise AssertionError(f"n{leader} never finishes:\n" + "\n".join(s.transcript[-30:]))


def test_all_members_can_be_replaced_at_once() -> None:
    """Each slot has one configuration, so the old and the new one may be disjoint. The old members can then stop."""
    s = scene(3, spare=3)
    s.elect(1)
    s.propose(1, "a")
    s.settle()
    token = s.change(1, 4, 5, 6)
    until_done(s, token)
    assert s.answer(token) == "done"
    s.advance(5_000)
    for n in (1, 2, 3):
        s.crash(n)
    s.advance(5_000)
    (leader,) = [n for n in (4, 5, 6) if s.role(n) == "leader"]
    token = s.propose(leader, "b")
    s.settle()
    s.advance(500)
    assert str(s.answer(token)).startswith("committed") and {s.state(n) for n in (4, 5, 6)} == {"a b"}
    assert s.status(leader).members == Members((4, 5, 6))


def test_a_removed_member_can_stop_at_once_even_if_all_others_crash() -> None:
    """A removed member stops as soon as a member that executed the change tells it so. The others must not need it.

    Here all new members crash at that moment, and have flushed no state. They must learn from their logs that they are
    members.
    """
    s = scene(3, spare=3)
    s.elect(1)
    s.change(1, 4, 5, 6)

    def new_members_decide() -> bool:
        return any(node.state[0].members == Members((4, 5, 6)) for node in s.nodes.values())

    for _ in range(100):
        s.settle(until=new_members_decide)
        if new_members_decide():
            break
        s.wake(1)
    assert new_members_decide()
    for n in s.nodes:
        s.crash(n)
    s.only(4, 5, 6)
    for n in (4, 5, 6):
        s.start(n)
    s.advance(10_000)
    assert [n for n in (4, 5, 6) if s.role(n) == "leader"]


def test_outgoing_members_stay_until_a_quorum_knows_the_new_configuration() -> None:
    """Two of three new members accept proposals but miss an earlier slot, so they don't know the configuration yet."""
    s = scene(3, spare=3)
    s.elect(1)
    until_done(s, s.change(1, 1, 2, 3, "learning", 4, 5, 6))
    s.heartbeat(1, times=2)
    s.partition((1, 2, 3, 6))
    token = s.change(1, 4, 5, 6)
    s.settle()
    s.heal()
    s.lose("Learned")
    s.advance(500)
    first, members = replica(s, 1).schedule[-1]
    assert s.committed(1) >= first - 1, "the new configuration decides"
    assert members.outgoing == (1, 2, 3) and s.answer(token) is None
    s.free()
    until_done(s, token)
    assert replica(s, 1).schedule[-1][1] == Members((4, 5, 6)) and s.answer(token) == "done"


def test_nothing_is_proposed_beyond_the_window() -> None:
    """The configuration of slot s depends on the slots up to s - α, so at most α slots are open. (Trap T9)"""
    s = scene(3)
    s.elect(1)
    s.only(1)
    for number in range(membership.ALPHA + 10):
        s.propose(1, f"r{number}")
    assert led_by(s, 1).next == membership.ALPHA + 1
    assert len(led_by(s, 1).batches.batches) == 10
    s.heal()
    s.heartbeat(1, times=3)
    assert s.committed(1) > membership.ALPHA and not led_by(s, 1).batches.batches


def test_phase_1_is_repeated_for_a_new_configuration() -> None:
    """A slot of a new configuration is proposed only after a quorum of that has promised the leader's ballot."""
    s = scene(3, spare=3)
    s.elect(1)
    s.hold("Promise", sender=4)
    s.hold("Promise", sender=5)
    s.hold("Promise", sender=6)
    token = s.change(1, 4, 5, 6)
    for _ in range(20):
        s.advance(100)
    role, schedule = led_by(s, 1), replica(s, 1).schedule
    first, members = schedule[-1]
    assert members == Members((4, 5, 6), outgoing=(1, 2, 3)) and s.answer(token) is None
    assert role.next == first, "all earlier slots are filled"
    assert not role.promised & {4, 5, 6} and s.under_way("Promise", sender=4)
    s.free()
    s.deliver("Promise")
    until_done(s, token)
    assert s.answer(token) == "done"


def test_a_new_voter_learns_before_it_votes() -> None:
    """A new voter has all chosen values before its vote counts. (Trap T9; thesis §4.2.1)"""
    s = scene(3, spare=1)
    s.elect(1)
    s.propose(1, "a")
    s.settle()
    s.hold(to=4)
    token = s.change(1, 1, 2, 3, 4)
    s.advance(1_000)
    assert replica(s, 1).schedule[-1][1] == Members((1, 2, 3), (4,)) and s.answer(token) is None
    s.free()
    s.deliver(to=4)
    until_done(s, token)
    assert s.answer(token) == "done" and s.status(1).members == Members((1, 2, 3, 4))
    assert s.state(4) == "a"


def test_a_learner_that_lags_is_not_promoted_by_command() -> None:
    """The request is refused at once, as in etcd. Raft does the same. (consensus/shared/membership_change.py)"""
    s = scene(3, spare=1)
    s.elect(1)
    until_done(s, s.change(1, 1, 2, 3, "learning", 4))
    s.only(1, 2, 3)
    for number in range(membership.ALPHA):
        s.propose(1, f"r{number}")
        s.settle()
    token = s.change(1, 1, 2, 3, 4)
    assert s.answer(token) == "rejected: that member does not catch up in time (n1 leads)"


def test_a_stale_change_does_not_bring_back_a_learner_that_is_being_withdrawn() -> None:
    """The leader has given up on a new voter, and proposed its removal. That proposal is not chosen yet."""
    s = scene(3, spare=1)
    s.elect(1)
    s.crash(4)
    s.hold("Accept")
    addition = s.change(1, 1, 2, 3, 4)
    for _ in range(1000):
        s.deliver()
        s.advance(20)
        if s.answer(addition) is not None:
            break
    assert str(s.answer(addition)).startswith("rejected")
    base = s.status(1).members
    assert base == Members((1, 2, 3), (4,))

    removal = s.change(1, 1, 2, "learning", 4, base=base)
    s.free()
    s.deliver()
    s.advance(2_000)
    assert s.status(1).members == Members((1, 2, 3))
    assert str(s.answer(removal)).startswith("rejected")
