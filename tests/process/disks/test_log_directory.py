"""The separate directory of the log (`--wal-dir`): a server does not start without the log of its data directory."""

from __future__ import annotations

from pathlib import Path

import pytest

from ostraka.client import Client
from ostraka.harness.cluster import Cluster, MemberProcess
from ostraka.storage.log.log_directory import choose_log_directory
from tests.conftest import size
from tests.process.conftest import COMMAND, STEADY
from tests.process.recorder import until

pytestmark = pytest.mark.medium


def error(cluster: Cluster, node: MemberProcess, *flags: str) -> str:
    """Start a node that refuses to start, and return the reason."""
    cluster.launch(node, flags)
    assert node.process is not None and node.process.wait(30) == 1
    return node.output()


def test_the_log_has_a_directory_of_its_own(tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster", size(1), command=COMMAND, flags=STEADY) as cluster:
        node, logs = cluster.nodes[0], tmp_path / "logs"
        flag = f"--wal-dir={logs}"
        for each in cluster.nodes[1:]:
            cluster.launch(each)
        cluster.launch(node, [flag])
        until(node.healthy, "it serves", cluster)
        with Client(cluster.endpoints) as client:
            client.put("key", "value")
        assert list(logs.glob("wal-*")) and not list(node.data.glob("wal-*"))
        node.kill()

        assert f"it was in {logs}" in error(cluster, node)
        assert f"it was in {logs}" in error(cluster, node, f"--wal-dir={tmp_path / 'empty'}")
        moved = node.data.rename(node.data.with_name("moved"))
        assert "has a log, but" in error(cluster, node, flag)
        moved.rename(node.data)
        cluster.launch(node, [flag])
        until(node.healthy, "it has its log again", cluster)
        with Client(cluster.endpoints) as client:
            assert client.get("key").value == b"value"
        node.kill()

        for path in logs.glob("wal-*"):
            path.rename(node.data / path.name)
        cluster.launch(node, [flag])
        until(node.healthy, "it continues with the log in the data directory, as versions without --wal-dir", cluster)
        assert f"mv {node.data}/wal-* {logs}/" in node.output() and list(node.data.glob("wal-*"))
        with Client(cluster.endpoints) as client:
            assert client.get("key").value == b"value"


def test_copies_of_a_segment_are_no_log(tmp_path: Path) -> None:
    data, logs, empty = (tmp_path / name for name in ("data", "logs", "empty"))
    for path in (data / "identity", data / "wal-0000000000000001.bak", logs / "wal-0000000000000001"):
        path.parent.mkdir(exist_ok=True)
        path.touch()
    assert choose_log_directory(data, logs) == logs
    assert choose_log_directory(empty, data) == data
