"""The log of a replica: entries, accepted proposals, votes and certificates of each index.

Follows:  Castro and Liskov, OSDI '99, §4.2 (the log), §4.3 (garbage collection), §4.4 (P).
Words:    a slot has all data about one index. The base is the last index whose slot was deleted.
Departs:  only the latest vote of each member is kept, so that a faulty member can't fill the log. Decided entries are
          kept for some time after their checkpoint is stable, for slow members.
Evidence: tests/consensus/pbft/test_log.py, tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from ostraka.consensus.pbft.messages import (
    Accepted,
    Commit,
    Committed,
    Digest,
    Prepare,
    Prepared,
    PrePrepare,
    Signatures,
    Vote,
)
from ostraka.consensus.retained_log import RetainedLog
from ostraka.model.ids import Index, NodeId, SaveToken
from ostraka.model.requests import Entry


@dataclass(slots=True)
class Slot:
    """The entries, proposals, votes and certificates of one index."""

    entries: dict[Digest, Entry] = field(default_factory=dict)  # Received entries for this index, by digest.
    kept: SaveToken = 0  # The save that makes the last of `entries` durable.
    accepted: Accepted | None = None  # The latest accepted proposal.
    seals: Signatures = ()  # The batches' signatures in this replica's own proposal, if it is the primary.
    prepares: dict[NodeId, Prepare] = field(default_factory=dict)
    commits: dict[NodeId, Commit] = field(default_factory=dict)
    # `heard` has each member's first vote in the latest view in which it voted. The signatures may be unverified. The
    # key is (True for a commit, member).
    heard: dict[tuple[bool, NodeId], Vote] = field(default_factory=dict)
    prepared: Prepared | None = None  # The certificate of the entry that was prepared in the highest view.
    committed: Committed | None = None  # The certificate of the decided entry.
    early: PrePrepare | None = None  # A proposal for a later view or window.

    @property
    def decided(self) -> Entry | None:
        """The decided entry. None if no entry is decided, or if the decided one was not received yet."""
        return None if self.committed is None else self.entries.get(self.committed.digest)


class Log:
    """The slots in memory, by index."""

    __slots__ = ("base", "early", "last", "retained", "size", "slots")

    def __init__(self, base: Index) -> None:
        self.slots: dict[Index, Slot] = {}
        self.base = base
        self.last = base  # The highest index with a slot, or the base.
        self.size = 0  # Bytes of the requests in all entries.
        self.early = 0  # Bytes in early proposals.
        self.retained = RetainedLog()

    def get(self, index: Index) -> Slot | None:
        return self.slots.get(index)

    def slot(self, index: Index) -> Slot:
        """The slot of this index; creates it if necessary."""
        slot = self.slots.get(index)
        if slot is None:
            assert index > self.base, f"index {index} is forgotten, up to {self.base}"
            slot = self.slots[index] = Slot()
            self.last = max(self.last, index)
        return slot

    def put(self, slot: Slot, digest: Digest, entry: Entry) -> None:
        """Add an entry to a slot."""
        self.size += entry.size()
        slot.entries[digest] = entry

    def after(self, index: Index) -> Iterator[tuple[Index, Slot]]:
        """All slots with higher indexes, in order."""
        for later in range(max(index, self.base) + 1, self.last + 1):
            slot = self.slots.get(later)
            if slot is not None:
                yield later, slot

    def decided(self, first: Index, size: int) -> list[tuple[Entry, Committed]]:
        """Decided entries from this index on, without gaps, up to about `size` bytes, with their certificates."""
        decided: list[tuple[Entry, Committed]] = []
        while size > 0 and (slot := self.slots.get(first + len(decided))) is not None:
            entry = slot.decided
            if entry is None or slot.committed is None:
                break
            decided.append((entry, slot.committed))
            size -= 500 + entry.size()
        return decided

    def forget(self, upto: Index) -> None:
        """Delete all slots up to this index."""
        for index in range(self.base + 1, min(upto, self.last) + 1):
            self._drop(index)
        self.base = max(self.base, upto)
        self.last = max(self.last, self.base)

    def void(self, after: Index) -> None:
        """Delete all slots after this index: a new configuration begins there, and decides these indexes again."""
        for index in range(after + 1, self.last + 1):
            self._drop(index)
        self.last = min(self.last, max(after, self.base))

    def _drop(self, index: Index) -> None:
        slot = self.slots.pop(index, None)
        if slot is not None:
            self.size -= sum(entry.size() for entry in slot.entries.values())
            self.early -= 0 if slot.early is None else slot.early.entry.size()
