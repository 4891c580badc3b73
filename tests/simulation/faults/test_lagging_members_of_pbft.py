"""PBFT members that are far behind: a removed one stops, and a learner follows the log."""

from __future__ import annotations

import pytest

from ostraka.consensus.pbft import PBFT
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members
from ostraka.server.services.cluster.member_changes import MemberRemove
from ostraka.testing.engine_cluster import EngineCluster
from tests.simulation.faults.thin_links import ThinLinks

pytestmark = pytest.mark.medium


def test_a_member_that_is_removed_far_behind_stops_although_its_links_stay_open():
    world = ThinLinks(PBFT, keeps_log=False, nodes=5)
    behind = world.follower
    others = [node for node in world.nodes if node != behind]
    world.miss(0)
    for node in others:
        world.member_churn._request(node, MemberRemove, behind)
    world.wait_until(lambda: behind in world.member_churn.removed, "members have agreed")
    world.run_for(SECOND)
    world.leader = others[0]
    world.write(40, size=1)
    for node in others:
        world.members[node].host.network.was_removed = lambda node: False  # Only a new connection would be refused.
    world.network.heal()
    assert world.run_until(lambda: behind not in world.nodes, 2 * SECOND)


def test_a_learner_needs_no_snapshots_although_the_log_is_short():
    class Counting(EngineCluster):
        fetches = 0

        def fetch(self, member, fetch):
            self.fetches += member.id == 5
            super().fetch(member, fetch)

    cluster = Counting(PBFT, 1, nodes=4, spare=1)
    for node in (1, 2):
        cluster.change(node, Members((1, 2, 3, 4), (5,)))
    cluster.run(2000)
    before = cluster.fetches
    for _ in range(150):
        cluster.propose(1)
        cluster.run(5)
    cluster.run(500)
    assert cluster.fetches == before, cluster.fetches - before
    assert cluster.members[5].engine.executed == cluster.members[1].engine.executed > 100
