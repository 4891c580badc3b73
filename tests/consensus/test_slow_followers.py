"""A follower of Raft or Multi-Paxos shows its leader that it is alive, even while its saves take long."""

from __future__ import annotations

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.model.engine import Settings
from ostraka.testing.engine_cluster import EngineCluster


@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
def test_a_busy_leader_keeps_its_quorum_while_no_follower_ends_a_save(engine):
    """The load has only writes. Followers answer heartbeats and rounds of reads at once, which would hide a fault."""
    cluster = EngineCluster(ENGINES[engine], seed=0, draw_settings=lambda _: Settings())
    cluster.run(5000)
    leader, saved = cluster.leader(), cluster.saved
    cluster.saved = lambda member, life, token: saved(member, life, token) if member.id == leader else None

    for _ in range(100):
        cluster.propose(leader)
        cluster.run(45)  # A pause of half a heartbeat interval could cause a heartbeat.
        assert cluster.leader() == leader

    assert not cluster.acknowledged
