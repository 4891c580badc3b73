"""A careful program is served beside a careless one, and the careless one still gets much done."""

from __future__ import annotations

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.simulation.cluster.world import World
from ostraka.simulation.workloads.overload import KINDS
from tests.seeds import long_search, share

pytestmark = pytest.mark.slow


def run(name, nodes=3, **options):
    World([each.name for each in KINDS].index(name), nodes=nodes, workload="overload", **options).run()


def test_sharded_lists():
    run("sharded lists")


def test_puts_with_a_count():
    run("puts with a count", nodes=1)


def test_imports_at_a_node_without_their_replicas():
    """The members get the ledger, and the data nodes the group of the imports."""
    run("sharded imports", data_nodes=3)


@long_search
@pytest.mark.parametrize("name", [each.name for each in KINDS])
def test_each_careless_program(name):
    run(name)


@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
def test_applying_may_pause_after_any_entry(engine, monkeypatch):
    monkeypatch.setattr("ostraka.node.group_parts.applier.MAX_APPLY_TIME", -1)
    for seed in range(share(6)):
        World(seed, consensus=ENGINES[engine], nodes=3).run()
