"""A client that makes no calls has lost all connections but one. Then the server of that one hangs."""

import time

import pytest

from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.slow


MAX_DELAY = 5  # Virtual seconds. The silent connection itself ends only after ten.


@pytest.mark.parametrize("loss", ["down at first", "stop", "kill"])
def test_a_watch_leaves_a_silent_member_for_one_without_a_connection(loss, tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        own, *others = cluster.found(3)
        other = others[0]
        other.stop()
        client = cluster.client(own, other)
        with client.watch("a") as watch:
            cluster.start()
            if loss != "down at first":
                until(lambda: client.status().member == other.status().member)
                getattr(other, loss)()
                cluster.start()
            own.pause()
            began = time.monotonic()
            cluster.client(cluster.leader(*others)).put("a", "1")
            assert next(watch).value == b"1"
            assert time.monotonic() - began < MAX_DELAY
