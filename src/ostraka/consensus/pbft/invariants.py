"""Checks of PBFT's safety properties, for the correct replicas while up to f others are faulty.

Follows:  Castro and Liskov, OSDI '99, §4.2 (what `prepared` and `committed` guarantee), §4.3, §4.5.1 (safety).
Words:    a turn is one call of `Replica.step`. An invariant observes a replica after each turn, and checks its state.
          After a restart the replica is a new object.
Departs:  nothing.
Evidence: tests/consensus/pbft/test_invariants.py violates each property.

The checks cover only the indexes in the window, so they must run after every turn.
"""

from __future__ import annotations

from typing import Protocol

from ostraka.consensus.pbft.certificates import digest_of
from ostraka.consensus.pbft.messages import Digest, View
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import Backup
from ostraka.model.ids import Index, NodeId


class Invariant(Protocol):
    """A check that raises AssertionError, with the replicas involved, if the property is violated."""

    def observe(self, replica: Replica) -> None: ...


class NothingGoesBack:
    """Between two restarts, the view, the stable checkpoint and the executed index never decrease. (§4.3, §4.4)"""

    def __init__(self) -> None:
        self.seen: dict[Replica, tuple[View, Index, Index, Index]] = {}

    def observe(self, replica: Replica) -> None:
        now = (replica.view, replica.low, replica.executed, replica.applied)
        before = self.seen.get(replica, now)
        assert all(a <= b for a, b in zip(before, now, strict=True)), (
            f"n{replica.id} went back: (view, stable, executed, applied) was {before} and is {now}"
        )
        assert replica.applied <= replica.executed, f"n{replica.id} has applied {replica.applied} before it was decided"
        self.seen[replica] = now


class OneWord:
    """In one view a replica accepts only one proposal for an index, even after a crash. (§4.2)"""

    def __init__(self) -> None:
        self.said: dict[tuple[NodeId, View, Index], Digest] = {}

    def observe(self, replica: Replica) -> None:
        if replica.records or replica.now_saved < replica.last_save:
            return  # Some votes may not be durable. Such votes were not sent, and a crash can undo them.
        for index, slot in replica.log.after(replica.low):
            vote = slot.prepares.get(replica.id)
            if vote is not None:
                first = self.said.setdefault((replica.id, vote.view, index), vote.digest)
                assert first == vote.digest, f"n{replica.id} prepares two entries for {index} in view {vote.view}"


class OneEntryPrepared:
    """In one view at most one entry is prepared for an index, on all replicas together. (§4.2, `prepared`)"""

    def __init__(self) -> None:
        self.prepared: dict[tuple[View, Index], tuple[NodeId, Digest]] = {}

    def observe(self, replica: Replica) -> None:
        if replica.state_save:
            return  # The view is not durable yet. The replica has sent nothing in it, and a crash can undo it.
        for index, slot in replica.log.after(replica.low):
            commit = slot.commits.get(replica.id)  # The commit is recorded once it is durable.
            if slot.prepared is not None and commit is not None and commit.view == slot.prepared.view:
                now = (replica.id, slot.prepared.digest)
                node, first = self.prepared.setdefault((slot.prepared.view, index), now)
                assert first == now[1], (
                    f"index {index}, view {slot.prepared.view}: n{node} and n{replica.id} have prepared other entries"
                )


class OneEntryDecided:
    """All replicas decide the same entry for an index, in all views. (§4.5.1)"""

    def __init__(self) -> None:
        self.decided: dict[tuple[int, Index], tuple[NodeId, Digest]] = {}

    def observe(self, replica: Replica) -> None:
        for index, slot in replica.log.after(max(replica.low, replica.configuration.since)):
            if slot.committed is not None:
                now = (replica.id, slot.committed.digest)
                node, first = self.decided.setdefault((replica.configuration.number, index), now)
                assert first == now[1], f"index {index}: n{node} and n{replica.id} have decided other entries"


class OneState:
    """All replicas have the same state after the same index. (§4.3)"""

    def __init__(self) -> None:
        self.state: dict[Index, tuple[NodeId, Digest]] = {}

    def observe(self, replica: Replica) -> None:
        for index, meta in replica.states.own.items():
            node, first = self.state.setdefault(index, (replica.id, digest_of(meta)))
            assert first == digest_of(meta), f"after entry {index}: n{node} and n{replica.id} have other states"


class NoIdlePrimary:
    """The primary of a view is never a backup in that view, or it would wait for its own proposals. (§4.4)"""

    def observe(self, replica: Replica) -> None:
        assert not (isinstance(replica.role, Backup) and replica.leader == replica.id), (
            f"n{replica.id} is the primary of view {replica.view}, but neither leads it nor requests the next one"
        )


class Invariants:
    """All invariants of this module. They are checked whenever a replica has changed."""

    def __init__(self) -> None:
        self.seen: dict[Replica, tuple[int, int, Index]] = {}
        self.all: tuple[Invariant, ...] = (
            NothingGoesBack(),
            OneWord(),
            OneEntryPrepared(),
            OneEntryDecided(),
            OneState(),
            NoIdlePrimary(),
        )

    def observe(self, replica: Replica) -> None:
        now = (replica.last_save, replica.now_saved, replica.executed)
        if self.seen.get(replica) == now:
            return
        self.seen[replica] = now
        for invariant in self.all:
            invariant.observe(replica)
