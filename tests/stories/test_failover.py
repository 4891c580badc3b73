"""Elections after a closed port or unusual silence, for Raft and Multi-Paxos. The election timeout is one second."""

from __future__ import annotations

import pytest

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.raft import RAFT
from ostraka.model.events import ForgetLeader, LinkDown, LinkUp, PeerSilent, StoodStill
from ostraka.model.ids import SECOND
from tests.stories.story import Story


@pytest.fixture(params=[RAFT, MULTIPAXOS], ids=lambda engine: engine.name)
def engine(request):
    return request.param


def scene(engine, nodes=3, **settings):
    """n1 leads the first epoch, and "a" is committed on all nodes."""
    s = Story(nodes=nodes, engine=engine, **settings)
    s.elect(1)
    s.propose(1, "a")
    s.settle()
    s.heartbeat(1)
    return s


def kill_leader(s):
    s.settle()
    s.crash(1)
    s.free()
    s.refuse(1, *list(s.nodes)[1:])


@pytest.mark.parametrize("nodes", [3, 5])
def test_the_lowest_id_replaces_a_dead_leader_without_a_rival(engine, nodes):
    s = scene(engine, nodes)
    kill_leader(s)
    assert len({s.nodes[n].replica.deadline - s.nodes[n].clock for n in range(2, nodes + 1)}) == nodes - 1
    s.propose(3, "b")
    s.advance(70)
    assert (s.role(2), s.term(2), s.state(3)) == ("leader", 2, "a b")
    s.advance(1000)
    assert s.said("→ pre-candidate") == 2, "n1 in the beginning, and n2"


def test_the_next_voter_tries_if_the_first_lacks_entries():
    s = scene(RAFT)
    s.lose(to=2)
    s.propose(1, "b")
    kill_leader(s)
    s.advance(100)
    assert (s.role(3), s.term(3), s.state(3)) == ("leader", 2, "a b")


def test_a_voter_tries_again_if_the_others_notice_late(engine):
    s = scene(engine)
    s.crash(1)
    s.refuse(1, 2)
    s.advance(80)
    s.refuse(1, 3)
    s.advance(50)
    assert s.role(2) == "leader"


def test_votes_do_not_split_if_two_voters_ask_at_once(engine):
    s = scene(engine)
    kill_leader(s)
    s.wake(3)
    s.wake(2)
    s.settle()
    assert (s.role(2), s.term(2)) == ("leader", 2)


def test_a_broken_link_alone_starts_no_early_election(engine):
    s = scene(engine)
    s.crash(1)
    s.break_link(2, 1)
    s.break_link(3, 1)
    s.advance(990)
    assert s.term(2) == s.term(3) == 1


def test_a_failover_that_fails_does_not_delay_the_election(engine):
    """n3 notices nothing, like a member of an earlier release."""
    s = scene(engine)
    timer = s.nodes[2].replica.deadline
    s.crash(1)
    s.refuse(1, 2)
    s.advance(500)
    assert (s.term(2), s.nodes[2].replica.deadline) == (1, timer)


def test_one_refused_link_does_not_depose_the_leader(engine):
    s = scene(engine)
    s.lose(sender=1, to=2)
    s.lose(sender=2, to=1)
    s.refuse(1, 2)
    s.advance(3000)
    s.free()
    s.heartbeat(1)
    assert (s.role(1), s.term(1), s.status(2).leader) == ("leader", 1, 1)


def test_the_closed_port_of_a_follower_changes_nothing(engine):
    s = scene(engine)
    s.crash(3)
    s.refuse(3, 1, 2)
    assert s.status(1).leader == s.status(2).leader == 1


def test_a_leader_behind_a_failed_proxy_has_time_to_call(engine):
    s = scene(engine)
    s.refuse(1, 2, 3)
    s.advance(60)
    s.tell(1, LinkUp(2), LinkUp(3))
    s.advance(1000)
    assert (s.role(1), s.term(1)) == ("leader", 1)


def test_a_voter_without_a_link_gets_no_support_while_the_leader_calls_the_other(engine):
    s = scene(engine)
    s.refuse(1, 2)
    s.advance(55)
    s.refuse(1, 3)
    s.advance(20)
    assert (s.role(2), s.term(2)) == ("pre-candidate", 1)


def test_a_follower_that_stood_still_waits_longer_for_the_call(engine):
    s = scene(engine)
    s.refuse(1, 2, 3)
    s.nodes[2].clock += SECOND // 2
    s.tell(2, StoodStill(SECOND // 2))
    assert s.role(2) == "follower"


def test_followers_that_lost_each_other_too_wait_for_the_leader(engine):
    """One proxy carries all links. After its restart, the leader's links are the last to return."""
    s = scene(engine)
    s.only()
    s.refuse(1, 2, 3)
    s.advance(100)
    s.only(2, 3)
    s.tell(2, LinkUp(3))
    s.tell(3, LinkUp(2))
    s.advance(300)
    s.heal()
    s.heartbeat(1)
    assert (s.role(1), s.term(1)) == ("leader", 1)


def test_an_early_leader_waits_for_the_lease_of_one_that_only_seems_dead(engine):
    s = scene(engine, lease=SECOND)
    s.only(2, 3)
    s.refuse(1, 2, 3)
    write = s.propose(2, "b")
    s.advance(500)
    read = s.read(1)
    s.settle()
    assert (s.role(2), s.answer(read), s.answer(write)) == ("leader", "sees a", None)
    s.advance(1000)
    assert s.state(2) == "a b"


def test_a_forwarded_request_is_answered_when_the_next_leader_commits_it(engine):
    s = scene(engine)
    s.lose("Appended" if engine is RAFT else "Accepted")
    s.lose(to=3)
    write = s.propose(3, "b")
    s.advance(10)
    kill_leader(s)
    assert s.answer(write) is None
    s.advance(70)
    assert s.answer(write).startswith("committed")
    s.advance(1000)
    assert s.state(3) == "a b"


def test_a_request_that_died_with_the_leader_is_resubmitted_only_by_raft(engine):
    s = scene(engine)
    s.lose(sender=1)
    write = s.propose(3, "b")
    kill_leader(s)
    s.advance(100)
    assert (s.answer(write), s.state(3)) == (("committed at 4", "a b") if engine is RAFT else ("lost", "a"))


def test_a_request_is_not_resubmitted_while_its_leader_may_commit_it():
    s = scene(RAFT)
    s.hold("Forward")
    s.propose(3, "c")
    s.refuse(1, 3)
    s.propose(1, "b")
    s.heartbeat(1, times=2)
    s.free()
    s.deliver("Forward")
    s.advance(500)
    assert s.state(3) == "a b c"


def test_a_request_that_may_be_in_a_snapshot_is_not_resubmitted():
    s = scene(RAFT, tail=1, compact_every=1)
    s.flush(2)
    s.lose(to=3)
    write = s.propose(3, "b")
    for name in "cde":
        s.heartbeat(1)
        s.propose(1, name)
    kill_leader(s)
    s.advance(200)
    s.propose(2, "f")
    s.advance(500)
    assert (s.answer(write), s.state(3)) == ("lost", "a b c d e f")


def test_a_forwarded_request_is_lost_soon_if_no_leader_follows(engine):
    s = scene(engine)
    s.only()
    write = s.propose(3, "b")
    kill_leader(s)
    s.advance(260)
    assert s.answer(write) == "lost"


# Silence, and wrong suspicions.


def suspect(s, peer, *nodes):
    for n in nodes:
        s.tell(n, PeerSilent(peer))


def test_a_silent_leader_is_replaced_early(engine):
    s = scene(engine)
    s.only(2, 3)
    suspect(s, 1, 2, 3)
    s.advance(70)
    assert (s.role(2), s.term(2)) == ("leader", 2)


def test_the_silence_of_a_follower_changes_nothing(engine):
    s = scene(engine)
    suspect(s, 3, 1, 2)
    assert s.status(1).leader == s.status(2).leader == 1


def test_a_leader_that_is_only_forgotten_is_not_replaced_early(engine):
    s = scene(engine)
    s.only(2, 3)
    s.tell(2, ForgetLeader())
    s.tell(3, ForgetLeader())
    s.advance(900)
    assert s.term(2) == s.term(3) == 1


@pytest.mark.parametrize("has_broken", [False, True])
def test_requests_wait_for_a_suspected_leader_that_returns_unless_its_link_broke(engine, has_broken):
    s = scene(engine)
    s.hold("Forward")
    write = s.propose(3, "b")
    suspect(s, 1, 3)
    if has_broken:
        s.tell(3, LinkDown(1))
    s.advance(2000)
    s.deliver("Forward")
    s.advance(100)
    assert (s.answer(write).split()[0], s.state(3)) == ("lost" if has_broken else "committed", "a b")


def test_a_needless_election_executes_each_request_once():
    """Some requests are in the next leader's log, some only in the old one's, and one reaches the old leader late."""
    s = scene(RAFT, linger=0)
    s.lose("Appended")
    writes = [s.propose(1, "b"), s.propose(3, "c")]
    s.settle()
    s.lose(sender=1)
    writes += [s.propose(1, "d"), s.propose(3, "e")]
    s.settle()
    s.hold("Forward")
    writes.append(s.propose(2, "f"))
    suspect(s, 1, 2, 3)
    s.advance(70)
    s.free()
    s.deliver("Forward")
    s.advance(300)
    assert all(s.answer(write).startswith("committed") for write in writes)
    assert (s.role(2), sorted(s.state(1).split())) == ("leader", list("abcdef"))


def test_a_leader_that_a_failed_candidate_deposes_is_elected_again_at_once(engine):
    """The others hear the leader again before n2 asks for their votes."""
    s = scene(engine, nodes=5)
    s.lose(sender=1)
    s.lose("RequestVote" if engine is RAFT else "Prepare")
    suspect(s, 1, 2, 3, 4)
    s.advance(70)
    assert (s.role(2), s.term(2)) == ("candidate", 2)
    s.free()
    s.heartbeat(1)
    s.advance(70)
    assert (s.role(1), s.term(1)) == ("leader", 3)
