"""`--hold-command-version` keeps the command version of a release's cluster. tests/soak/upgrade.py also returns."""

import shutil
from pathlib import Path

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.database.commands import COMMAND_VERSION
from tests.process.conftest import FAST
from tests.process.recorder import until
from tests.process.stored import stored_by
from tests.process.stored.make_cluster import ZONES, MovableCluster
from tests.stores import needs_rocksdb
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.slow


RELEASE = "8b6a9973"  # Its command version must be older than the present one.
RAISED = f"the cluster uses version {COMMAND_VERSION} of the commands"


@needs_rocksdb
def test_the_version_rises_only_after_a_start_without_the_flag(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    with MovableCluster(
        Path("cluster"), 1, consensus="raft", flags=(*FAST, "--log-level", "info"), zones=ZONES
    ) as cluster:
        shutil.copytree(stored_by(RELEASE) / "cluster", "cluster", dirs_exist_ok=True)
        [member] = cluster.nodes
        cluster.launch(member, ["--hold-command-version"])
        cluster.await_ready(nodes=[member, cluster.add_data_node(), cluster.add_data_node()])
        with Client(cluster.endpoints, timeout=WHILE_STARTING) as client:
            client.put("clock", "", ttl=2)  # The leader compares the versions several times until this key expires.
            until(lambda: client.get("clock") is None, "the key has expired")
        assert RAISED not in member.output()
        for command, text in (("status", "(holds command version"), ("doctor", "--hold-command-version keeps")):
            main([command, "--endpoints", cluster.endpoints[0]])
            assert text in " ".join(capsys.readouterr().out.split())
        at_member = "--endpoints", cluster.endpoints[0]
        snapshot = ["snapshot", "save", "saved.db", "--keyspace", "default", *at_member]
        assert main(["backup", "save", "saved", *at_member]) == main(snapshot) == 0
        restore = ["keyspace", "restore", "copy", "saved.db", *at_member]
        assert main(restore) != 0 and "without --hold-command-version" in " ".join(capsys.readouterr().err.split())
        member.kill()
        cluster.launch(member)
        until(lambda: RAISED in member.output(), RAISED, cluster)
        assert main(restore) == 0
