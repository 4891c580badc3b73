"""Leader leases: their start, their end, and the new leaders that must wait for them. (LeaseGuard)"""

from __future__ import annotations

from ostraka.consensus.multipaxos.messages import (
    Accept,
    Ballot,
    HardState,
    Prepare,
    Promise,
    ReadIndexRequest,
    ReadIndexResponse,
    TakeOver,
)
from ostraka.model.effects import ReadAt
from ostraka.model.events import Read
from ostraka.model.ids import MILLISECOND, SECOND

from .lone import THREE, Lone, pvalue, value

LEASE = 300 * MILLISECOND
DRIFT = 100_000
WAIT = 330 * MILLISECOND


def leading() -> Lone:
    """A leader whose first value was chosen in the same instant as it was proposed."""
    lone = Lone(lease=LEASE, clock_drift=DRIFT)
    lone.lead()
    lone.propose(1)
    lone.save()
    lone.accepted(2, 1, 1)
    assert lone.replica.chosen == 1
    return lone


def reads(lone: Lone, later: int = 0) -> bool:
    """Return true if a read is answered in the step in which it arrives."""
    lone.now += later
    lone.do(Read((99,)))
    return bool(lone.all(ReadAt))


def test_a_leader_reads_alone_for_as_long_as_the_lease_lasts() -> None:
    lone = leading()
    assert reads(lone) and reads(lone, later=LEASE - 1)
    assert not reads(leading(), later=LEASE), "the lease excludes its last instant"


def test_only_a_chosen_value_makes_a_lease() -> None:
    lone = leading()
    lone.now += LEASE
    lone.propose(2)
    lone.save()
    assert lone.replica.chosen == 1 and not reads(lone)


def test_a_value_of_an_earlier_configuration_makes_no_lease() -> None:
    """The acceptors of the next configuration have not accepted this value, so they would not report its lease."""
    lone = leading()
    lone.replica.schedule.append((2, THREE))
    assert not reads(lone)


def test_readers_late_in_a_lease_renew_it_by_a_no_op() -> None:
    lone = leading()
    assert reads(lone, later=LEASE // 2 - 1) and not lone.records()
    assert reads(lone, later=1)
    assert [each.batches for each in lone.said(Accept).values] == [()]
    assert reads(lone, later=1) and not lone.records(), "a no-op is already proposed"


def test_an_acceptor_saves_for_how_long_somebody_may_read_and_tells_the_next() -> None:
    lone = Lone(clock_drift=DRIFT)
    lone.receive(2, Accept(Ballot(1, 2), (value(1),), 0, 0, LEASE))
    assert HardState(Ballot(1, 2), lone.replica.hard_state()[0].schedule, 0, LEASE) in lone.records()  # type: ignore
    lone.now += lone.replica.settings.election_timeout // 4
    lone.receive(3, Prepare(Ballot(2, 3), 1, handed_over=True))
    assert lone.said(Promise).lease == WAIT - 250 * MILLISECOND


def test_an_acceptor_that_was_restarted_counts_from_its_start() -> None:
    lone = Lone([HardState(Ballot(1, 2), ((0, THREE),), 0, LEASE)], clock_drift=DRIFT)
    lone.receive(3, Prepare(Ballot(2, 3), 1))
    assert lone.said(Promise).lease == WAIT


def test_a_new_leader_counts_nothing_while_another_may_read() -> None:
    lone = Lone(clock_drift=DRIFT)
    ballot = lone.prepare()
    lone.receive(2, Promise(ballot, 0, (), 10 * SECOND))
    lone.propose(1)
    lone.save()
    lone.accepted(2, 1, 1)
    assert lone.replica.chosen == 0
    lone.receive(3, Promise(ballot, 0, ()))
    lone.wake()
    assert lone.replica.chosen == 1, "n1 and n3 are a quorum, and know of no lease"


def called(chosen: int, *accepted: int) -> Lone:
    """A follower that the leader has told to take over, with `chosen` as the last chosen slot."""
    lone = Lone(clock_drift=DRIFT)
    lone.receive(2, Accept(Ballot(1, 2), (value(1),), 0, 0, LEASE), Accept(Ballot(1, 2), (), 1, 0, LEASE))
    lone.save()
    lone.receive(2, TakeOver(Ballot(1, 2), chosen))
    lone.save()
    lone.receive(3, Promise(Ballot(2, 1), 1, tuple(pvalue(slot, (1, 2), b"x") for slot in accepted), LEASE))
    return lone


def test_the_target_of_a_transfer_need_not_wait_for_a_released_lease() -> None:
    assert not called(1).replica.role.waits  # type: ignore[union-attr]
    assert called(1, 2).replica.role.waits, "slot 2 was proposed after the TakeOver message"  # type: ignore[union-attr]
    assert called(0).replica.role.waits  # type: ignore[union-attr]


def test_followers_are_answered_at_once() -> None:
    lone = leading()
    lone.receive(3, ReadIndexRequest(lone.replica.promised, 77, 4))
    assert lone.said(ReadIndexResponse) == ReadIndexResponse(lone.replica.promised, 77, 4, 1)
