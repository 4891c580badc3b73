"""Phase 2 of Multi-Paxos: accepting and choosing values, and recovery by a new leader."""

from __future__ import annotations

import pytest

from ostraka.consensus.batching import RESEND_BYTES
from ostraka.consensus.multipaxos.election import pmax
from ostraka.consensus.multipaxos.membership import ALPHA
from ostraka.consensus.multipaxos.messages import (
    Accept,
    Accepted,
    Ballot,
    Goal,
    HardState,
    Learned,
    Nack,
    Promise,
    PValue,
    Support,
    Voted,
)
from ostraka.consensus.multipaxos.replication import runs
from ostraka.model.effects import Commit, Send
from ostraka.model.events import Propose, Saved
from ostraka.model.ids import MILLISECOND
from ostraka.model.requests import Batch, Entry, Kind, Members, Request

from .lone import THREE, Lone, pvalue, value

A, B, C = (1, 1), (1, 2), (2, 1)


@pytest.mark.parametrize(
    ("told", "again"),
    [
        ([], {}),
        ([[(1, A, b"a")]], {1: b"a"}),
        ([[(1, A, b"a")], [(1, C, b"c")]], {1: b"c"}),
        ([[(1, C, b"c")], [(1, A, b"a")]], {1: b"c"}),
        ([[(1, A, b"a")], [(1, B, b"b")]], {1: b"b"}),  # In the same round, the higher node wins.
        ([[(1, A, b"a"), (3, A, b"x")], [(2, B, b"y")]], {1: b"a", 2: b"y", 3: b"x"}),
        ([[(1, A, b"a"), (1, A, b"a")]], {1: b"a"}),
    ],
)
def test_pmax_returns_the_value_of_the_highest_ballot(
    told: list[list[tuple[int, tuple[int, int], bytes]]], again: dict[int, bytes]
) -> None:
    """For each slot, `pmax` returns the value of the highest ballot, in whatever order the promises come."""
    sources = [[pvalue(*each) for each in source] for source in told]
    for order in (sources, sources[::-1]):
        assert {slot: found.value.batches[0].requests for slot, found in pmax(*order).items()} == again


@pytest.mark.parametrize(
    ("slots", "found"), [([], []), ([1], [(1, 1)]), ([1, 2, 3], [(1, 3)]), ([1, 3, 4, 9], [(1, 1), (3, 4), (9, 9)])]
)
def test_slots_are_grouped_into_runs(slots: list[int], found: list[tuple[int, int]]) -> None:
    assert runs(slots) == found


def test_an_acceptance_waits_for_its_save() -> None:
    lone = Lone()
    lone.receive(2, Accept(Ballot(1, 2), (value(1, b"a"), value(2, b"b")), 0, 0))
    (send,) = lone.sends(Accepted)
    assert send.message == Accepted(Ballot(1, 2), 1, 2, 0, 0) and send.after == 1
    assert lone.records() == (
        HardState(Ballot(1, 2), ((0, lone.replica.schedule[0][1]),)),
        Voted(pvalue(1, (1, 2), b"a")),
        Voted(pvalue(2, (1, 2), b"b")),
    )


def test_an_acceptance_waits_for_its_save_though_its_ballot_was_promised_before() -> None:
    lone = Lone([HardState(Ballot(1, 2), ((0, THREE),))])
    lone.receive(2, Accept(Ballot(1, 2), (value(1, b"a"),), 0, 0))
    assert lone.records() == (Voted(pvalue(1, (1, 2), b"a")),) and lone.sends(Accepted)[0].after == 1


def test_nothing_is_accepted_below_the_promise() -> None:
    """Trap T4."""
    lone = Lone([HardState(Ballot(3, 3), ())])
    lone.receive(2, Accept(Ballot(2, 2), (value(1, b"a"),), 0, 0))
    assert lone.said(Nack).ballot == (3, 3) and not lone.records() and lone.replica.log.get(1) is None


def test_to_accept_is_to_promise() -> None:
    lone = Lone()
    lone.receive(2, Accept(Ballot(4, 2), (value(1, b"a"),), 0, 0))
    lone.receive(3, Accept(Ballot(3, 3), (value(1, b"b"),), 0, 0))
    assert lone.said(Nack).ballot == (4, 2)


def test_only_the_maker_of_a_ballot_proposes_under_it() -> None:
    lone = Lone()
    lone.receive(3, Accept(Ballot(4, 2), (value(1, b"a"),), 0, 0))
    assert not lone.records() and not lone.sends(Accepted)


@pytest.mark.parametrize("slots", [(0,), (1, 3), (2, 1)])
def test_values_that_no_leader_would_send(slots: tuple[int, ...]) -> None:
    lone = Lone()
    lone.receive(2, Accept(Ballot(1, 2), tuple(value(slot) for slot in slots), 0, 0))
    assert not lone.records() and lone.replica.promised == (0, 0)


def test_a_higher_ballot_takes_the_place_of_a_lower() -> None:
    lone = Lone([Voted(pvalue(1, (1, 2), b"old"))])
    lone.receive(3, Accept(Ballot(2, 3), (value(1, b"new"),), 0, 0))
    assert lone.replica.log.get(1) == PValue(Ballot(2, 3), value(1, b"new"))


def test_an_accept_that_comes_twice_is_saved_once_and_answered_twice() -> None:
    lone = Lone()
    lone.receive(2, Accept(Ballot(1, 2), (value(1, b"a"),), 0, 0))
    lone.receive(2, Accept(Ballot(1, 2), (value(1, b"a"),), 0, 0))
    assert not lone.records()
    (send,) = lone.sends(Accepted)
    assert send.after == 1, "it still waits for the first save"


def test_our_own_acceptance_counts_once_it_is_durable() -> None:
    lone = Lone()
    lone.lead()
    lone.propose(7)
    lone.accepted(2, 1, 1)
    assert lone.replica.chosen == 0, "n2 alone is no majority"
    lone.save()
    assert lone.replica.chosen == 1 and lone.all(Commit)


def test_two_others_choose_and_nothing_is_executed_before_it_is_durable_here() -> None:
    lone = Lone()
    lone.lead()
    lone.propose(7)
    lone.accepted(2, 1, 1)
    lone.accepted(3, 1, 1)
    assert lone.replica.chosen == 1 and not lone.all(Commit)
    lone.save()
    assert lone.all(Commit)


def test_an_acceptance_is_counted_by_its_sender() -> None:
    lone = Lone(members=Members((1, 2, 3, 4, 5)))
    lone.wake()
    ballot = Ballot(1, 1)
    lone.receive(2, Support(ballot))
    lone.receive(3, Support(ballot))
    lone.save()
    lone.receive(2, Promise(ballot, 0, ()))
    lone.receive(3, Promise(ballot, 0, ()))
    lone.propose(7)
    lone.save()
    for _ in range(3):
        lone.receive(2, Accepted(ballot, 1, 1, 0, 0))
    assert lone.replica.chosen == 0
    lone.receive(3, Accepted(ballot, 1, 1, 0, 0))
    assert lone.replica.chosen == 1


def test_an_acceptance_of_another_ballot_counts_for_nothing() -> None:
    lone = Lone()
    lone.lead()
    lone.propose(7)
    lone.save()
    lone.receive(2, Accepted(Ballot(9, 1), 1, 1, 0, 0))
    lone.receive(2, Accepted(Ballot(1, 2), 1, 1, 0, 0))
    lone.receive(2, Accepted(lone.replica.promised, 1, 5, 0, 0))
    assert lone.replica.chosen == 0


@pytest.mark.parametrize("our_disk_is_first", [True, False])
def test_a_value_is_sent_at_once_and_the_next_batch_grows_until_it_is_saved_or_chosen(our_disk_is_first: bool) -> None:
    """The other disks may still be writing the first value when the second is sent."""
    lone = Lone(linger=4 * MILLISECOND)
    role = lone.lead()
    lone.propose(1)
    assert len(lone.said(Accept).values) == 1
    lone.propose(2)
    lone.propose(3)
    assert not lone.all(Send) and lone.replica.deadline == lone.now + lone.settings.linger
    if our_disk_is_first:
        lone.save()
        assert lone.replica.chosen == 0 and list(role.open) == [1, 2]
    else:
        lone.accepted(2, 1, 1)
        lone.accepted(3, 1, 1)
        assert lone.replica.chosen == 1 and list(role.open) == [2]
    (proposed,) = lone.said(Accept).values
    assert len(proposed.batches) == 2


def test_batching_ends_by_time_and_by_size() -> None:
    lone = Lone(linger=4 * MILLISECOND)
    role = lone.lead()
    lone.propose(1)
    lone.propose(2)
    lone.wake()
    assert list(role.open) == [1, 2], "the linger has passed"
    lone.do(Propose(((3, Request(bytes(70_000))),)))
    assert list(role.open) == [1, 2, 3]


def test_after_a_value_of_many_callers_the_next_waits_for_them_but_not_for_long() -> None:
    """These callers have their answers, and send their next requests one after the other."""
    lone = Lone(linger=4 * MILLISECOND)
    role = lone.lead()

    def choose() -> None:
        lone.now += MILLISECOND
        lone.save()
        lone.accepted(2, 1, role.next - 1)
        assert not role.open

    lone.propose(*range(8))
    choose()
    lone.propose(8)
    assert not role.open and lone.replica.deadline == lone.now + MILLISECOND
    lone.propose(*range(9, 14))
    assert list(role.open) == [2], "most callers have sent again"
    choose()
    lone.propose(14)
    lone.wake()
    assert list(role.open) == [3], "no other request has come"


def test_a_leader_with_a_full_window_sets_no_deadline_for_its_batch() -> None:
    lone = Lone(linger=4 * MILLISECOND)
    lone.lead()
    for token in range(1, ALPHA + 2):
        lone.propose(token)
        lone.save()
    assert lone.replica.log.last == ALPHA and lone.replica.deadline is not None and lone.replica.deadline > lone.now


def test_an_unanswered_accept_is_sent_again() -> None:
    lone = Lone()
    lone.lead()
    lone.propose(1)
    lone.propose(2)
    proposed = lone.now
    while not (again := [send for send in lone.sends(Accept) if send.message.values]) or lone.now == proposed:  # type: ignore[attr-defined]
        lone.wake()
        assert lone.now <= proposed + 3 * lone.settings.heartbeat, "the values were not sent again in time"
    assert {to for send in again for to in send.to} == {2, 3}
    assert [value.index for value in again[0].message.values] == [1, 2]  # type: ignore[attr-defined]


def test_a_large_value_has_more_time_before_it_is_sent_again() -> None:
    """Otherwise, copies of a value that takes longer than two heartbeats would fill the links."""
    lone = Lone()
    lone.lead()
    lone.do(Propose(((1, Request(bytes(RESEND_BYTES))),)))
    proposed = lone.now
    assert lone.said(Accept).values
    ballot = lone.said(Accept).ballot
    lone.save()
    while not any(send.message.values for send in lone.sends(Accept)) or lone.now == proposed:  # type: ignore[attr-defined]
        lone.receive(2, Accepted(ballot, 1, 0, 0, 0))  # The answer to a heartbeat.
        if not any(send.message.values for send in lone.sends(Accept)):  # type: ignore[attr-defined]
            lone.wake()
    assert 20 <= (lone.now - proposed) // lone.settings.heartbeat <= 25


def test_a_new_leader_proposes_accepted_values_again_and_fills_holes() -> None:
    """Trap T2."""
    lone = Lone([Voted(pvalue(1, (1, 3), b"mine"))])
    role = lone.lead(pvalue(3, (1, 2), b"theirs"))
    proposed = {slot: proposal.value.batches for slot, proposal in role.open.items()}
    assert [bool(batches) for batches in proposed.values()] == [True, False, True] and list(proposed) == [1, 2, 3]
    assert role.open[3].value == pvalue(3, (1, 2), b"theirs").value, "the value is the same, only the ballot is new"


def test_a_value_that_was_accepted_long_ago_does_not_set_the_cluster_time() -> None:
    """A former leader may have advanced the cluster time alone. With that time, leases would end too early."""
    old = PValue(Ballot(1, 3), Entry(2, 1, 10**12, Kind.REQUESTS, (Batch(9, 9, 2, b"a"),)))
    lone = Lone([HardState(old.ballot, ((0, THREE),), 0, 0), Voted(old)])
    role = lone.lead()
    assert role.ballot.round == 2 and role.clock == 0
    lone.save()
    lone.accepted(2, 1, 2)
    entries = lone.all(Commit)[0].entries
    assert [entry.index for entry in entries] == [1, 2]
    assert entries[1].stamp == entries[0].stamp < 10**12


def test_a_new_leader_learns_known_chosen_values_before_it_proposes() -> None:
    """Trap T1."""
    lone = Lone()
    role = lone.lead(chosen=2)
    lone.propose(7)
    assert not role.open and role.next == 1
    lone.receive(2, Learned(lone.replica.promised, (value(1, b"a"), value(2, b"b"))))
    assert lone.replica.chosen == 2 and list(role.open) == [3]


def test_only_values_accepted_under_the_leaders_ballot_are_taken_as_chosen() -> None:
    """In a slot that was accepted under a lower ballot, another value may have been chosen."""
    lone = Lone([Voted(pvalue(1, (1, 3), b"old"))])
    lone.receive(2, Accept(Ballot(2, 2), (), 1, 0))
    assert lone.replica.chosen == 0
    lone.receive(2, Accept(Ballot(2, 2), (value(1, b"new"),), 1, 0))
    assert lone.replica.chosen == 1
    lone.do(Saved(lone.replica.last_save))
    (commit,) = lone.all(Commit)
    assert commit.entries[0].batches == value(1, b"new").batches


def test_a_recovering_member_gets_no_goal_before_all_slots_are_settled() -> None:
    """A member in log recovery must learn all chosen values, and a new leader knows them only from promises."""
    lone = Lone()
    ballot = lone.lead(pvalue(1, (1, 3), b"x")).ballot
    asks = Accepted(ballot, 1, 0, 0, 0, life=77)
    lone.receive(3, asks)
    assert not lone.sends(Goal)
    lone.save()
    lone.accepted(2, 1, 1)
    lone.receive(3, asks)
    assert lone.said(Goal) == Goal(ballot, 77, 1)
