"""Recovery of a damaged log from the other members, before the node votes again. (Protocol-aware recovery, FAST '18)"""

from __future__ import annotations

from ostraka.consensus.raft.messages import LogEnd, RequestVote
from ostraka.model.events import Receive
from ostraka.model.ids import Position
from tests.stories.story import Story


def story_with_a_damaged_log() -> Story:
    """n1 and n2 have committed "a", n3 has not heard of it, and n2's log is damaged."""
    s = Story(nodes=3)
    s.elect(1)
    s.only(1, 2)
    write = s.propose(1, "a")
    s.settle()
    assert (s.answer(write) or "").startswith("committed")
    s.damage(2)
    return s


def test_a_node_in_log_recovery_does_not_vote() -> None:
    """n3 lacks "a", and n2 no longer knows that it had it. If n2 voted for n3, "a" could be lost."""
    s = story_with_a_damaged_log()
    s.only(2, 3)
    s.nearly_time_out(3)
    s.campaign(3)
    s.advance(20_000)
    assert s.role(3) != "leader" and s.role(2) == "follower", s.transcript[-20:]
    s.heal()
    s.elect(1)
    s.settle()
    assert not s.status(2).recovering_log and "a" in s.log(2)
    s.crash(1)
    s.elect(2)
    s.settle()
    assert s.state(3) == "a"


def test_a_node_in_log_recovery_refuses_the_target_of_a_transfer() -> None:
    """The target of a leadership transfer campaigns at once, without pre-votes, and may lack many entries."""
    s = story_with_a_damaged_log()
    s.only(2, 3)
    s.tell(2, Receive(3, RequestVote(s.term(2) + 1, Position(s.term(2), 1), handed_over=True)))
    s.settle()
    assert s.said("n2 → n3 Vote(term=2, granted=False)") == 1 and s.term(2) == 2


def test_a_node_in_log_recovery_does_not_campaign() -> None:
    s = story_with_a_damaged_log()
    s.only(2, 3)
    s.advance(20_000)
    assert s.said("n2 → n3 PreVoteRequest") == 0 and s.said("n2 → n3 AnnounceLogRecovery") > 0


def test_log_recovery_goes_on_after_a_crash() -> None:
    s = story_with_a_damaged_log()
    s.only(2)
    s.advance(2_000)
    s.restart(2)
    assert s.status(2).recovering_log
    s.heal()
    s.heartbeat(1, times=3)
    assert not s.status(2).recovering_log
    s.restart(2)
    assert not s.status(2).recovering_log and "a" in s.log(2)


def test_the_leader_of_the_same_term_sends_the_lost_entries_again() -> None:
    """The leader still counts n2's copy, and takes back no commit."""
    s = story_with_a_damaged_log()
    s.propose(1, "b")
    s.settle()
    s.heartbeat(1, times=2)
    assert not s.status(2).recovering_log and s.state(2) == "a b" and s.role(1) == "leader"


def test_a_node_in_log_recovery_refuses_requests() -> None:
    s = story_with_a_damaged_log()
    s.only(2)
    for token in (s.propose(2, "b"), s.read(2), s.change(2, 1, 2)):
        s.settle()
        assert "recovers its log" in (s.answer(token) or "")


def test_an_end_sent_before_a_restart_is_ignored() -> None:
    """The end in the late message may be lower than an index which the node acknowledged afterwards."""
    s = Story(nodes=3, max_append=1)
    s.elect(1)
    s.damage(2)
    s.hold("LogEnd")
    s.heartbeat(1, times=2)
    s.only(1, 2)
    s.propose(1, "a")
    s.settle()
    assert s.committed(1) == 2, "n2's copy counts during log recovery, since it is durable"
    s.damage(2)
    s.hold("Append", to=2)
    s.heartbeat(1)
    while not s.entries(2):  # Only the no-op arrives.
        s.deliver("Append", to=2)
        s.settle()
    s.deliver("LogEnd", first=True)
    s.settle()
    assert s.log(2) == ["noop"] and s.status(2).recovering_log
    s.free()
    s.deliver("LogEnd", last=True)
    s.heartbeat(1, times=2)
    assert not s.status(2).recovering_log and "a" in s.log(2)


def test_log_recovery_ends_once_all_entries_are_durable() -> None:
    s = story_with_a_damaged_log()
    s.delay_saves(2)
    s.heartbeat(1, times=2)
    s.save(2, 1)  # The node's term.
    s.heartbeat(1, times=2)
    assert "a" in s.log(2) and s.status(2).recovering_log
    s.quick_saves(2)
    s.settle()
    assert not s.status(2).recovering_log


def test_log_recovery_starts_again_with_the_leader_of_a_later_term() -> None:
    """n1's answer was sent before n3 led. It is forgotten, because only n3's log counts now."""
    s = Story(nodes=5)
    s.elect(1)
    s.settle()
    s.damage(2)
    s.lose("Append", to=2)
    s.tell(2)
    s.elect(3)
    s.free()
    s.hold("LogEnd")
    s.heartbeat(3)
    assert {message.term for message in s.under_way("LogEnd", to=2) if isinstance(message, LogEnd)} == {s.term(3)}
    assert s.status(2).recovering_log
    s.free()
    s.deliver("LogEnd")
    s.settle()
    assert not s.status(2).recovering_log


def test_log_recovery_pulls_a_snapshot_if_the_leaders_log_is_compacted() -> None:
    s = Story(nodes=3, tail=0, compact_every=1)
    s.elect(1)
    for name in "abc":
        s.propose(1, name)
        s.settle()
    s.flush(1)
    s.settle()
    s.damage(2)
    s.heartbeat(1, times=3)
    assert not s.status(2).recovering_log and s.state(2) == "a b c"


def test_members_report_that_log_recovery_cannot_finish() -> None:
    """Two of three members recover their logs. There is no quorum for a vote, so no leader can be elected."""
    s = Story(nodes=3)
    s.elect(1)
    s.propose(1, "a")
    s.settle()
    s.crash(1)
    s.damage(2)
    s.damage(3)
    s.advance(30_000)
    assert s.said("n2 is stranded: n2, n3 recover their logs") and s.said("n3 is stranded: n2, n3 recover their logs")


def test_a_member_is_not_stranded_while_others_are_only_down() -> None:
    s = story_with_a_damaged_log()
    s.only(2)
    s.advance(30_000)
    assert not s.said("stranded") and s.status(2).recovering_log
