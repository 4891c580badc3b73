"""A frozen node blocks an upgrade, so the operator removes the node. Later, its machine returns."""

import time

import pytest

from ostraka.database.commands import VERSION_12, ReadStatus
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium


@pytest.mark.parametrize(("kind", "version"), [("member", 1), ("member", 11), ("member", 12), ("node", 12)])
def test_a_node_from_before_lineages_learns_of_its_removal(kind, version, tmp_path, monkeypatch):
    """The node can't show the identity of its lineage. Below version 12, the catalog also forgets a removed disk."""
    with virtual_cluster(tmp_path) as cluster:
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr("ostraka.server.assembly.platform.COMMAND_VERSION", version)
            cluster.found(3)
            if kind == "node":
                cluster.join()
        *members, frozen = cluster.nodes
        cluster.client().put("a", "kept")
        time.sleep(2)
        frozen.pause()
        for member in members:
            member.stop()
            cluster.start(member)
        cluster.run(kind, "remove", frozen.name)
        for member in members:
            until(lambda each=member: each.call(each.server.group.query, ReadStatus()).cluster_version > VERSION_12)
        frozen.resume()
        until(lambda: not frozen.is_running, 20)
        assert "was removed from the cluster" in frozen.output()
        assert not any("another lineage" in each.output() for each in cluster.nodes)
        assert cluster.client(*members).get("a").value == b"kept"
