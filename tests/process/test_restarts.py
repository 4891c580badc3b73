"""Real processes that are started again: from their own disk, or from an older copy of it."""

from __future__ import annotations

import shutil

import pytest

from ostraka.client import Client
from ostraka.node.rollback import OLDER_COPY


@pytest.mark.parametrize("consensus", ["raft", "pbft"])
def test_a_member_with_an_older_copy_of_its_disk_logs_it_and_serves_again(start, consensus, tmp_path):
    cluster = start(3, consensus)
    node = cluster.nodes[1]
    node.kill()
    shutil.copytree(node.data, tmp_path / "copy")
    for number in range(2):
        cluster.launch(node)
        cluster.await_ready()
        with Client([node.endpoint], timeout=20) as client:
            client.put(f"k{number}", "v")
            assert client.get("k0").value == b"v"
        assert (OLDER_COPY in node.output()) == bool(number)
        node.kill()
        shutil.rmtree(node.data)
        shutil.copytree(tmp_path / "copy", node.data)
