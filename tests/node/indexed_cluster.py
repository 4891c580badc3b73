"""A small cluster whose tables have an index."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.database.rows.indexed import INDEX_SETTINGS
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node import group
from ostraka.storage.table.memory_store import MemoryStore

from .small_cluster import Cluster, Node
from .stored_rows import NEW, OLD, stored, values

EVERYTHING = {"key": b"\0", "range_end": b"\0"}


class IndexedCluster(Cluster):
    """A cluster whose tables have an index."""

    def start(self, number, files=None, store=None, voters=(1, 2, 3)):
        return super().start(number, files, store or MemoryStore(self.loop.call_soon, 0), voters)

    def outdate(self) -> Node:
        """Store the values `OLD`, and put the values `NEW`. Returns the leader."""
        for pairs in (OLD, NEW):
            for key, value in pairs.items():
                self.do(c.Put(key, value))
            self.wait(0.1)
        leader = self.leader(DEFAULT_GROUP)
        assert values(stored(leader)) == OLD and INDEX_SETTINGS in stored(leader)
        return leader

    def flush(self) -> None:
        for node in self.nodes.values():
            node.host.flusher.flush(lambda: None)
        self.wait(0.1)


@pytest.fixture(autouse=True)
def no_cache(monkeypatch):
    """Each read then needs the index or the store."""
    monkeypatch.setattr(group, "TABLE_CACHE_BYTES", 0)
