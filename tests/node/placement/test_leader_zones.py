"""Leaders go to their keyspace's zones, and stay in them when a node fails."""

import itertools

import pytest

from ostraka.database import commands as c
from ostraka.model.ids import MILLISECOND
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


GROUP = 2


def add_sites(cluster):
    """Add a data node in each of three zones, and keep replicas away from the members."""
    for node in (4, 5, 6):
        cluster.join(node, zone=f"z{node}")
    for member in (1, 2, 3):
        assert cluster.do(c.SetNodeState(member, c.NodeState.DRAINING)) == c.Done()


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ["raft", "multipaxos"])
@pytest.mark.parametrize("second", [4, 5])
def test_the_next_zone_leads_while_the_first_one_is_down(consensus, second):
    cluster = InspectedCluster(consensus)
    add_sites(cluster)
    cluster.do(c.CreatePlacedKeyspace("orders", (), 3, ((4, 5, 6),)))
    assert cluster.do(c.SetLeaderZones("orders", ("z6", f"z{second}"))) == c.Done()

    def wait_for_leader(node):
        cluster.until(lambda: cluster.leader(GROUP) is cluster.nodes[node], seconds=10)

    wait_for_leader(6)
    cluster.disconnect(6)
    cluster.until(lambda: cluster.nodes[second].host.groups[GROUP].role == "leader", seconds=5)
    cluster.connect(6)
    wait_for_leader(6)


def test_zones_need_the_new_command_version_and_a_placed_keyspace():
    cluster = InspectedCluster(version=c.VERSION_13)
    cluster.create()
    assert isinstance(cluster.do(c.SetLeaderZones("orders", ())), c.Failure)
    cluster.do(c.ClusterVersion(c.VERSION_14))
    assert "keyspace update orders --replicas" in cluster.do(c.SetLeaderZones("orders", ())).message


@pytest.mark.slow
def test_in_the_zone_of_the_leaders_a_get_takes_one_round_trip_and_a_put_at_most_two():
    round_trips = {(4, 5): 30, (5, 6): 120, (4, 6): 150}

    def milliseconds(work):
        began = cluster.now
        cluster.run(4, work)
        return (cluster.now - began) / MILLISECOND

    cluster = InspectedCluster()
    add_sites(cluster)
    for pair, round_trip in round_trips.items():
        for one, other in itertools.permutations(cluster.machines[each].address for each in pair):
            cluster.world.network.links[one, other].delay = round_trip / 2000
    cluster.do(c.CreatePlacedKeyspace("orders", (b"m",), 3, ((6, 4, 5), (5, 6, 4))))
    cluster.do(c.SetLeaderZones("orders", ("z4",)))
    cluster.wait(10)
    keyspace = cluster.nodes[4].keyspaces.get("orders")
    for key in (b"a", b"z", b"y", b"y", b"a"):  # The ledger has the keys before "m".
        assert 30 <= milliseconds(keyspace.coordinator.execute(c.Put(key, b""))) < 75
        assert 30 <= milliseconds(keyspace.coordinator.read(c.Range(key))) < 40
