"""`--auto-join` replaces a lost disk, but does not undo the operator's removal of a member."""

import time

import pytest

from tests.virtual.cluster import TIMEOUT, until, virtual_cluster

pytestmark = pytest.mark.medium


def remove(cluster, node, *options):
    cluster.run("member", "remove", node, *options)
    assert node.process.wait(TIMEOUT) == 0
    node.lose_disk()


def test_a_removed_machine_waits_until_it_is_added_and_then_its_lost_disk_is_replaced(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        first, second, node = cluster.found(3, "--auto-join")
        client = cluster.client(first, second)
        client.put("secret", "kept")
        remove(cluster, node)
        node.start()
        time.sleep(5)
        assert len(client.members()) == 2 and not node.is_ready()
        assert "was removed: run `ostraka member add`" in first.output() + second.output()
        until(lambda: "`ostraka member add`" in node.output())

        cluster.run("member", "add", node, f"--peer-urls={node.peer_url}", f"--endpoints={first.endpoint}")
        until(node.is_ready)
        node.lose_disk()
        cluster.start(node)
        assert cluster.client(node).get("secret").value == b"kept"


def test_a_removal_also_counts_at_a_member_that_adds_nobody_itself(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        first, second, node = cluster.found(3, "--auto-join")
        second.stop()
        second.flags.remove("--auto-join")
        cluster.start(second)
        remove(cluster, node, f"--endpoints={second.endpoint}")
        node.start()
        time.sleep(5)
        assert len(cluster.client(first).members()) == 2
        assert "was removed: run `ostraka member add`" in first.output()


def test_a_new_pod_of_the_chart_joins_at_the_address_of_a_removed_one(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        *_, node = cluster.found(3, "--auto-join", "--rejoin-id=old")
        cluster.client().put("secret", "kept")
        remove(cluster, node)
        node.flags.append("--rejoin-id=new")
        cluster.start(node)
        assert cluster.client(node).get("secret").value == b"kept"
