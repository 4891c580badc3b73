"""A keyspace that `ostraka mirror switch` has stopped stays stopped after a restore."""

import pytest

from ostraka.backup.etcd_file.contents import open_backup
from ostraka.backup.saving.export import backup, state_at
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.client.access import calls_of, wait_for
from ostraka.database.commands import COMMAND_VERSION, ClusterVersion, MirrorStep, Put, encode
from ostraka.database.mirror.actions import FINISHED_FENCE, Fence
from ostraka.database.mirror.steps import FENCED
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import Cluster
from ostraka.mirror.clusters import Target
from ostraka.model.requests import Members, genesis
from tests.backup.random_databases import restored
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.slow


def test_a_snapshot_keeps_the_fence(tmp_path):
    database = LocalDatabase(DictTable())
    for command in (ClusterVersion(COMMAND_VERSION), Put(b"k", b"v"), MirrorStep(1, 0, encode(Fence(5, True)))):
        database.do(command)
    (tmp_path / "file").write_bytes(b"".join(backup(state_at(genesis(Members((1,))), database.table))))
    assert restored(open_backup(tmp_path / "file")).do(Put(b"k", b"forgotten")) == FENCED


def test_a_whole_backup_keeps_the_fences(virtual_time, tmp_path, capsys):
    def run(cluster, words):
        assert main([*words.split(), "--endpoints", cluster.endpoints[0], f"--timeout={WHILE_STARTING}"]) == 0

    with Cluster(tmp_path / "old", 1) as old:
        old.start()
        for name in ("moved", "mirror"):
            run(old, f"keyspace create {name} --sharded --groups 1")
        for name in ("", "moved", "mirror"):
            with Client(old.endpoints, keyspace=name, timeout=WHILE_STARTING) as client:
                client.put("k", "saved")
                for fence in (5, FINISHED_FENCE) if name != "mirror" else ():
                    wait_for(client, Target(calls_of(client)).set_fence(fence, True))
        run(old, f"backup save {tmp_path / 'saved'}")
    assert main(["recover", str(old.nodes[0].data), f"--data-dir={tmp_path / 'recovered'}", "--without-keyspaces"]) == 0
    assert "the default keyspace refuses writes" in capsys.readouterr().err
    with Cluster(tmp_path / "new", 1) as new:
        new.start()
        run(new, f"backup restore {tmp_path / 'saved'}")
        assert capsys.readouterr().err.count("refuses writes") == 2
        run(new, "put k new --keyspace mirror")
        for name in ("", "moved"):
            with Client(new.endpoints, keyspace=name, timeout=WHILE_STARTING) as client:
                with pytest.raises(OstrakaError, match="ostraka mirror"):
                    client.put("k", "forgotten")
                run(new, f"mirror unfence --mirror-is-separate --keyspace {name or 'default'}")
                assert client.get("k").value == b"saved"
                client.put("k", "wanted")
