"""Invariants of Paxos, checked by observers of replicas.

Follows:  Lamport, "Paxos Made Simple" (2001), §2.1, §2.2 (P1, P2c); van Renesse and Altinbuken, "Paxos Made Moderately
          Complex" (2015), §2.2, §2.3 (invariants A1 to A5, C1, C2, L1, L2).
Words:    to observe is to check one replica after a call of its `step`. After a restart the replica is a new object.
Departs:  nothing.
Evidence: tests/consensus/multipaxos/test_invariants.py breaks each invariant.

Each check covers only the changes since it last saw that replica, so it is fast enough for long simulations. It
must run after every call of `step`.
"""

from __future__ import annotations

from typing import Protocol

from ostraka.consensus.multipaxos.messages import Ballot, Slot
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.shared.per_incarnation import PerIncarnation
from ostraka.model.ids import NodeId
from ostraka.model.requests import Entry


class Invariant(Protocol):
    """A check that raises AssertionError, with the replicas involved, if the property is violated."""

    def observe(self, replica: Replica) -> None: ...


class NothingGoesBack:
    """Until a restart, the promise and the chosen, delivered and applied slots never decrease. (PMMC, A1)"""

    def __init__(self) -> None:
        self.seen: PerIncarnation[tuple[Ballot, Slot, Slot, Slot]] = PerIncarnation()

    def observe(self, replica: Replica) -> None:
        now = (replica.promised, replica.chosen, replica.delivered, replica.applied)
        before = self.seen.get(replica, now)
        assert before[0] <= now[0] and all(a <= b for a, b in zip(before[1:], now[1:], strict=True)), (
            f"n{replica.id} went back: (promised, chosen, decided, applied) was {before} and is {now}"
        )
        assert replica.applied <= replica.delivered <= replica.chosen, (
            f"n{replica.id}: not applied ≤ decided ≤ chosen: {now}"
        )
        self.seen[replica] = now


class OnePromiseOfALife:
    """After a restart, a replica's promise is no lower than before. (PMS §2.5)"""

    def __init__(self) -> None:
        self.kept: dict[NodeId, Ballot] = {}

    def observe(self, replica: Replica) -> None:
        if not replica.hard_state_save:  # The promise is durable, so it may have been sent.
            before = self.kept.setdefault(replica.id, replica.promised)
            assert before <= replica.promised, f"n{replica.id} promised {before}, and after a crash {replica.promised}"
            self.kept[replica.id] = replica.promised


class OneValueOfABallot:
    """Under one ballot at most one value is proposed in a slot. (PMMC, C1)"""

    def __init__(self) -> None:
        self.value: dict[tuple[Slot, Ballot], tuple[NodeId, Entry]] = {}

    def observe(self, replica: Replica) -> None:
        for pvalue in replica.log.after(max(replica.chosen - 1, replica.log.base)):
            slot = pvalue.value.index
            node, first = self.value.setdefault((slot, pvalue.ballot), (replica.id, pvalue.value))
            assert first is pvalue.value or first == pvalue.value, (
                f"slot {slot}, ballot {pvalue.ballot}: n{node} has {first}, n{replica.id} has {pvalue.value}"
            )


class OneValueChosen:
    """Only one value is chosen in a slot, and all replicas learn that one. (PMS §2.1; PMMC, L1)"""

    def __init__(self) -> None:
        self.chosen: dict[Slot, tuple[NodeId, Entry]] = {}
        self.upto: PerIncarnation[Slot] = PerIncarnation()

    def observe(self, replica: Replica) -> None:
        done = self.upto.get(replica, replica.log.base)
        for slot in range(max(done, replica.log.base) + 1, replica.chosen + 1):
            pvalue = replica.log.get(slot)
            assert pvalue is not None, f"n{replica.id} knows slot {slot} as chosen, and has nothing there"
            node, first = self.chosen.setdefault(slot, (replica.id, pvalue.value))
            assert first == pvalue.value, f"slot {slot}: n{node} learnt {first}, n{replica.id} {pvalue.value}"
        self.upto[replica] = max(done, replica.chosen)


class Invariants:
    """All invariants of Multi-Paxos."""

    def __init__(self) -> None:
        self.all: tuple[Invariant, ...] = (
            NothingGoesBack(),
            OnePromiseOfALife(),
            OneValueOfABallot(),
            OneValueChosen(),
        )

    def observe(self, replica: Replica) -> None:
        for invariant in self.all:
            invariant.observe(replica)
