"""The log of a PBFT replica, with one slot for each index."""

from __future__ import annotations

from ostraka.consensus.pbft.certificates import digest_of
from ostraka.consensus.pbft.log import Log
from ostraka.consensus.pbft.messages import Committed

from .lone import entry

A, B = entry(1, b"a"), entry(2, b"b")


def log() -> Log:
    """A log of two committed entries."""
    found = Log(0)
    for of in (A, B):
        slot = found.slot(of.index)
        found.put(slot, digest_of(of), of)
        slot.committed = Committed(0, of.index, digest_of(of), ())
    return found


def test_decided_entries_are_delivered_without_gaps() -> None:
    found = log()
    assert [of for of, _ in found.decided(1, 10_000)] == [A, B]
    assert [of for of, _ in found.decided(1, 1)] == [A]
    found.slot(1).committed = None
    assert not found.decided(1, 10_000)


def test_both_ends_can_be_given_up() -> None:
    found = log()
    found.void(1)
    assert found.last == 1 and found.get(2) is None
    found.forget(1)
    assert (found.base, found.last, found.size) == (1, 1, 0)
    found.forget(9)
    assert (found.base, found.last) == (9, 9)
