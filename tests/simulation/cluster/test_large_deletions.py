"""Simulated clusters in which each deletion of two keys is a large one, under all faults.

The judges compare replies, reads, states and watches as always. They only ignore the order of a revision's events.
"""

from __future__ import annotations

import os
from collections import Counter

import pytest
from msgspec.structs import replace

from ostraka.database import commands as c
from ostraka.database.execution.context import Context
from ostraka.simulation.cluster.world import World
from ostraka.simulation.oracles import replay
from ostraka.simulation.oracles.oracle import Oracle
from ostraka.simulation.oracles.reference import plain
from ostraka.simulation.workloads import watches
from tests.database.deletions.large_deletions import finish, use_small_steps
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "150")) // 75


@pytest.fixture
def seen(monkeypatch):
    use_small_steps(monkeypatch, rows_per_step=1)
    monkeypatch.setattr(Context, "may_hide_keys", lambda self: True)  # Short runs end before version 12.
    counts, last = Counter(), {}
    applied, are_same, check = Oracle.applied, replay._are_same_changes, watches.check

    def note(judge, node, entry, outcome):
        last.update(table=judge._world.members[node].group.table, deletions=outcome.deletions)
        counts.update(deletions=len(outcome.deletions), removed=len(outcome.removed_keys))
        applied(judge, node, entry, outcome)

    def completed(reply):
        if isinstance(reply, c.Deleting):
            copy = LocalDatabase(DictTable(dict(last["table"].scan(b"a", b"z"))))
            finish(copy)
            reply = copy.database.read(reply, copy.table)
        return plain(reply)

    def is_hidden(change):
        return any(change.revision == d.revision and d.start <= change.key < d.stop for d in last["deletions"])

    def same_without_hidden(found, complete):
        return are_same(*([each for each in changes if not is_hidden(each)] for changes in (found, complete)))

    def check_in_key_order(watch, history, **options):
        for at, response in enumerate(watch.responses):
            if [each.revision for each in response.events] == sorted(each.revision for each in response.events):
                events = sorted(response.events, key=lambda each: (each.revision, each.key))
                watch.responses[at] = replace(response, events=tuple(events))
        return check(watch, history, **options)

    monkeypatch.setattr(Oracle, "applied", note)
    monkeypatch.setattr(replay, "plain", completed)
    monkeypatch.setattr(replay, "_are_same_changes", same_without_hidden)
    monkeypatch.setattr(watches, "check", check_in_key_order)
    return counts


@pytest.mark.parametrize("workload", ["transactions", "watches"])
def test_large_deletions_are_atomic(seen, workload):
    for seed in range(SEEDS + 20):  # Some runs have no deletion of several keys.
        World(seed, workload=workload).run()
        if seed + 1 >= SEEDS and seen["removed"] > seen["deletions"] > 10:
            return
    pytest.fail(f"too little happened: {seen}")
