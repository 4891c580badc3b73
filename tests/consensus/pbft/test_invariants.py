"""Each invariant detects the fault that it is written for."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.consensus.pbft import invariants
from ostraka.consensus.pbft.certificates import digest_of
from ostraka.consensus.pbft.messages import Committed
from ostraka.consensus.pbft.roles import Backup
from ostraka.model.requests import SnapshotMeta

from .lone import FOUR, Lone, commit, entry, pre_prepare, prepared

A, B = entry(1, b"a"), entry(1, b"b")


def saved(own_id: int = 2) -> Lone:
    lone = Lone(own_id)
    lone.do()
    lone.save()
    return lone


def test_a_step_backwards_is_noticed() -> None:
    lone, observer = saved(), invariants.NothingGoesBack()
    lone.replica.executed = 3
    observer.observe(lone.replica)
    lone.replica.executed = 2
    with pytest.raises(AssertionError, match="n2 went back"):
        observer.observe(lone.replica)


def test_a_replica_that_says_two_things_is_noticed() -> None:
    observer = invariants.OneWord()
    for of in (A, B):
        lone = saved()
        lone.receive(1, pre_prepare(of))
        lone.save()
        if of is A:
            observer.observe(lone.replica)
    with pytest.raises(AssertionError, match="n2 prepares two entries for 1 in view 0"):
        observer.observe(lone.replica)


def test_a_primary_that_acts_as_a_backup_is_noticed() -> None:
    lone, observer = saved(1), invariants.NoIdlePrimary()
    observer.observe(lone.replica)
    lone.replica.role = Backup()
    with pytest.raises(AssertionError, match="n1 is the primary of view 0"):
        observer.observe(lone.replica)


def test_two_entries_prepared_in_one_view_are_noticed() -> None:
    observer, one, other = invariants.OneEntryPrepared(), saved(), saved(3)
    for lone, of in ((one, A), (other, B)):
        lone.replica.log.slot(1).prepared = prepared(of)
        lone.replica.log.slot(1).commits[lone.id] = commit(of, lone.id)
    observer.observe(one.replica)
    with pytest.raises(AssertionError, match="n2 and n3 have prepared other entries"):
        observer.observe(other.replica)


def test_two_entries_decided_are_noticed_in_whatever_views() -> None:
    observer, one, other = invariants.OneEntryDecided(), saved(), saved(3)
    one.replica.log.slot(1).committed = Committed(0, 1, digest_of(A), ())
    other.replica.log.slot(1).committed = Committed(4, 1, digest_of(B), ())
    observer.observe(one.replica)
    with pytest.raises(AssertionError, match="n2 and n3 have decided other entries"):
        observer.observe(other.replica)


def test_two_states_after_one_entry_are_noticed() -> None:
    observer, one, other = invariants.OneState(), saved(), saved(3)
    meta = SnapshotMeta(0, 4, 4, FOUR, b"root")
    one.replica.states.own[4] = meta
    other.replica.states.own[4] = msgspec.structs.replace(meta, digest=b"other")
    observer.observe(one.replica)
    with pytest.raises(AssertionError, match="after entry 4: n2 and n3 have other states"):
        observer.observe(other.replica)
