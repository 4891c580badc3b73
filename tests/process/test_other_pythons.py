"""The server runs on every build of Python. Those of uv, conda and macOS lack some functions of others."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from ostraka.client import Client
from ostraka.harness.cluster import Cluster
from ostraka.server.tasks.disk_space import RESERVE_FILE, RESERVE_STEP_BYTES
from tests.certificates import Authority
from tests.conftest import size
from tests.process.recorder import until
from tests.process.security.tls_settings import context, flags

pytestmark = pytest.mark.slow


# With `env`, it is no fork of a Python that has all functions (see tests/preloaded.py).
SERVER = ("env", sys.executable, "-P", str(Path(__file__).with_name("bare_server.py")), "serve")


def test_a_cluster_runs_without_functions_that_some_pythons_lack(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    authority.issue("server", ["127.0.0.1"])
    authority.issue("alice")
    tls = context(authority)
    with Cluster(tmp_path / "cluster", size(3), command=SERVER, flags=flags(authority), tls=tls) as cluster:
        cluster.start()
        with Client(cluster.endpoints, verify=tls) as client:
            for number in range(30):
                client.put(f"{number}", b"v" * 1000)
        reserve = cluster.nodes[0].data / RESERVE_FILE
        until(lambda: reserve.exists() and reserve.stat().st_size == RESERVE_STEP_BYTES, "it has its reserve", cluster)
        for node in cluster.nodes:
            node.kill()
            cluster.launch(node)
        cluster.await_ready()
        with Client(cluster.endpoints, verify=tls) as client:
            assert client.range(prefix=b"").count == 30
