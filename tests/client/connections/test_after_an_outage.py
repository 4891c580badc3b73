"""Calls that wait for a connection while an outage ends."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from ostraka.client.connections.endpoints import CONNECT_TIMEOUT, MAX_RETRY_PAUSE
from ostraka.errors import Unavailable
from tests.virtual.cluster import virtual_cluster
from tests.virtual.system.world import OWN_ADDRESS

pytestmark = pytest.mark.medium


def lose_replies(cluster, node):
    """Cut the link from a machine to the clients, and return it."""
    link = cluster.platform.world.network.links[node.address, OWN_ADDRESS]
    link.is_cut = True
    return link


@pytest.mark.parametrize("login", [{}, {"user": "ann", "password": "secret"}], ids=["anonymous", "login"])
@pytest.mark.parametrize("silent_machines", [0, 3])
def test_an_attempt_to_connect_from_before_a_call_does_not_fail_it(silent_machines, login, tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        [member] = cluster.found(1)
        for _ in range(silent_machines):
            lose_replies(cluster, cluster.add())
        link = lose_replies(cluster, member)
        client = cluster.client(**login)
        began = time.monotonic()
        with pytest.raises(Unavailable, match="timed out"):
            client.get("a", timeout=60)
        assert time.monotonic() - began < CONNECT_TIMEOUT + 0.1, "its own attempts do fail a call"
        time.sleep(MAX_RETRY_PAUSE)

        # This call leaves attempts behind. TCP repeats their lost packets only after they have timed out.
        with pytest.raises(Unavailable):
            client.get("a", timeout=CONNECT_TIMEOUT - 0.4)
        link.is_cut = False
        assert client.put("a", "1").revision == 2


def test_a_silent_endpoint_does_not_delay_the_next_attempt_at_another(tmp_path):
    with virtual_cluster(tmp_path) as cluster, ThreadPoolExecutor() as threads:
        [member] = cluster.found(1)
        lose_replies(cluster, cluster.add())
        member.stop()
        put = threads.submit(cluster.client().put, "a", "1")
        time.sleep(0.5)
        member.start()
        assert put.result().revision == 2
