"""Checks of Multi-Paxos replicas: the invariants, the persistence of promises, and leader leases.

The checks of promises also prove that every Save was durable before the Send that depends on it. (Paxos Made Simple,
§2.5: "An acceptor records its intended response in stable storage before actually sending the response.")
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from ostraka.consensus.multipaxos import leader_lease
from ostraka.consensus.multipaxos.invariants import Invariants, OnePromiseOfALife
from ostraka.consensus.multipaxos.messages import (
    NONE,
    Accept,
    Accepted,
    Ballot,
    MultiPaxosMessage,
    Prepare,
    Promise,
    ReadIndexResponse,
    Slot,
)
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Leader
from ostraka.model.ids import NodeId
from ostraka.model.requests import Entry, Kind
from ostraka.simulation.cluster.base import BaseCluster
from ostraka.simulation.oracles.frames import decode_message

LOWEST_BALLOT: Final = Ballot(1, 0)  # The lowest possible ballot.

_decode = msgspec.msgpack.Decoder(MultiPaxosMessage).decode


class MultiPaxosOracle:
    """The oracle for Multi-Paxos. Implements `oracle.EngineOracle`."""

    def __init__(self, world: BaseCluster) -> None:
        self._world: Final = world
        self._invariants: Final = Invariants()
        self.invariants: Final = self._invariants.all
        # The highest ballot that each node has sent in a 1b or 2b message.
        self._promised: Final[dict[NodeId, Ballot]] = {}
        # The slots that each node has reported as accepted, with their ballots.
        self._accepted: Final[dict[NodeId, dict[Slot, Ballot]]] = {}
        self._used: Final[dict[NodeId, Ballot]] = {}  # The highest ballot that each node has used in phase 1 or 2.
        # The highest ballot that earlier processes of each node have used.
        self._used_before_crash: Final[dict[NodeId, Ballot]] = {}
        # The highest first slot in the phase 1 messages of each ballot.
        self._first_slots: Final[dict[Ballot, Slot]] = {}
        self._proposals: Final[dict[tuple[Slot, Ballot], Entry]] = {}  # The proposal for each slot and ballot.
        self._latest_proposals: Final[dict[Slot, Entry]] = {}  # The latest proposal for each slot.

    def began(self, node: NodeId, replica: Any) -> None:
        """Check that a restarted replica remembers all its promises and accepted values. (PMS §2.5)"""
        assert isinstance(replica, Replica)
        promised = self._promised.get(node, NONE)
        assert replica.promised >= promised, f"n{node} has promised {promised}, but remembers {replica.promised}"
        if replica.recovery is not None:
            self._accepted[node] = {}  # The replica knows that its log is damaged.
        accepted = self._accepted.setdefault(node, {})
        for slot in [slot for slot in accepted if slot <= replica.log.base]:
            del accepted[slot]
        for slot, ballot in accepted.items():
            pvalue = replica.log.get(slot)
            assert pvalue is not None and pvalue.ballot >= ballot, (
                f"n{node} has accepted slot {slot} under {ballot}, but remembers {pvalue}"
            )
        self._used_before_crash[node] = self._used.get(node, NONE)
        self._invariants.observe(replica)

    def died(self, node: NodeId) -> None:
        """Do nothing: promises in messages remain valid after a crash."""

    def forget_promises(self, node: NodeId) -> None:
        for by_node in (self._promised, self._accepted, self._used):
            by_node.pop(node, None)
        for invariant in self.invariants:
            if isinstance(invariant, OnePromiseOfALife):
                invariant.kept.pop(node, None)

    def sent(self, node: NodeId, to: NodeId, frame: bytes) -> Any:
        message = decode_message(frame, _decode)
        match message:
            case Prepare():
                self._check_ballot(node, message.ballot)
                self._first_slots[message.ballot] = max(self._first_slots.get(message.ballot, 0), message.first)
            case Promise():
                self._check_promise(node, message)
            case Accept():
                self._check_ballot(node, message.ballot)
                for value in message.values:
                    self._check_proposal(node, message.ballot, value)
            case Accepted() if message.first <= message.last:
                self._check_acceptance(node, message)
            case ReadIndexResponse() if self._leased_ballot(node) is not None:
                self._world.counts["a follower's read by a lease"] += 1
        return message

    def state(self, replica: Any) -> tuple[Any, ...]:
        return (replica.role, replica.last_save, replica.now_saved, replica.chosen, replica.delivered)

    def after_turn(self, node: NodeId, replica: Any) -> None:
        assert isinstance(replica, Replica)
        self._invariants.observe(replica)
        self._check_leases(node, replica)

    def _check_leases(self, node: NodeId, replica: Replica) -> None:
        """Check that no value is chosen under a higher ballot while an older leader may still read under its lease."""
        role = replica.role
        if not isinstance(role, Leader):
            return
        if role.waits:
            self._world.counts["a wait for a lease to end"] += 1
        if role.leased is None:
            return
        for other in self._world.nodes:
            ballot = self._leased_ballot(other)
            assert ballot is None or role.ballot <= ballot, (
                f"n{node} had slot {role.leased[0]} chosen under {role.ballot}, "
                f"but n{other} may read under its lease of {ballot}"
            )

    def _leased_ballot(self, node: NodeId) -> Ballot | None:
        """The ballot of this node's lease, judged by its own clock. None: the node has no valid lease."""
        member = self._world.members[node]
        if member.group is None:
            return None
        replica = member.group.engine
        assert isinstance(replica, Replica)
        role = replica.role
        holds = isinstance(role, Leader) and leader_lease.holds(replica, role, member.computer.clock_now())
        return role.ballot if isinstance(role, Leader) and holds else None

    def _check_ballot(self, node: NodeId, ballot: Ballot) -> None:
        """Check that a ballot belongs to one node, and is never used again after a restart. (PMMC §2.1)"""
        assert ballot.node == node, f"n{node} uses {ballot}, which belongs to another node"
        earlier = self._used_before_crash.get(node, NONE)
        assert ballot > earlier, f"n{node} uses {ballot}, but used {earlier} before a crash"
        self._used[node] = max(self._used.get(node, NONE), ballot)

    def _check_proposal(self, node: NodeId, ballot: Ballot, value: Entry) -> None:
        """Check that at most one value is proposed for each slot and ballot. (PMMC, C1)"""
        slot = value.index
        first = self._proposals.setdefault((slot, ballot), value)
        assert first == value, f"n{node} proposes {value} under {ballot}, but has already proposed {first}"
        before = self._latest_proposals.get(slot)
        if before is not None and before.epoch != ballot.round:
            if before.batches and before == value:
                self._world.counts["a value proposed again"] += 1
            elif before.batches and value.kind is Kind.NOOP:
                self._world.counts["a no-op in a gap"] += 1
        self._latest_proposals[slot] = value

    def _check_promise(self, node: NodeId, message: Promise) -> None:
        """Check that a 1b message contains all accepted values. (PMS §2.2; PMMC §2.2)"""
        self._promised[node] = max(self._promised.get(node, NONE), message.ballot)
        reported = {pvalue.value.index: pvalue.ballot for pvalue in message.accepted}
        after = max(message.chosen, self._first_slots.get(message.ballot, 0) - 1)
        for slot, ballot in self._accepted.get(node, {}).items():
            assert slot <= after or reported.get(slot, NONE) >= ballot, (
                f"n{node} has accepted slot {slot} under {ballot}, but reports {reported.get(slot)} to {message.ballot}"
            )

    def _check_acceptance(self, node: NodeId, message: Accepted) -> None:
        """Check that an acceptor accepts no ballot below its promise. (PMS §2.2; PMMC, A2)

        For a slot that it knows as chosen, an acceptor may keep the pvalue of a lower ballot, because the value is the
        same.
        """
        promised = self._promised.get(node, NONE)
        assert message.ballot >= promised, f"n{node} accepts under {message.ballot}, but has promised {promised}"
        self._promised[node] = message.ballot
        accepted = self._accepted.setdefault(node, {})
        for slot in range(message.first, message.last + 1):
            accepted[slot] = max(
                accepted.get(slot, LOWEST_BALLOT), message.ballot if slot > message.chosen else LOWEST_BALLOT
            )
