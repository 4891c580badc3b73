"""Checks of PBFT replicas: the invariants hold, and no honest member contradicts its earlier messages.

These checks also prove that every Save was durable before the Send that depends on it: a member that lost a record in a
crash would later contradict itself.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from ostraka.consensus.pbft.certificates import Kind, digest_of, no_op
from ostraka.consensus.pbft.invariants import Invariants, OneWord
from ostraka.consensus.pbft.messages import (
    Checkpoint,
    Commit,
    Digest,
    NewView,
    PbftMessage,
    Prepare,
    PrePrepare,
    View,
    ViewChange,
)
from ostraka.consensus.pbft.replica import Replica
from ostraka.model.ids import Index, NodeId
from ostraka.simulation.cluster.base import BaseCluster
from ostraka.simulation.oracles.frames import decode_message

_decode = msgspec.msgpack.Decoder(PbftMessage).decode


class PbftOracle:
    """The oracle for PBFT. Implements `oracle.EngineOracle`."""

    def __init__(self, world: BaseCluster) -> None:
        self._world: Final = world
        self._invariants: Final = Invariants()
        self.invariants: Final = self._invariants.all
        self._digests: Final[dict[tuple[NodeId, Kind, View, Index], Digest]] = {}
        self._requested_views: Final[dict[NodeId, View]] = {}  # The highest view that each node has requested.

    def began(self, node: NodeId, replica: Any) -> None:
        """Check that a restarted replica does not return to an earlier view. (OSDI '99, §4.4)"""
        assert isinstance(replica, Replica)
        requested = self._requested_views.get(node, 0)
        assert replica.view >= requested, f"n{node} has requested view {requested}, but is in {replica.view}"
        self._invariants.observe(replica)

    def died(self, node: NodeId) -> None:
        """Do nothing: messages remain binding after a crash."""

    def forget_promises(self, node: NodeId) -> None:
        self._requested_views.pop(node, None)
        for key in [key for key in self._digests if key[0] == node]:
            del self._digests[key]
        for invariant in self.invariants:
            if isinstance(invariant, OneWord):
                invariant.said = {key: digest for key, digest in invariant.said.items() if key[0] != node}

    def sent(self, node: NodeId, to: NodeId, frame: bytes) -> Any:
        message = decode_message(frame, _decode)
        match message:
            case PrePrepare(view=view, entry=entry):
                self._check_digest(node, Kind.PRE_PREPARE, view, entry.index, digest_of(entry))
            case Prepare():
                self._check_digest(node, Kind.PREPARE, message.view, message.index, message.digest)
            case Commit():
                self._check_digest(node, Kind.COMMIT, message.view, message.index, message.digest)
            case Checkpoint():
                self._check_digest(node, Kind.CHECKPOINT, 0, message.index, message.digest)
            case ViewChange():
                self._requested_views[node] = max(self._requested_views.get(node, 0), message.view)
            case NewView():
                self._count_proposals(message)
        return message

    def state(self, replica: Any) -> tuple[Any, ...]:
        return (replica.role, replica.view, replica.last_save, replica.now_saved, replica.executed)

    def after_turn(self, node: NodeId, replica: Any) -> None:
        assert isinstance(replica, Replica)
        self._invariants.observe(replica)

    def _check_digest(self, node: NodeId, kind: Kind, view: View, index: Index, digest: Digest) -> None:
        """Check that a member sends only one digest for each view and index, even after a crash. (OSDI '99 §4.2)"""
        first = self._digests.setdefault((node, kind, view, index), digest)
        assert first == digest, f"n{node} contradicts itself: {kind.name}, view {view}, index {index}"

    def _count_proposals(self, new_view: NewView) -> None:
        """Count the entries of a new view: values proposed again, and no-ops that fill gaps. (OSDI '99 §4.4)"""
        first = max(change.stable.index for _, change in new_view.changes) + 1
        for index, (digest, _) in enumerate(new_view.proposals, first):
            is_gap = digest == digest_of(no_op(index))
            self._world.counts["a no-op in a gap" if is_gap else "a value proposed again"] += 1
