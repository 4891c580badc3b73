"""Requests forwarded to the leader of a ballot: each is proposed at most once, and each token ends once."""

from __future__ import annotations

import pytest

from ostraka.consensus.multipaxos.messages import (
    Accept,
    Ballot,
    Forward,
    ForwardChange,
    ForwardRefused,
    MembersChanged,
)
from ostraka.model.effects import Commit, Discarded, Done, Lost, Named, Rejected, Why
from ostraka.model.events import ChangeMembers, LinkDown, LinkUp, Propose, Read, SaveFailed
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, pack

from .lone import Lone

TWO = Ballot(1, 2)


def following() -> Lone:
    """A follower of n2, which leads ballot 1.2."""
    lone = Lone()
    lone.receive(2, Accept(TWO, (), 0, 0))
    lone.save()
    return lone


def test_a_forwarded_batch_is_matched_with_its_callers_when_it_is_decided() -> None:
    lone = following()
    lone.propose(1, 2)
    forward = lone.said(Forward)
    assert forward.ballot == TWO
    batches = (Batch(3, 9, 1, b""), Batch(1, forward.life, forward.number, forward.requests))
    lone.receive(2, Accept(TWO, (Entry(1, 1, 0, Kind.REQUESTS, batches),), 1, 0))
    lone.save()
    assert lone.all(Commit)[0].named == (Named(1, 1, (1, 2)),)


@pytest.mark.parametrize("what", ["another leader", "a broken link", "a new link"])
def test_forwarded_batches_are_lost_with_the_leader(what: str) -> None:
    lone = following()
    lone.propose(1)
    lone.do(ChangeMembers(2, Members((1, 2))))
    assert lone.said(ForwardChange).members == Members((1, 2))
    if what == "another leader":
        lone.receive(3, Accept(Ballot(2, 3), (), 0, 0))
    else:
        lone.do(LinkDown(2) if what == "a broken link" else LinkUp(2))
    assert lone.all(Lost) == [Lost((1, 2))] and lone.replica.pending.own_bytes == 0


def test_a_forward_is_accepted_once_and_only_under_its_ballot() -> None:
    lone = Lone()
    ballot = lone.lead().ballot
    packed = pack((Request(b"x"),))
    lone.receive(2, Forward(ballot, 5, 1, packed))
    assert lone.replica.log.last == 1
    lone.receive(2, Forward(ballot, 5, 1, packed), Forward(Ballot(0, 1), 5, 2, packed))
    reasons = [effect.reason for effect in lone.all(Discarded)]
    assert reasons == ["forwarded twice", "forwarded to the leader of another epoch"]
    assert not lone.sends(ForwardRefused) and lone.replica.log.last == 1


def test_a_former_leader_refuses_only_batches_that_it_never_accepted() -> None:
    lone = Lone()
    ballot = lone.lead().ballot
    lone.receive(2, Forward(ballot, 5, 1, b""))
    lone.receive(3, Accept(Ballot(9, 3), (), 0, 0))
    lone.receive(2, Forward(ballot, 5, 1, b""))
    assert not lone.sends(ForwardRefused), "an acceptor may have accepted it"
    lone.receive(2, Forward(ballot, 5, 2, b""))
    assert lone.said(ForwardRefused) == ForwardRefused(ballot, 5, 2, Why.NO_LEADER)


def test_a_refused_request_never_happens() -> None:
    lone = following()
    lone.propose(1)
    forward = lone.said(Forward)
    lone.receive(2, ForwardRefused(TWO, forward.life + 1, forward.number, Why.OVERLOADED))
    assert lone.all(Discarded) and not lone.all(Rejected), "the answer is for another life of this process"
    lone.receive(2, ForwardRefused(TWO, forward.life, forward.number, Why.OVERLOADED))
    assert lone.all(Rejected) == [Rejected((1,), Why.OVERLOADED, 2)]


def test_a_requested_membership_change_is_executed_once() -> None:
    lone = following()
    lone.do(ChangeMembers(7, Members((1, 2))))
    ask = lone.said(ForwardChange)
    lone.receive(2, *[MembersChanged(TWO, ask.life, ask.number)] * 2)
    assert lone.all(Done) == [Done((7,))] and len(lone.all(Discarded)) == 1


def test_too_many_undecided_bytes_are_refused_here_and_to_others() -> None:
    lone = Lone(max_uncommitted=200)
    ballot = lone.lead().ballot
    lone.do(Propose(((1, Request(bytes(150))),)))
    lone.do(Propose(((2, Request(bytes(150))),)))
    assert lone.all(Rejected) == [Rejected((2,), Why.OVERLOADED, 1)]
    lone.receive(2, Forward(ballot, 5, 1, bytes(150)))
    assert lone.said(ForwardRefused).why == Why.OVERLOADED
    lone.save()
    lone.accepted(2, 1, 1)
    lone.do(Propose(((3, Request(bytes(150))),)))
    assert not lone.all(Rejected)


def test_a_failed_disk_ends_the_replica_and_every_token() -> None:
    lone = Lone()
    lone.lead()
    lone.propose(1)
    lone.do(Read((2,)))
    lone.do(SaveFailed("no space"), Read((3,)), Propose(((4, Request(b"")),)), ChangeMembers(5, Members((1,))))
    assert lone.all(Lost) == [Lost((1,))]
    assert sorted(t for effect in lone.all(Rejected) for t in effect.tokens) == [2, 3, 4, 5]
    assert {effect.why for effect in lone.all(Rejected)} == {Why.FINISHED}
    lone.receive(3, Accept(Ballot(9, 3), (), 0, 0))
    assert not lone.effects and lone.replica.deadline is None
