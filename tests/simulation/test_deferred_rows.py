"""Simulated members that crash with deferred rows find them again."""

from __future__ import annotations

import pytest

from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Crashes
from ostraka.storage import deferred
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.storage.table.table import Table


def test_members_find_their_deferred_rows_after_crashes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulations have few keys. With the usual limit of a commit, each flush would write all deferred rows."""
    monkeypatch.setattr(deferred, "ROWS_PER_COMMIT", 1)
    restored: list[bool] = []
    open_table = MemoryStore.table

    def record(store: MemoryStore, *arguments, **keywords) -> Table:
        table = open_table(store, *arguments, **keywords)
        restored.append(table.is_writing_deferred())
        return table

    monkeypatch.setattr(MemoryStore, "table", record)
    for seed in range(3):
        World(seed, nodes=3, workload="bank", faults=[Crashes]).run()
    assert sum(restored) >= 3
