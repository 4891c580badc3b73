"""Tests of all features together, through the Python client. `OSTRAKA_SEEDS` sets the number of seeds.

`make mutants` shows that this workload finds bugs: see the entries with `workload = "mix"`.
"""

from __future__ import annotations

import os
from collections import Counter

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import LowSpace, Restarts
from ostraka.simulation.trace import Digest
from ostraka.simulation.workloads.mix import liveness
from ostraka.simulation.workloads.programs import Programs
from tests.seeds import until_seen

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "150")) // 20
FEATURES = ("put: ok", "create keyspace: ok", "an event received", "bucket add: ok")
RARE = ("transaction: ok", "move: ok", "compact: ok", "delete keyspace: ok", "lock: ok", "a disk from an older copy")
"""Events that only some seeds draw."""


@pytest.mark.parametrize(("engine", "seeds"), [("raft", SEEDS), ("multipaxos", SEEDS // 2), ("pbft", SEEDS // 7)])
def test_all_features_keep_their_promises_together(engine, seeds):
    counts = Counter()
    wanted = ["put: ok"] if engine != "raft" else FEATURES if seeds < 100 else FEATURES + RARE
    for seed in until_seen(range(seeds), counts, wanted):
        world = World(seed, consensus=ENGINES[engine], workload="mix")
        world.run()
        counts += world.counts
    assert not [what for what in wanted if not counts[what]], counts


def test_the_nodes_run_all_their_tasks():
    unseen = {"an automatic compaction", "a scheduled backup", "a handover", "put: NoSpace", "a deleted user"}
    unseen |= {"a replica with altered values", "a judged watch that has ended", "a lease in a lasting partition"}
    for seed in range(200):
        world = World(seed, workload="mix", nodes=3, clients=1, faults=[Restarts, LowSpace])
        if unseen and world.workload._buckets is None:  # Buckets take most of the time.
            world.run()
            unseen -= set(+world.counts)
    assert not unseen


def test_a_node_that_always_claims_to_be_ready_is_found(monkeypatch):
    monkeypatch.setattr(liveness, "confirm_node", lambda member, done: done(""))
    with pytest.raises(SeedFailed, match="are ready, but answer no read"):
        for seed in range(5, 40):
            World(seed, workload="mix", nodes=3, calls=1, faults=[]).run()


def test_a_seed_repeats_its_run_with_and_without_a_trace():
    digests = Digest(), Digest()
    worlds = [World(3, workload="mix", calls=100, faults=[], sink=sink) for sink in (*digests, None)]
    for world in worlds:
        world.run()
    assert str(digests[0]) == str(digests[1])
    assert (worlds[0].events, worlds[0].counts) == (worlds[2].events, worlds[2].counts)


def test_a_run_does_not_depend_on_the_real_process(monkeypatch):
    class Locking(Programs):
        async def program(self, client, number):
            async with client.lock("door") as lock:
                values.add((await client.get(lock.key)).value)

    values = set()
    for process in (7, 1234567):
        monkeypatch.setattr("ostraka.client.locks.getpid", lambda process=process: process)
        monkeypatch.setattr("ostraka.client.locks.gethostname", lambda process=process: f"host{process}")
        World(1, workload=Locking, nodes=1, calls=5, faults=[]).run(SECOND // 10)
    assert len(values) == 1
