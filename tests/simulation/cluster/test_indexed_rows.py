"""Simulated members have an index and outdated rows, and load the index after crashes."""

from __future__ import annotations

import pytest

from ostraka.database.mvcc import history_key
from ostraka.database.rows.indexed import INDEX_SETTINGS
from ostraka.database.rows.table import MvccTable
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Crashes
from ostraka.storage.table.memory_store import MemoryStore

pytestmark = pytest.mark.slow


def test_members_start_with_an_index_and_outdated_rows_after_crashes(monkeypatch: pytest.MonkeyPatch) -> None:
    outdated: list[int] = []  # For each start with an index, the number of outdated rows.
    open_table = MvccTable.__init__

    def record(table: MvccTable, store: MemoryStore, prefix: bytes, *arguments, **keywords) -> None:
        open_table(table, store, prefix, *arguments, **keywords)
        if store.read(prefix + INDEX_SETTINGS) is not None:
            rows = store.table(prefix).scan(b"c", b"d")
            outdated.append(sum(history_key(row) != history_key(table.peek(key)) for key, row in rows))

    monkeypatch.setattr(MvccTable, "__init__", record)
    World(1, nodes=3, workload="watches", faults=[Crashes]).run()
    assert any(outdated)
