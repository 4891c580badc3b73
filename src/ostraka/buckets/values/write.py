"""One write while its delta is created: what it adds to the coordinator's cell, and what it removes."""

from __future__ import annotations

from typing import Final

from ostraka.buckets.causality import Dot, Seen
from ostraka.buckets.values.cells import Cell, Content, Delta, Entry, EntryPath
from ostraka.buckets.values.lifetimes import Lifetimes, start_of

RESTORE_FACTOR: Final = 4
"""The factor by which a restored value may exceed the limits. Merges of concurrent changes exceed them, too."""


class Write:
    """One write of a coordinator."""

    def __init__(
        self,
        cell: Cell,
        dot: Dot,
        seen: Seen | None,
        time: int,
        factor: int = 1,
        has_purged: bool = False,
        lifetimes: Lifetimes = (),
    ) -> None:
        self.cell: Final = cell  # The coordinator's state before the write.
        self.dot: Final = dot
        self.seen: Final = seen  # The versions that the client has seen; None: it has not read the key.
        self.time: Final = time  # The coordinator's hybrid clock.
        self.factor: Final = factor  # It multiplies the limits of the value.
        self.has_purged: Final = has_purged  # True if a removed tombstone may have had writes of this actor.
        self.lifetimes: Final = lifetimes  # The key has them after this write, which belongs to the last one.
        self.added: Final[dict[EntryPath, Content]] = {}
        self.removed: Final[set[tuple[EntryPath, Dot]]] = set()

    def add(self, path: EntryPath, content: Content) -> None:
        self.added[path] = content

    def remove(self, entry: Entry) -> None:
        self.removed.add(entry[:2])

    def saw(self, entry: Entry) -> bool:
        """True if the client has seen this entry. Without a context, all that the coordinator has counts as seen."""
        return self.seen is None or self.seen.contains(entry[1])

    def is_live(self, entry: Entry) -> bool:
        """False if the entry has expired, as far as the coordinator knows."""
        return not self.lifetimes or entry[1][1] > self.lifetimes[-1][0]

    def remove_seen(self, path: EntryPath) -> None:
        """Remove the entries that the client has seen, there and below. Concurrent ones remain."""
        for entry in self.cell.below(path):
            if self.saw(entry):
                self.remove(entry)

    def replace_equal(self, path: EntryPath, content: Content) -> None:
        """Add an entry, which stands for all equal ones. So repeated writes don't accumulate entries."""
        for entry in self.cell.below(path):
            if entry[2] == content:
                self.remove(entry)
        self.add(path, content)

    def replace_seen(self, path: EntryPath, content: Content) -> None:
        """Add an entry, which replaces those that the client has seen."""
        self.remove_seen(path)
        self.replace_equal(path, content)

    def own_total(self, path: EntryPath) -> int | None:
        """The content of this actor's last entry there, which no other actor replaces. None: it has none."""
        own = [int(content or 0) for where, dot, content in self.cell.below(path) if self._is_own(where, dot, path)]
        return own[-1] if own else None

    def replace_own(self, path: EntryPath, total: int) -> None:
        """Replace this actor's entry there. The last one of each earlier lifetime stays: it says how much expired."""
        later = self.dot
        for entry in reversed(self.cell.below(path)):
            if self._is_own(entry[0], entry[1], path):
                if entry[1][1] > start_of(self.lifetimes, later[1]):
                    self.remove(entry)
                later = entry[1]
        self.add(path, total)

    def _is_own(self, where: EntryPath, dot: Dot, path: EntryPath) -> bool:
        return where == path and dot[0] == self.dot[0]

    def delta(self) -> Delta:
        return Delta(self.dot, self.cell.context, tuple(sorted(self.added.items())), tuple(sorted(self.removed)))
