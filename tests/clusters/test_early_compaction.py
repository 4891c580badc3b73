"""History does not fill the quota by default, and an explicit retention is obeyed."""

from contextlib import suppress
from functools import partial
from random import Random

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.errors import NoSpace
from ostraka.harness.cluster import Cluster
from tests.process.recorder import until
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.medium


QUOTA = ("--quota-backend-bytes", "4000000")
VALUE = Random(0).randbytes(50_000)


def is_written(client):
    with suppress(NoSpace):
        return client.put("key", VALUE) is not None


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["", "orders"])
def test_overwrites_go_on_beyond_the_quota(tmp_path, keyspace):
    with Cluster(tmp_path, 1, flags=QUOTA) as cluster:
        cluster.start()
        options = ("--endpoints", cluster.endpoints[0], "--timeout", str(WHILE_STARTING))
        assert not keyspace or main(["keyspace", "create", keyspace, "--sharded", *options]) == 0
        with Client(cluster.endpoints, keyspace=keyspace, timeout=WHILE_STARTING) as client:
            for _ in range(100):
                until(partial(is_written, client), "there is room", cluster)
        assert "compacts early" in cluster.nodes[0].output()


def test_an_explicit_retention_keeps_the_history(tmp_path):
    with Cluster(tmp_path, 1, flags=(*QUOTA, "--auto-compaction-retention", "24h")) as cluster:
        cluster.start()
        with Client(cluster.endpoints, timeout=WHILE_STARTING) as client:
            assert not all(is_written(client) for _ in range(100))
            assert client.get("key", revision=2).value == VALUE
