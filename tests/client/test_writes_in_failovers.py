"""The writes of a plain client while members fail or are slow, on whole clusters in virtual time."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from ostraka.client.connections.endpoints import parse_endpoint
from ostraka.errors import OutcomeUnknown
from tests.virtual.cluster import virtual_cluster
from tests.virtual.system.world import OWN_ADDRESS

pytestmark = pytest.mark.medium
SHORT = 0.2  # Seconds after which a write is given up. The client would move it to another member soon afterwards.


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as made:
        made.found(3)
        yield made


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["default", "sharded"])
def test_a_put_that_has_timed_out_at_a_cut_off_member_does_not_replace_the_next_one(cluster, keyspace):
    if keyspace == "sharded":
        cluster.run("keyspace", "create", keyspace, "--sharded", "--groups", 1)
    for node in cluster.nodes:
        client = cluster.client(node, keyspace=keyspace)
        client.put("k", "first")
        cluster.isolate(node)
        with pytest.raises(OutcomeUnknown):
            client.put("k", "old", timeout=SHORT)
        client._thread.wait(add_endpoints(client, cluster.endpoints))
        client.put("k", "new")
        cluster.heal()
        time.sleep(5)
        assert client.get("k").value == b"new"


async def add_endpoints(client, endpoints):
    client._wrapped._calls.endpoints.replace([*map(parse_endpoint, endpoints)])


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause", "isolate"])
def test_a_failover_costs_no_unknown_outcome(cluster, fault):
    clients, leader = [cluster.client() for _ in cluster.nodes], cluster.leader()
    for client in clients:
        client.put("k")
    cluster.isolate(leader) if fault == "isolate" else getattr(leader, fault)()
    with ThreadPoolExecutor(9) as threads:
        list(threads.map(lambda client: client.put("k"), 3 * clients))
    assert clients[0].get("k").version == 12


def test_a_put_may_need_most_of_its_timeout(cluster):
    client = cluster.client()
    client.put("k")
    for node in cluster.nodes:
        cluster.platform.world.network.links[OWN_ADDRESS, node.address].rate = 250_000
    began = time.monotonic()
    client.put("k", bytes(1_000_000))
    assert time.monotonic() - began > 4
