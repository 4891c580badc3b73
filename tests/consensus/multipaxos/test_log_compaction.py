"""Log compaction: accepted values are deleted only after a snapshot that includes them is installed."""

from __future__ import annotations

import pytest

from ostraka.consensus.multipaxos.messages import Ballot, Learn, Learned, Prepare, Promise, SnapshotOffer, Voted
from ostraka.model.effects import FetchSnapshot, InstallSnapshot, TakeSnapshot
from ostraka.model.events import Applied, SnapshotFetched, SnapshotInstalled
from ostraka.model.requests import SnapshotMeta

from .lone import THREE, Lone, pvalue


def test_accepted_values_stay_until_a_state_that_covers_them_is_installed() -> None:
    """Trap T7: a new leader may still need these values, because another acceptor that holds them may be lost."""
    lone = Lone([Voted(pvalue(slot, (1, 3), b"x")) for slot in (1, 2, 50)])
    state = SnapshotMeta(1, 40, 40, THREE)

    def told(round_: int) -> list[int]:
        lone.receive(2, Prepare(Ballot(round_, 2), 1))
        return [each.value.index for each in lone.said(Promise).accepted]

    lone.receive(2, SnapshotOffer(Ballot(1, 2), state, ((0, THREE),)))
    assert lone.all(FetchSnapshot) and told(2) == [1, 2, 50]
    lone.do(SnapshotFetched(state, ok=True))
    lone.save()
    assert lone.all(InstallSnapshot) and told(3) == [1, 2, 50]
    lone.do(SnapshotInstalled(state))
    assert told(4) == [50]


def test_proposals_that_a_snapshot_covers_no_longer_count_as_undecided() -> None:
    lone = Lone()
    role = lone.lead()
    lone.propose(1)
    assert role.batches.undecided > 0
    lone.replica.states.installing = state = SnapshotMeta(1, role.next - 1, 40, THREE)
    lone.do(SnapshotInstalled(state))
    assert not role.open and role.batches.undecided == 0


def test_values_that_a_snapshot_has_replaced_are_not_taught_after_a_crash() -> None:
    """The snapshot is durable before the record `Installed`. A former leader's values in its slots were not chosen."""
    votes = [Voted(pvalue(slot, (1, 1), b"never chosen")) for slot in (1, 2, 3, 4)]
    state = SnapshotMeta(2, 3, 3, THREE)
    first = Lone(votes, applied=state)
    first.do(Applied(3, 3, installed=3))
    for lone in (first, Lone([*votes, *first.records()], applied=state)):
        lone.receive(3, Learn(Ballot(2, 2), 2))
        assert not lone.sends(Learned) and lone.all(TakeSnapshot)
        assert lone.replica.log.get(4) == votes[-1].pvalue


def test_a_newer_snapshot_than_the_requested_one_is_an_error_of_the_driver() -> None:
    lone = Lone()
    lone.receive(2, SnapshotOffer(Ballot(1, 2), SnapshotMeta(1, 40, 40, THREE), ((0, THREE),)))
    with pytest.raises(ValueError, match="answer `SnapshotFetched` with the requested meta and ok=False"):
        lone.do(SnapshotFetched(SnapshotMeta(1, 41, 41, THREE), True))
