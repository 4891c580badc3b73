"""Restart of a PBFT replica: it never contradicts a message that it sent before the crash."""

from __future__ import annotations

from random import Random

import pytest

from ostraka.consensus.pbft import PBFT
from ostraka.consensus.pbft.certificates import digest_of
from ostraka.consensus.pbft.messages import Commit, Forward, HardState, Prepare, Report, ViewChange
from ostraka.consensus.pbft.state import ExecutedBatches
from ostraka.consensus.raft.messages import Installed
from ostraka.errors import Corruption
from ostraka.model.effects import Commit as Done
from ostraka.model.effects import TakeSnapshot
from ostraka.model.engine import Settings
from ostraka.model.ids import Position
from ostraka.model.requests import Batch, SnapshotMeta, genesis

from .keys import signer
from .lone import FOUR, Lone, commit, entry, pre_prepare, prepare

A, B = entry(1, b"a"), entry(1, b"b")


def prepared() -> Lone:
    lone = Lone()
    lone.receive(1, pre_prepare(A))
    lone.receive(3, prepare(A, 3))
    return lone


def test_a_restarted_backup_accepts_no_other_proposal_in_the_same_view() -> None:
    """Trap 29."""
    again = prepared().restart()
    again.receive(1, pre_prepare(B))
    assert not again.sends(Prepare)


def test_a_restarted_replica_repeats_its_messages_with_the_same_bytes() -> None:
    before = prepared()
    again = before.restart()
    slot = again.replica.log.slot(1)
    assert slot.prepares[2] == before.replica.log.slot(1).prepares[2]
    again.receive(4, Report(0, True, 0, 0))
    again.receive(4, Report(0, True, 0, 0))
    assert again.said(Commit).digest == digest_of(A)


def test_a_restarted_replica_brings_its_prepared_entries_to_the_next_view() -> None:
    again = prepared().restart()
    for node in (3, 4):
        again.receive(node, Report(0, True, 0, 0, suspects=True))
    again.wait(1000)
    assert [each.digest for each in again.said(ViewChange).prepared] == [digest_of(A)]


def test_decided_entries_after_the_saved_state_are_executed_again() -> None:
    before = prepared()
    before.receive(3, commit(A, 3))
    before.receive(4, commit(A, 4))
    before.save()
    assert before.all(Done)
    before.wait(100)  # The certificate is saved with the next heartbeat.
    again = before.restart()
    again.do()
    assert [each.index for each in again.all(Done)[0].entries] == [1]
    later = before.restart(SnapshotMeta(0, 1, 1, FOUR, ledger=before.replica.executed_batches.encode()))
    later.do()
    assert not later.all(Done)


def test_each_life_has_its_own_number() -> None:
    lone = Lone()
    lone.do()
    assert lone.replica.incarnation == 1 and lone.restart().replica.incarnation > 1


def test_a_checkpoint_that_was_not_signed_is_taken_again() -> None:
    lone = Lone(applied=SnapshotMeta(0, 4, 4, FOUR), records=Lone().replica.hard_state())
    lone.do()
    assert lone.all(TakeSnapshot) == [TakeSnapshot(4, exactly=True)]


def test_the_hard_state_alone_tells_the_view() -> None:
    lone = Lone()
    for node in (3, 4):
        lone.receive(node, Report(0, True, 0, 0, suspects=True))
    lone.wait(1000)
    again = Lone(records=lone.replica.hard_state())
    assert again.replica.view == 1 and again.replica.change == lone.replica.change
    assert isinstance(again.replica.hard_state()[0], HardState)


def test_records_of_another_engine_are_refused() -> None:
    with pytest.raises(Corruption, match="another engine"):
        PBFT.restore(2, Settings(), Random(1), signer(2), [Installed(Position(1, 1))], genesis(FOUR), 0)


def test_a_replica_from_an_older_copy_continues_after_its_last_executed_life() -> None:
    executed = ExecutedBatches()
    executed.settle(Batch(2, 1 << 40, 1, b""))
    lone = Lone(applied=SnapshotMeta(0, 1, 1, FOUR, ledger=executed.encode()))
    lone.propose(1)
    assert executed.is_due(lone.said(Forward).batch)
