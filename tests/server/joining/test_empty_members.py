"""The members lose their disks and bootstrap a new cluster, while a data node of the old one remains."""

import pytest

from ostraka.database.commands import VERSION_12, ReadStatus
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium


def version_of(node):
    server = node.server
    return node.call(server.group.query, ReadStatus()).cluster_version


def test_a_data_node_from_before_lineages_stops_serving(tmp_path, monkeypatch):
    """It can't show the identity of its lineage, and the new members don't know its disk."""
    with virtual_cluster(tmp_path) as cluster:
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr("ostraka.server.assembly.platform.COMMAND_VERSION", VERSION_12)
            [member] = cluster.found(1)
            node = cluster.join()
        assert version_of(node) == VERSION_12
        node.stop()
        member.lose_disk()
        cluster.start(member)
        until(lambda: version_of(member) > VERSION_12)
        node.start()
        until(lambda: node.server.host.suspension, 10)
        assert "are refused: n2" in str(member.server.host.problems)
