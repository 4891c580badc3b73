"""Simulated members have an index and outdated rows, and load the index after crashes."""

from __future__ import annotations

import pytest

from ostraka.database.mvcc import history_key
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Crashes
from ostraka.storage.indexed import INDEX_SETTINGS
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.storage.table.table import Table


def test_members_start_with_an_index_and_outdated_rows_after_crashes(monkeypatch: pytest.MonkeyPatch) -> None:
    outdated: list[int] = []  # For each start with an index, the number of outdated rows.
    open_table = MemoryStore.table

    def record(store: MemoryStore, prefix: bytes, *arguments, **keywords) -> Table:
        table = open_table(store, prefix, *arguments, **keywords)
        if store.read(prefix + INDEX_SETTINGS) is not None:
            rows = open_table(store, prefix).scan(b"c", b"d")
            outdated.append(sum(history_key(row) != history_key(table.peek(key)) for key, row in rows))
        return table

    monkeypatch.setattr(MemoryStore, "table", record)
    World(1, nodes=3, workload="watches", faults=[Crashes]).run()
    assert any(outdated)
