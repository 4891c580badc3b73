"""An engine's view of the entries that it has compacted, and that its driver still has on disk for lagging members.

Follows:  Ongaro's thesis, chapter 5: a snapshot is sent only if the entries are gone.
Evidence: tests/node/test_log_retention.py.

The driver decides how long they stay: see `node.snapshots.log_retention`.
"""

from __future__ import annotations

from typing import Final

from ostraka.model.effects import Effect, LoadRetained
from ostraka.model.events import RetainedLoaded
from ostraka.model.ids import Index, NodeId

LOAD_BYTES: Final = 1 << 20
"""Maximum size of one load, in bytes. All other work waits while the driver reads and verifies the entries."""


class RetainedLog:
    """The range of the retained entries, and the loads that are under way."""

    def __init__(self) -> None:
        self.first: Index = 0  # See `Applied.retained`.
        self._missing: Index = 0  # The highest index that could not be loaded.
        self._loading: Final[set[NodeId]] = set()

    def has(self, index: Index) -> bool:
        """True if the compacted entries from this index on can be loaded, as far as is known."""
        return 0 < self.first <= index and index > self._missing

    def load(self, effects: list[Effect], peer: NodeId, first: Index, last: Index, size: int) -> None:
        """Request entries for a peer, unless it waits for a load already."""
        if peer not in self._loading:
            self._loading.add(peer)
            effects.append(LoadRetained(peer, first, last, min(size, LOAD_BYTES)))

    def loaded(self, event: RetainedLoaded, is_found: bool) -> None:
        """End a load. If its first entry was not found, members that need it get a snapshot."""
        self._loading.discard(event.peer)
        if not is_found:
            self._missing = max(self._missing, event.first)
