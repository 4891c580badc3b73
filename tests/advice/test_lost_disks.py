"""The steps after the loss of disks, in a cluster from `ostraka init` that has a data node and is over a week old."""

import re
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from ostraka.admin import Catalog
from ostraka.cli.init.certificates import Authority, read_certificate
from tests.advice.data import check_data, store_data
from tests.conftest import CONSENSUS
from tests.deploy.manual import Manual
from tests.process.recorder import until
from tests.process.secured import Nodes, address

pytestmark = [pytest.mark.process, pytest.mark.skipif(CONSENSUS != "raft", reason="`init` sets up the default engine")]

MEMBER, DATA_NODE = "cluster/n1", "cluster/d1"


def expire(path):
    path.write_bytes(Authority.read(Path("cluster/admin"), "ca").renew(read_certificate(path), days=0))


@pytest.mark.timeout(400)
def test_all_disks_are_restored_onto_members_and_data_nodes(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    with closing(Nodes()) as nodes:
        manual = Manual(nodes, capsys)
        manual.do(f"init {address()}")
        nodes.launch(MEMBER, "--backup-dir=")
        nodes.wait(MEMBER)
        manual.do(f"init --add-data-node {address()}")
        nodes.start(DATA_NODE)
        expire(Path(DATA_NODE, "join.crt"))
        store_data(manual.do, "--replicas 2")
        nodes.kill(MEMBER)
        nodes.launch(MEMBER, "--backup-interval=3s")
        until(lambda: any(not each.missing for each in Catalog(f"{MEMBER}/backups").backups), "a backup is saved")

        nodes.close()
        for folder in (MEMBER, DATA_NODE):
            shutil.rmtree(f"{folder}/data")
        nodes.launch(MEMBER)
        until(lambda: "waits for an operator" in manual.do("doctor", None), "the member asks")
        nodes.launch(DATA_NODE, "--log-outputs=stderr,log")
        assert nodes.processes[DATA_NODE].wait() == 1
        [renew] = re.findall(r"can't start.*`ostraka (init .*?)`", Path("log").read_text())
        manual.do(renew)
        nodes.launch(DATA_NODE)
        report = manual.run("cluster: backup restore --newest")
        assert "room for" not in report and "data nodes" not in report
        check_data(manual.do)
        assert re.search(r"d1", manual.do("nodes --groups"))
