"""Reads confirmed by the leader's ballot: a read sees every value that was chosen before the read began."""

from __future__ import annotations

from ostraka.consensus.multipaxos.messages import Accept, Accepted, Ballot, HardState, Promise, Support
from ostraka.model.effects import ReadAt
from ostraka.model.events import Read
from ostraka.model.requests import Members

from .lone import THREE, Lone, pvalue


def test_no_read_is_answered_while_a_lower_ballot_may_have_chosen_an_unknown_value() -> None:
    """Trap T10: a value that only one acceptor holds could otherwise be chosen after the read."""
    lone = Lone()
    ballot = lone.lead(pvalue(1, (1, 2), b"a")).ballot
    lone.do(Read((5,)))
    lone.receive(3, Accepted(ballot, 1, 0, 0, 1))
    assert not lone.all(ReadAt)
    lone.save()
    lone.accepted(2, 1, 1)
    assert lone.replica.chosen == 1 and not lone.all(ReadAt)
    lone.receive(3, Accepted(ballot, 1, 0, 0, 1))
    assert lone.all(ReadAt) == [ReadAt((5,), 1)]


def test_an_earlier_round_confirms_no_later_read() -> None:
    lone = Lone()
    ballot = lone.lead().ballot
    lone.do(Read((5,)))
    assert lone.said(Accept).round == 1
    lone.receive(3, Accepted(ballot, 1, 0, 0, 1))
    assert lone.all(ReadAt)
    lone.do(Read((6,)))
    lone.receive(2, Accepted(ballot, 1, 0, 0, 1))
    assert not lone.all(ReadAt)
    lone.receive(2, Accepted(ballot, 1, 0, 0, 2))
    assert lone.all(ReadAt)


def test_a_round_begins_again_if_its_voters_have_left() -> None:
    """Removed voters get no heartbeats, so they would never confirm the round, and all later reads would wait."""
    lone = Lone([HardState(Ballot(1, 1), ((0, THREE), (2, Members((1, 4)))))])
    lone.wake()
    ballot = Ballot(2, 1)
    lone.receive(2, Support(ballot))
    lone.receive(4, Support(ballot))
    lone.save()
    lone.receive(2, Promise(ballot, 0, ()))
    lone.receive(4, Promise(ballot, 0, ()))
    lone.do(Read((5,)))
    lone.save()
    lone.accepted(2, 1, 1)
    lone.save()
    assert lone.replica.chosen == 1 and lone.replica.peers == {4}
    lone.receive(4, Accepted(ballot, 1, 0, 0, 1))
    assert not lone.all(ReadAt), "the new voters can't confirm the old round"
    lone.receive(4, Accepted(ballot, 1, 0, 0, 2))
    assert lone.all(ReadAt) == [ReadAt((5,), 1)]
