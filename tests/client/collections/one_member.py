"""Fixtures: a virtual member, and a client of each kind of keyspace. Two groups share the rows of `orders`."""

import pytest

from tests.conftest import CONSENSUS
from tests.virtual.cluster import virtual_cluster


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
        yield cluster


def client_of(cluster, keyspace):
    if keyspace != "default":
        if CONSENSUS == "pbft":
            pytest.skip("PBFT clusters have no sharded keyspaces")
        cluster.run("keyspace", "create", keyspace, "--sharded", "--groups", "2", "--split", "orders/@row/p501")
    return cluster.client(keyspace=keyspace)


@pytest.fixture(params=["default", "sharded"])
def client(cluster, request):
    return client_of(cluster, request.param)
