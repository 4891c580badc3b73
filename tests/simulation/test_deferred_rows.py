"""Simulated members that crash with deferred rows find them again."""

from __future__ import annotations

import pytest

from ostraka.database.rows import deferred
from ostraka.database.rows.table import MvccTable
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Crashes
from ostraka.storage.table.memory_store import MemoryStore


def test_members_find_their_deferred_rows_after_crashes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulations have few keys. With the usual limit of a commit, each flush would write all deferred rows."""
    monkeypatch.setattr(deferred, "ROWS_PER_COMMIT", 1)
    restored: list[bool] = []
    open_table = MvccTable.__init__

    def record(table: MvccTable, store: MemoryStore, *arguments, **keywords) -> None:
        open_table(table, store, *arguments, **keywords)
        restored.append(table._strategy.is_writing())

    monkeypatch.setattr(MvccTable, "__init__", record)
    for seed in range(3):
        World(seed, nodes=3, workload="bank", faults=[Crashes]).run()
    assert sum(restored) >= 3
