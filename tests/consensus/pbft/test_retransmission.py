"""Retransmission: a replica sends messages again only to members that lack them."""

from __future__ import annotations

import pytest

from ostraka.consensus.pbft.certificates import digest_of, no_op
from ostraka.consensus.pbft.messages import (
    Commit,
    Decided,
    EntriesRequest,
    EntriesResponse,
    NewView,
    Prepare,
    PrePrepare,
    Report,
)
from ostraka.model.effects import Commit as Done
from ostraka.model.effects import Discarded, RoleChanged
from ostraka.model.events import Message, Propose, StoodStill
from ostraka.model.ids import MILLISECOND
from ostraka.model.requests import Request

from .lone import Lone, commit, entry, new_view, pre_prepare, prepare, prepared

A, B = entry(1, b"a"), entry(2, b"b")


def decided() -> Lone:
    """A replica that executed two entries some heartbeats ago."""
    lone = Lone()
    for of in (A, B):
        lone.receive(1, pre_prepare(of))
        for node in (1, 3, 4):
            lone.receive(node, commit(of, node))
    lone.save()
    for _ in range(3):
        lone.wait(100)
    return lone


def test_each_member_reports_with_each_heartbeat() -> None:
    lone = decided()
    lone.wait(99)
    assert not lone.sends(Report)
    lone.wait(1)
    (send,) = lone.sends(Report)
    assert send.to == (1, 3, 4) and send.message == Report(0, True, 0, 2)


def test_a_lagging_member_gets_the_decided_entries_and_accepts_their_proofs() -> None:
    """Trap 23."""
    lone = decided()
    lone.receive(4, Report(0, True, 0, 1))
    told = lone.said(Decided)
    assert [of for of, _ in told.entries] == [B]
    other = Lone(own_id=4)
    lone.receive(4, Report(0, True, 0, 0))
    other.receive(2, lone.said(Decided))
    other.save()
    assert [each.index for each in other.all(Done)[0].entries] == [1, 2]
    assert other.sends(Report)[0].to == (2,), "n2 may have more entries"


def test_entries_are_not_sent_again_while_a_member_may_still_verify_them() -> None:
    """Otherwise, a member would get all entries ten times a second from three others, and only verify them."""
    lone = decided()
    lone.receive(4, Report(0, True, 0, 0))
    assert lone.sends(Decided)
    for _ in range(9):
        lone.wait(100)
        lone.receive(4, Report(0, True, 0, 0))
        assert not lone.sends(Decided)
    lone.wait(100)
    lone.receive(4, Report(0, True, 0, 0))
    assert lone.sends(Decided), "the first message may have been lost"


def test_a_decision_without_its_proof_is_not_believed() -> None:
    lone, other = decided(), Lone(own_id=4)
    lone.receive(4, Report(0, True, 0, 0))
    (_, proof), (_, later) = lone.said(Decided).entries
    for forged in ((entry(1, b"x"), proof), (A, later), (A, type(proof)(0, 1, proof.digest, proof.commits[:2]))):
        other.receive(2, Decided((forged,)))
        assert other.all(Discarded) and other.replica.log.get(1) is None


def test_a_large_proposal_is_repeated_less_often() -> None:
    """Otherwise, copies of an entry that takes longer than a heartbeat would fill the links."""
    lone = Lone(1)
    lone.do()
    lone.save()
    lone.do(Propose(((1, Request(bytes(70_000))),)))
    assert lone.sends(PrePrepare)
    repeated = []
    for heartbeat in range(9):
        lone.wait(100)
        lone.receive(3, Report(0, True, 0, 0))
        repeated += [heartbeat] * len(lone.sends(PrePrepare))
    assert repeated == [3, 5, 8]


@pytest.mark.parametrize(("own_id", "again"), [(1, {PrePrepare, Commit}), (2, {Prepare, Commit})])
def test_a_stuck_member_gets_our_votes_again(own_id: int, again: set[type[Message]]) -> None:
    lone = Lone(own_id)
    lone.do()
    lone.save()
    if own_id == 1:
        lone.propose(1)
        of = lone.said(PrePrepare).entry
    else:
        of = A
        lone.receive(1, pre_prepare(of))
    lone.receive(3, prepare(of, 3))
    lone.receive(4, prepare(of, 4))
    lone.save()
    lone.receive(4, Report(0, True, 0, 0))
    assert not lone.sends(Commit), "it may still be in transit"
    lone.receive(4, Report(0, True, 0, 0))
    assert {type(send.message) for send in lone.effects if hasattr(send, "message")} == again


def test_missing_entries_with_known_digests_are_requested_and_sent() -> None:
    lone, other = Lone(own_id=4), decided()
    for node in (1, 2, 3):
        lone.receive(node, commit(A, node))
    asked = lone.said(EntriesRequest)
    assert asked.wanted == ((1, digest_of(A)),)
    other.receive(4, asked, EntriesRequest(((9, b"?"),)))
    assert other.said(EntriesResponse).entries == (A,)


def test_an_accepted_entry_stays_until_its_checkpoint_is_stable() -> None:
    """Our prepare may later prove the entry prepared, and the only other member that has it may be faulty."""
    lone = Lone(own_id=4)
    lone.receive(1, pre_prepare(A))
    lone.receive(3, new_view(2, 3, digest_of(no_op(1)), digest_of(B), of=[prepared(B)]))
    assert lone.said(Prepare).digest == digest_of(no_op(1))
    lone.receive(2, EntriesRequest(((1, digest_of(A)),)))
    assert lone.said(EntriesResponse).entries == (A,)


def test_a_member_that_hears_no_quorum_knows_no_leader() -> None:
    """Without a quorum, nothing can be committed in any view, so neither a primary nor a backup may report a leader."""
    for lone in (Lone(own_id=1), Lone(own_id=2)):
        lone.wait(1000)
        assert lone.replica.status().leader == 1
        lone.receive(3, Report(0, True, 0, 0))
        lone.wait(100)
        assert lone.replica.status().leader == 0 and lone.all(RoleChanged)[-1].leader == 0
        lone.receive(4, Report(0, True, 0, 0))
        lone.wait(100)
        assert lone.replica.status().leader == 1 and lone.all(RoleChanged)[-1].leader == 1


def test_a_member_that_was_paused_still_knows_its_leader() -> None:
    lone = Lone()
    lone.now += 5000 * MILLISECOND
    lone.do(StoodStill(5000 * MILLISECOND))
    assert lone.replica.status().leader == 1 and not lone.all(RoleChanged)[1:]


def test_a_member_that_left_its_view_alone_refers_callers_to_the_remaining_members() -> None:
    lone = Lone()
    lone.receive(3, Report(0, True, 0, 0, suspects=True))
    lone.wait(1000)
    assert lone.replica.view == 1 and lone.replica.leader == 0
    for node in (1, 3, 4):
        lone.receive(node, Report(0, True, 0, 0))
    lone.wait(100)
    assert lone.replica.status().leader == 1 and lone.all(RoleChanged)[-1].leader == 1


def test_a_flood_of_reports_gets_no_flood_of_votes() -> None:
    lone, repeated = Lone(), 0
    lone.receive(1, pre_prepare(A))
    lone.save()
    for _ in range(2):
        for _ in range(20):
            lone.receive(4, Report(0, True, 0, 0))
            repeated += len(lone.sends(Prepare))
        lone.wait(100)
    assert repeated == 2


def test_a_large_new_view_gets_the_time_to_arrive_before_it_is_repeated() -> None:
    lone, entries = Lone(own_id=4, checkpoint_every=128), [entry(index) for index in range(1, 201)]
    lone.receive(3, new_view(2, 3, *map(digest_of, entries), of=[prepared(each) for each in entries]))
    assert lone.replica.view == 2
    repeated = []
    for _ in range(9):
        lone.receive(1, Report(2, False, 0, 0))
        repeated.append(len(lone.sends(NewView)))
        lone.wait(100)
    assert repeated == [0, 0, 0, 0, 1, 0, 0, 0, 1]
