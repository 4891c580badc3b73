"""Checkpoints: their signatures, the log window, garbage collection, and state transfer."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.consensus.pbft.certificates import digest_of
from ostraka.consensus.pbft.messages import (
    Certified,
    Checkpoint,
    Checkpointed,
    HardState,
    PrePrepare,
    Report,
    SnapshotOffer,
)
from ostraka.errors import Corruption
from ostraka.model import effects
from ostraka.model.effects import Compact, FetchSnapshot, InstallSnapshot, TakeSnapshot
from ostraka.model.events import Applied, SnapshotFetched, SnapshotInstalled, SnapshotReleased, SnapshotTaken
from ostraka.model.requests import SnapshotMeta

from .lone import FOUR, Lone, checkpoint, commit, entry, pre_prepare, stable


def decided(lone: Lone, *indexes: int) -> None:
    """Let the other members commit entries at these indexes."""
    for index in indexes:
        of = entry(index, b"%d" % index)
        lone.receive(1, pre_prepare(of))
        for node in (1, 3, 4):
            lone.receive(node, commit(of, node))


def at_checkpoint() -> tuple[Lone, SnapshotMeta]:
    """A replica that has executed four entries, and its state at that point."""
    lone = Lone()
    decided(lone, 1, 2, 3, 4, 5)
    lone.save()
    (done,) = lone.all(effects.Commit)
    return lone, SnapshotMeta(0, 4, 4, FOUR, b"root", done.ledger)


def test_execution_stops_at_a_checkpoint_until_its_digest_is_durable() -> None:
    """Trap 25: otherwise, after a crash of all members, none might know the digest, and the window would never move."""
    lone, meta = at_checkpoint()
    (done,) = lone.all(effects.Commit)
    assert [each.index for each in done.entries] == [1, 2, 3, 4]
    assert lone.all(TakeSnapshot) == [TakeSnapshot(4, exactly=True)]
    lone.do(SnapshotTaken(meta))
    (send,) = lone.sends(Checkpoint)
    assert send.after == lone.replica.last_save and lone.records[-1] == Checkpointed(meta)
    lone.save()
    assert [each.index for effect in lone.all(effects.Commit) for each in effect.entries] == [5]


def test_a_checkpoint_is_stable_once_a_quorum_has_signed_the_same() -> None:
    lone, meta = at_checkpoint()
    lone.do(SnapshotTaken(meta))
    lone.save()
    other = msgspec.structs.replace(meta, digest=b"other")
    lone.receive(3, checkpoint(meta, 3))
    lone.receive(4, checkpoint(other, 4))
    lone.receive(3, checkpoint(meta, 3))
    assert (lone.replica.low, lone.replica.high) == (0, 8)
    lone.receive(1, checkpoint(meta, 1))
    assert (lone.replica.low, lone.replica.high) == (4, 12)
    assert [node for node, _ in lone.replica.stable.checkpoints] == [1, 2, 3]


def test_the_window_moves_for_a_lagging_member() -> None:
    lone = Lone()
    meta = SnapshotMeta(0, 8, 8, FOUR, b"root")
    for node in (1, 3, 4):
        lone.receive(node, checkpoint(meta, node))
    assert lone.replica.low == 8 and lone.replica.executed == 0


def test_nothing_is_forgotten_before_it_is_durable_that_it_may_be() -> None:
    lone, meta = at_checkpoint()
    lone.replica.settings = msgspec.structs.replace(lone.replica.settings, tail=0)
    lone.do(SnapshotTaken(meta), Applied(4, 4))
    lone.save()
    for node in (1, 3):
        lone.receive(node, checkpoint(meta, node))
    assert isinstance(lone.records[-1], HardState) and not lone.all(Compact)
    lone.save()
    assert lone.all(Compact) == [Compact(5)] and lone.replica.log.get(4) is None


def test_a_member_with_another_state_than_a_quorum_ends() -> None:
    lone, meta = at_checkpoint()
    lone.do(SnapshotTaken(msgspec.structs.replace(meta, digest=b"rot")))
    lone.save()
    lone.receive(1, checkpoint(meta, 1))
    lone.receive(3, checkpoint(meta, 3))
    with pytest.raises(Corruption, match="not the one that a quorum has"):
        lone.receive(4, checkpoint(meta, 4))


def test_of_each_member_few_checkpoints_are_remembered() -> None:
    """Trap 28."""
    lone = Lone()
    for index in range(4, 400, 4):
        lone.receive(3, checkpoint(SnapshotMeta(0, index, 1, FOUR), 3))
    assert sorted(index for index, votes in lone.replica.states.votes.items() if votes) == [384, 388, 392, 396]


def test_a_state_is_pulled_by_its_certificate_and_installed_once_that_is_durable() -> None:
    """Trap 26."""
    lone = Lone()
    lone.do()
    lone.save()
    meta = SnapshotMeta(0, 8, 8, FOUR, b"root")
    lone.receive(3, SnapshotOffer((Certified(meta, stable(meta, (1, 3))),), held=8))
    assert not lone.all(FetchSnapshot), "two signatures certify nothing"
    lone.receive(3, SnapshotOffer((Certified(meta, stable(meta)),), held=8))
    assert lone.all(FetchSnapshot) == [FetchSnapshot(meta, (3, 1))]
    lone.do(SnapshotFetched(meta, True))
    assert not lone.all(InstallSnapshot)
    lone.save()
    assert lone.all(InstallSnapshot) == [InstallSnapshot(meta)]
    lone.do(SnapshotInstalled(meta))
    assert lone.replica.executed == lone.replica.low == 8


def test_a_deposed_primary_proposes_nothing_below_the_state_that_it_has_pulled() -> None:
    lone = Lone(1)
    lone.do()
    lone.save()
    meta = SnapshotMeta(1, 8, 8, FOUR, b"root")
    lone.receive(3, SnapshotOffer((Certified(meta, stable(meta)),), held=8))
    lone.do(SnapshotFetched(meta, True))
    lone.save()
    lone.do(SnapshotInstalled(meta))
    lone.propose(1)
    lone.wait(20)
    assert max(index for index, _ in lone.replica.log.after(8)) == 9


def test_a_primary_that_waits_for_its_disk_fills_the_log_no_further() -> None:
    """Otherwise each checkpoint of the backups would make it fill the log up to the next one, without end."""
    lone = Lone(1)
    lone.do()
    lone.save()
    for _ in range(3):
        lone.wait(100)

    def last_proposed(low: int) -> int:
        for node in (2, 3, 4):
            lone.receive(node, checkpoint(SnapshotMeta(0, low, low, FOUR, b"root"), node))
        return lone.replica.role.next - 1

    assert [last_proposed(low) for low in (4, 8, 12)] == [8, 8, 8]
    lone.save()
    assert lone.replica.role.next - 1 == 16


def test_after_a_lie_another_source_comes_first() -> None:
    lone = Lone()
    meta = SnapshotMeta(0, 8, 8, FOUR, b"root")
    offer = SnapshotOffer((Certified(meta, stable(meta)),), held=8)
    lone.receive(3, offer)
    lone.do(SnapshotFetched(meta, False))
    lone.receive(3, offer)
    assert lone.all(FetchSnapshot) == [FetchSnapshot(meta, (1, 3))]


def test_a_member_that_needs_discarded_entries_is_offered_the_state() -> None:
    lone, meta = at_checkpoint()
    lone.replica.settings = msgspec.structs.replace(lone.replica.settings, tail=0)
    lone.do(SnapshotTaken(meta), Applied(4, 4))
    lone.save()
    for node in (1, 3):
        lone.receive(node, checkpoint(meta, node))
    lone.save()
    for _ in range(3):
        lone.wait(100)
    lone.receive(4, Report(0, True, 0, 0))
    (state,) = lone.said(SnapshotOffer).states
    assert state.meta == meta and state.proof.digest == digest_of(meta)


def test_a_member_that_needs_a_discarded_state_gets_the_next_one() -> None:
    """An idle cluster must propose an entry to reach the next state, but only while the member still reports."""
    lone = Lone(own_id=1, tail=0)
    for token in range(1, 5):
        lone.propose(token)
        of = lone.said(PrePrepare).entry
        for node in (2, 3, 4):
            lone.receive(node, commit(of, node))
        lone.save()
    meta = SnapshotMeta(0, 4, 4, FOUR, b"root", lone.all(effects.Commit)[0].ledger)
    lone.do(SnapshotTaken(meta), Applied(4, 4))
    lone.save()
    for node in (2, 3):
        lone.receive(node, checkpoint(meta, node))
    lone.save()
    assert lone.replica.log.base == 4
    lone.receive(4, Report(0, True, 0, 0))
    assert not lone.sends(PrePrepare), "n4 is offered the state that is held"
    lone.wait(1100)
    lone.do(SnapshotReleased(4))
    assert not lone.sends(PrePrepare), "n4 no longer reports"
    lone.receive(4, Report(0, True, 0, 0))
    assert lone.said(PrePrepare).entry.index == 5


def test_a_state_that_f_plus_1_have_is_true_and_moves_no_window() -> None:
    """Otherwise, with the others at the high water mark, a lagging member could never sign the next checkpoint."""
    lone = Lone()
    lone.do()
    lone.save()
    meta = SnapshotMeta(0, 8, 8, FOUR, b"root")
    lone.receive(3, SnapshotOffer((), Certified(meta, stable(meta, (3,)))))
    assert not lone.all(FetchSnapshot), "one member may be faulty"
    lone.receive(3, SnapshotOffer((), Certified(meta, stable(meta, (3, 4)))))
    assert lone.all(FetchSnapshot) == [FetchSnapshot(meta, (3, 4))]
    lone.do(SnapshotFetched(meta, True), SnapshotInstalled(meta))
    assert (lone.replica.executed, lone.replica.low) == (8, 0)
    assert lone.said(Checkpoint).digest == digest_of(meta)


def test_a_busy_learner_is_offered_the_stable_checkpoint() -> None:
    """A learner gets no votes. Without this offer, a learner that is never idle could never discard its log."""
    lone = Lone()
    for last in (4, 8, 12):
        decided(lone, *range(last - 3, last + 1))
        lone.save()
        (done,) = lone.all(effects.Commit)
        meta = SnapshotMeta(0, last, last, FOUR, b"root", done.ledger)
        lone.do(SnapshotTaken(meta))
        lone.save()
        for node in (1, 3):
            lone.receive(node, checkpoint(meta, node))
        lone.receive(4, Report(0, True, 0, last - 1), Report(0, True, 0, last))
        assert bool(lone.sends(SnapshotOffer)) == (last == 12)
