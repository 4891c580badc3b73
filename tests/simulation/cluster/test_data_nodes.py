"""Simulated clusters with data nodes. `DataNodes` checks their catalogs and their requests."""

from __future__ import annotations

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.database import commands as c
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.node.catalog import publisher
from ostraka.server.services.cluster.member_changes import MemberAdd, MemberPromote, MemberRemove
from ostraka.simulation.cluster.member import peer_url
from ostraka.simulation.cluster.network import DATA_NODE_IDS
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults import data_loss, faults, link_faults
from tests.simulation.mutations import rewrite

pytestmark = pytest.mark.medium


FIRST_ID, SECOND_ID = DATA_NODE_IDS[:2]


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
def test_data_nodes_follow_the_catalog_under_faults(engine):
    kinds = [faults.Duplicates, faults.Delays, link_faults.Replays, faults.CrashesInside, data_loss.RottenTables]
    world = World(
        1, consensus=ENGINES[engine], workload="permissions", clients=1, nodes=3, data_nodes=2, zones=3, faults=kinds
    )
    world.run()
    assert world.counts["a request of a data node"]
    assert [each.zone for each in world.members[FIRST_ID].group.query(c.ListNodes())] == ["z2", "z3", "z1", "z2", "z3"]


@pytest.mark.parametrize("knows_learner", [True, False])
def test_a_data_node_meets_a_member_that_has_replaced_all_voters(knows_learner):
    """If it has not even seen the new member as a learner, only that member can call."""
    world = World(1, nodes=1, data_nodes=1, calls=1, faults=[])
    world.start()
    away, churn = world.members[FIRST_ID], world.member_churn
    churn.starts_added = False

    def change(asked, kind, *arguments, until):
        for _ in range(5):  # A new member needs a moment to catch up.
            churn._request(asked, kind, *arguments)
            if world.run_until(until, 2 * SECOND):
                return
        raise AssertionError(f"{kind.__name__} has failed")

    assert world.run_until(lambda: world.data_nodes.has_joined(FIRST_ID), 5 * SECOND)
    links = [link for node in (1, 12) for link in ((node, FIRST_ID), (FIRST_ID, node))]
    if not knows_learner:
        world.network.cut(links)
    observer = away if knows_learner else world.members[1]
    change(1, MemberAdd, 12, (peer_url(12),), True, until=lambda: observer.group.meta.members.learners == (12,))
    world.boot(12)
    world.network.cut(links)
    change(1, MemberPromote, 12, until=lambda: churn.members.voters == (1, 12))
    change(12, MemberRemove, 1, until=lambda: world.nodes == [12])
    world.network.heal()
    assert world.run_until(lambda: away.group.leader == 12 and away.group.meta.members.voters == (12,), 5 * SECOND)


def test_links_are_made_on_demand_and_a_removed_node_stops():
    world = World(1, nodes=3, data_nodes=1, calls=1, faults=[])
    world.start()
    one, other = world.members[FIRST_ID], world.members[world.add_data_node()]
    assert world.run_until(
        lambda: world.data_nodes.has_joined(SECOND_ID) and world.data_nodes.are_current(), 5 * SECOND
    )
    assert not world.run_until(lambda: SECOND_ID in one.host.connected, SECOND // 10)
    one.post(lambda: one.host.links.need(SECOND_ID))
    assert world.run_until(lambda: SECOND_ID in one.host.connected and FIRST_ID in other.host.connected, SECOND // 10)
    removal = Request(c.encode(c.SetNodeState(SECOND_ID, c.NodeState.REMOVED)))
    one.post(lambda: one.group.propose(removal, lambda reply, error: None))
    assert world.run_until(lambda: world.data_nodes.ids == [FIRST_ID] and SECOND_ID not in one.host.connected, SECOND)


@pytest.mark.parametrize(
    ("function", "right", "wrong", "verdict"),
    [
        ("_asked", "request.token > self._proposed.get((node, request.life), 0)", "True", "once too often"),
        ("_send", "change[0] > request.version", "change[0] > request.version + 1", "a wrong catalog"),
    ],
)
def test_a_faulty_publisher_is_found(monkeypatch, function, right, wrong, verdict):
    rewrite(monkeypatch, publisher, f"CatalogPublisher.{function}", right, wrong)
    with pytest.raises(SeedFailed, match=verdict):
        for seed in range(5):
            World(seed, workload="permissions", clients=1, nodes=1, data_nodes=1, faults=[faults.Duplicates]).run()
