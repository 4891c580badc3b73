"""Leadership transfer: its conditions, the message to the target, and its end. (Thesis §3.10)"""

from __future__ import annotations

import pytest

from ostraka.consensus.multipaxos.messages import (
    Accept,
    Accepted,
    Ballot,
    Forward,
    ForwardRefused,
    Prepare,
    PriorityClaim,
    TakeOver,
)
from ostraka.model.effects import Discarded, Done, Lost, Rejected, Why
from ostraka.model.events import Propose, Read, SaveFailed, TransferLeadership, Wake
from ostraka.model.requests import Members, Request

from .lone import Lone, value

TWO = Ballot(1, 2)


def heartbeat(lone: Lone, *peers: int, chosen: int = 0) -> None:
    """Let these peers report that they know all slots up to `chosen` as chosen."""
    for peer in peers:
        lone.receive(peer, Accepted(lone.replica.promised, 1, 0, chosen, 0))


def handing_over() -> Lone:
    """A leader that has told n2 to take over."""
    lone = Lone()
    lone.lead()
    lone.do(TransferLeadership(7, 2))
    assert lone.sends(TakeOver)[0].to == (2,)
    return lone


def test_only_a_leader_transfers_leadership_and_only_to_another_voter() -> None:
    lone = Lone()
    lone.receive(2, Accept(TWO, (), 0, 0))
    lone.do(TransferLeadership(1, 3))
    assert lone.all(Rejected) == [Rejected((1,), Why.NOT_LEADER, 2)]
    lone = Lone(members=Members((1, 2, 3), (4,)))
    lone.lead()
    lone.do(TransferLeadership(1, 4), TransferLeadership(2, 9), TransferLeadership(3, 1))
    assert lone.all(Rejected) == [Rejected((1,), Why.NOT_A_VOTER, 1), Rejected((2,), Why.NOT_A_VOTER, 1)]
    assert lone.all(Done) == [Done((3,))], "n1 leads already"


def test_the_target_is_told_to_campaign_once_it_knows_that_all_slots_are_chosen() -> None:
    lone = Lone()
    lone.lead()
    lone.propose(1)
    lone.do(TransferLeadership(7, 2))
    lone.save()
    assert not lone.sends(TakeOver)
    lone.accepted(3, 1, 1)
    assert lone.replica.chosen == 1 and not lone.sends(TakeOver)
    assert lone.said(Accept).chosen == 1, "n2 is told at once that slot 1 is chosen"
    heartbeat(lone, 2, chosen=1)
    assert lone.said(TakeOver) == TakeOver(lone.replica.promised, 1)


@pytest.mark.parametrize("has_reads", [False, True])
def test_a_lost_call_to_the_target_is_repeated(has_reads: bool) -> None:
    """The round of each read postpones the next heartbeat. Writes would wait for the whole election timeout."""
    lone, calls = handing_over(), 0
    for token in range(10, 22):  # Three intervals of heartbeats.
        lone.now += lone.replica.settings.heartbeat // 4
        lone.do(Read((token,)) if has_reads else Wake())
        calls += len(lone.sends(TakeOver))
        lone.receive(3, Accepted(lone.replica.promised, 1, 0, 0, lone.replica.role.round))
    assert 2 <= calls <= 3


def test_a_transfer_accepts_no_request_and_the_leaders_own_requests_wait_for_the_target() -> None:
    lone = handing_over()
    ballot = lone.replica.promised
    lone.propose(1)
    assert lone.replica.log.last == 0 and len(lone.replica.pending.held) == 1
    lone.receive(3, Forward(ballot, 5, 1, b"\x90"))
    assert lone.said(ForwardRefused).why == Why.TRANSFERRING
    lone.do(TransferLeadership(8, 3))
    assert lone.all(Rejected) == [Rejected((8,), Why.TRANSFERRING, 1)]
    lone.receive(2, Accept(Ballot(2, 2), (), 0, 0))
    assert lone.all(Done) == [Done((7,))] and lone.said(Forward).ballot == (2, 2)


@pytest.mark.parametrize(("told", "end"), [(True, Lost((7,))), (False, Rejected((7,), Why.BEHIND, 1))])
def test_an_abandoned_transfer_tells_its_caller_if_it_may_still_happen(told: bool, end: Lost | Rejected) -> None:
    lone = Lone()
    role = lone.lead()
    if not told:
        lone.propose(1)
    lone.do(TransferLeadership(7, 2))
    ends = []
    while lone.replica.transfer is not None:
        lone.wake()
        ends += [*lone.all(Lost), *lone.all(Rejected)]
        heartbeat(lone, 3)
    assert ends == [end] and lone.replica.role is role
    assert lone.now <= role.since + lone.replica.settings.election_timeout


def test_another_target_or_a_failed_disk_ends_a_transfer() -> None:
    lone = handing_over()
    lone.receive(3, Accept(Ballot(4, 3), (), 0, 0))
    assert lone.all(Lost) == [Lost((7,))] and lone.replica.transfer is None
    lone = handing_over()
    lone.do(SaveFailed("no space"))
    assert lone.all(Lost) == [Lost((7,))]


def test_the_target_prepares_at_once() -> None:
    lone = Lone()
    lone.receive(2, Accept(TWO, (), 0, 0))
    lone.receive(3, TakeOver(TWO, 0))
    assert lone.all(Discarded) and not lone.sends(Prepare), "n3 does not lead"
    lone.receive(2, TakeOver(TWO, 0), TakeOver(TWO, 0))
    assert lone.said(Prepare) == Prepare(Ballot(2, 1), 1, handed_over=True)


def test_a_learner_cannot_be_the_target() -> None:
    lone = Lone(members=Members((2, 3), (1,)))
    lone.receive(2, Accept(TWO, (), 0, 0))
    lone.receive(2, TakeOver(TWO, 0))
    assert not lone.sends(Prepare)


def test_a_member_with_higher_priority_gets_the_leadership_once_it_has_caught_up() -> None:
    lone = Lone(priority=6)
    ballot = lone.lead().ballot
    lone.receive(2, PriorityClaim(ballot, 5), PriorityClaim(ballot, 6))
    assert len(lone.all(Discarded)) == 2 and not lone.sends(TakeOver)
    lone.propose(1)
    lone.save()
    lone.accepted(2, 1, 1)
    lone.receive(3, PriorityClaim(ballot, 7))
    assert lone.replica.transfer is None, "n3 lacks a slot"
    heartbeat(lone, 3, chosen=1)
    assert lone.sends(TakeOver)[0].to == (3,)


def test_a_follower_claims_now_and_then_and_only_with_a_priority() -> None:
    lone = Lone(priority=3)
    lone.receive(2, Accept(TWO, (value(1),), 0, 0))
    assert lone.said(PriorityClaim) == PriorityClaim(TWO, 3)
    lone.receive(2, Accept(TWO, (), 0, 0))
    assert not lone.sends(PriorityClaim)
    lone.now += lone.replica.settings.election_timeout
    lone.receive(2, Accept(TWO, (), 0, 0))
    assert lone.sends(PriorityClaim)
    lone = Lone()
    lone.receive(2, Accept(TWO, (), 0, 0))
    assert not lone.sends(PriorityClaim)


def test_a_leader_that_has_abandoned_a_transfer_reports_its_requests_as_lost_if_the_target_campaigns_late() -> None:
    lone = handing_over()
    while lone.replica.transfer is not None:
        lone.wake()
        heartbeat(lone, 2, 3)
    lone.do(Propose(((8, Request(b"x")),)))
    lone.receive(2, Prepare(Ballot(9, 2), 1, handed_over=True))
    assert lone.all(Lost) == [Lost((8,))]
