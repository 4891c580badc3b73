"""Detection of a fork: two replicas of one group have applied different entries at the same index.

Consensus rules this out, unless a quorum starts from older copies of its disks, and continues without the replica that
has more. The engines can't see it then: they trust all committed entries, and the old copies use their epochs again.

So a replica divides its applied entries into *eras*. One begins with each epoch, and with the epoch's first requests,
which carry a random number of their process. Each message names the sender's era. Replicas that differ drop each
other's messages. So the side without a quorum serves nothing, and keeps its data.

The last era is not enough: a replica that is behind can't compare it, and reaches it by appending entries to its own
lineage. So messages also have the earlier eras, until the receiver has answered from the last one.

Evidence: tests/node/test_forks.py. Limits: docs/decisions/0041-groups-are-compared-with-the-ledger.md.
"""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.database import layout
from ostraka.model.ids import DEFAULT_GROUP, Epoch, GroupId, Index, NodeId
from ostraka.model.machine import Table
from ostraka.model.requests import Entry
from ostraka.transport.peers.wire import ConsensusMessage, Era

MAX_ERAS: Final = 32
"""Number of the last eras that a replica remembers."""

WAY_OUT: Final = (
    "stop the nodes, and give them their newest disks again; or else save the data of the side without a quorum with "
    "`ostraka recover`, but remove its nodes first; then add new ones (see docs/reference/copied-disks.md)"
)

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[Index, list[Era]]).decode


def describe(group: GroupId, own: str, others: str, has_leader: bool) -> str:
    """A fork in an operator's words. `has_leader`: the side of the node named `own` has one."""
    name = "the default group" if group == DEFAULT_GROUP else f"the group {group}"
    sides = " and ".join(sorted((own, others)))
    return (
        f"{sides} have different lineages of {name}, since some disks are older copies, and the side of "
        f"{others if has_leader else own} has no quorum"
    )


def have_forked(one: Table, other: Table) -> bool:
    """True if the stored states of two replicas show different entries at one index."""
    (first, first_eras), (second, second_eras) = _stored(one), _stored(other)
    last_eras = {_era_at(eras, min(first, second)) for eras in (first_eras, second_eras)}
    return len(last_eras - {None}) > 1


def _stored(table: Table) -> tuple[Index, list[Era]]:
    row = table.get(layout.ERAS)
    return (0, []) if row is None else _decode(row)


def _era_at(eras: list[Era], index: Index) -> Era | None:
    for era in reversed(eras):
        if era.first <= index:
            return era
    return None


class Eras:
    """The last eras of one replica, and the nodes whose replicas have other ones."""

    def __init__(self) -> None:
        self.last: Era | None = None  # None: unknown until the next epoch.
        self.forked: Final[dict[NodeId, tuple[int, int]]] = {}  # With the `life` and `since` of the other replica.
        self.reached: Final[set[NodeId]] = set()  # The nodes that agree, and have applied the first entry of `last`.
        self._eras: list[Era] = []
        self._refused_sender: NodeId = 0  # Its snapshot has shown a fork. Its next message names its process.

    def load(self, table: Table, applied: Index) -> None:
        """Read the eras of a state. An earlier release applies entries without them, which makes them useless."""
        index, eras = _stored(table)
        self._eras = eras if index == applied else []
        self.last = self._eras[-1] if self._eras else None
        self.reached.clear()

    def save(self, table: Table, applied: Index) -> None:
        if self._eras:
            table.put(layout.ERAS, _encode((applied, self._eras)))

    def note(self, entry: Entry, before: Epoch) -> None:
        """Note an applied entry. `before`: the epoch of the previous one."""
        if entry.epoch != before or (self.last is not None and not self.last.life and entry.batches):
            self.last = Era(entry.index, entry.epoch, entry.batches[0].life if entry.batches else 0)
            self._eras = [*self._eras[1 - MAX_ERAS :], self.last]
            self.reached.clear()

    def earlier_for(self, receivers: tuple[NodeId, ...]) -> tuple[Era, ...]:
        """The eras before `last`, unless all these nodes have reached it."""
        return () if self.reached.issuperset(receivers) else tuple(self._eras[:-1])

    def admits(self, sender: NodeId, message: ConsensusMessage, applied: Index) -> bool:
        """False if the sender has applied other entries. `applied`: the last entry of this replica.

        A fork holds until the sender has another process or another replica, even if later eras are equal.
        """
        if sender == self._refused_sender:
            self.forked[sender], self._refused_sender = (message.life, message.since), 0
        elif self._differs(message, min(applied, message.applied)):
            self.forked[sender] = message.life, message.since
        elif self.forked and self.forked.get(sender) != (message.life, message.since):
            self.forked.pop(sender, None)
        is_admitted = sender not in self.forked
        if is_admitted and self.last is not None and message.applied >= self.last.first:
            self.reached.add(sender)
        else:
            self.reached.discard(sender)
        return is_admitted

    def _differs(self, message: ConsensusMessage, end: Index) -> bool:
        """True if the message names an era that this replica does not have at the same position, up to this index."""
        for era in reversed((*message.earlier, message.era)):
            if era is not None and era.first <= end:
                own = self.era_at(end)
                if own is not None and own != era:
                    return True
                end = era.first - 1
        return False

    def admits_snapshot(self, sender: NodeId, snapshot: Table, index: Index, applied: Index) -> bool:
        """False if a snapshot at this index has other entries than those that this replica has applied.

        The messages of release 0.4.0 may not have shown that, since they lack the earlier eras.
        """
        theirs = Eras()
        theirs.load(snapshot, index)
        if self.last is None or index < applied or theirs.era_at(applied) in (None, self.last):
            return True
        self._refused_sender = sender
        return False

    def era_at(self, index: Index) -> Era | None:
        """The era of an applied entry; None if it is unknown."""
        return _era_at(self._eras, index)
