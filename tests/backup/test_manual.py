"""Runs the procedures of docs/operate/backup.md, with its commands. Only addresses and directories are replaced."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.harness.cluster import MemberProcess, choose_addresses
from tests.backup.etcd_tools import TOOLS
from tests.conftest import CONSENSUS
from tests.process.recorder import until
from tests.releases import BLOCK, ROOT
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.process, pytest.mark.skipif(CONSENSUS != "raft", reason="the page shows the default engine")]


def procedures() -> dict[str, list[str]]:
    """The commands in the code blocks of each section. A comment `or:` has another command."""
    page = (Path(__file__).parents[2] / "docs/operate/backup.md").read_text()
    found = {}
    for title, text in re.findall(r"^#+ ([^\n]*)\n(.*?)(?=^#|\Z)", page, re.MULTILINE | re.DOTALL):
        blocks = re.findall(r"^```sh\n((?:.*\n)*?)```|^\n((?:    \S.*\n)+)", text, re.MULTILINE)
        if lines := "".join(map("".join, blocks)).replace("\\\n", "").replace("# or:", "\n").splitlines():
            found[title] = [" ".join(line.partition("#")[0].split()) for line in lines]
    return found


PAGE = procedures()


class Operator:
    """Runs commands on the machines a, b and c, which are 10.0.0.1 to 10.0.0.3 on the page."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.nodes = {
            name: MemberProcess(name, at, directory) for name, at in zip("abc", choose_addresses(3), strict=True)
        }

    def run(self, line: str, machine: str = "a") -> None:
        """Run a command. A server runs until `stop`."""
        node, own = self.nodes[machine], f"10.0.0.{'abc'.index(machine) + 1}"
        line = re.sub(r"(?<=-urls http://)10\.0\.0\.1", own, line).replace("--name a", f"--name {machine}")
        for number, each in enumerate(self.nodes.values(), 1):
            line = line.replace(f"10.0.0.{number}:2379", each.endpoint)
            line = line.replace(f"http://10.0.0.{number}:2380", each.peer_url)
        assert "10.0.0." not in line
        program, *words = shlex.split(line.replace(" /", f" {self.directory / machine}/"))
        command = [sys.executable, "-m", program] if program == "ostraka" else [str(TOOLS / program)]
        if program == "etcd" or words[0] == "serve":
            urls = {"LISTEN_CLIENT": node.client_url, "ADVERTISE_CLIENT": node.client_url, "LISTEN_PEER": node.peer_url}
            node.launch(["env", *[f"ETCD_{name}_URLS={url}" for name, url in urls.items()], *command, *words])
        elif program == "ostraka":
            assert main(words) == 0, line
        else:
            default = {} if "--endpoints" in words else {"ETCDCTL_ENDPOINTS": node.endpoint}
            subprocess.run([*command, *words], check=True, timeout=60, env=os.environ | default)

    def client(self, machine: str = "a", **options: str) -> Client:
        node = self.nodes[machine]
        until(lambda: node.pid is None or node.healthy(), f"{machine} serves")
        assert node.pid, node.log_tail()
        return Client([node.endpoint], timeout=WHILE_STARTING, **options)

    def stop(self) -> None:
        for node in self.nodes.values():
            node.kill()


@pytest.fixture
def operator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Operator]:
    found = Operator(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", found.nodes["a"].endpoint)
    yield found
    found.stop()


def test_each_procedure_has_a_test():
    tested = re.findall(r'PAGE\["(.*?)"\]', Path(__file__).read_text())
    assert PAGE.keys() <= {*tested}


def test_save_restore_and_recover(operator: Operator, tmp_path: Path):
    (serve,) = PAGE["Regular backups"]
    operator.run(serve)
    with operator.client() as client:
        saved = client.put("key", "saved").revision
        until(lambda: bool(list(tmp_path.glob("a/mnt/backups/default-*.db"))), "a regular backup is saved")
        for line in (
            "ostraka keyspace create orders --sharded",
            "ostraka put --keyspace orders order 1",
            "ostraka bucket create cart --type set --replicas 1",
        ):
            operator.run(line)
        client.bucket("cart").set("key").add("element")
        for line in (*PAGE["Save"], *PAGE["Sharded keyspaces"], *PAGE["Buckets"]):
            operator.run(line)
        assert client.bucket("cart2").set("key").value() == {b"element"}
        operator.run("ostraka serve --data-dir /new", "b")
        with operator.client("b", keyspace="orders") as restored:
            for line in PAGE["The whole cluster"]:
                operator.run(line)
            assert restored.get("order").value == b"1"
        seen = client.put("key", "lost").revision
    with operator.client(keyspace="orders2") as client:
        assert client.get("order").value == b"1"
    operator.stop()

    for line in PAGE["With etcdutl"]:
        operator.run(line)
    with operator.client() as client:
        assert (client.get("key").value, client.range("key").revision) == (b"saved", saved)
    operator.stop()

    restore, serve = PAGE["Restore"]
    for line in (restore, serve):
        for machine in "abc":
            operator.run(line, machine)
    with operator.client("c") as client:
        assert client.get("key").value == b"saved"
        assert client.put("key", "restored").revision > seen
    operator.stop()

    for machine in "ab":
        shutil.copytree(tmp_path / machine / "var/lib/ostraka", tmp_path / "a/srv/old" / machine)
    for line in (*PAGE["Continue after the loss of a majority"], serve.replace("/var/lib/ostraka", "/srv/new")):
        operator.run(line)
    with operator.client() as client:
        assert client.put("key", "recovered", prev_kv=True).previous.value == b"restored"


def test_move_from_etcd_and_back(operator: Operator):
    operator.run("etcd --data-dir /old")
    for revision, lines in enumerate((PAGE["From etcd to Ostraka"], PAGE["From Ostraka to etcd"]), 2):
        with operator.client() as client:
            assert client.put(f"{revision}", "").revision == revision
        save, *others = lines
        operator.run(save)
        operator.stop()
        for line in others:
            operator.run(line)
    with operator.client() as client:
        assert [pair.mod_revision for pair in client.range(prefix="").kvs] == [2, 3]


def test_the_example_for_python(operator: Operator, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    [example] = BLOCK.findall((ROOT / "docs/operate/backup.md").read_text())
    monkeypatch.chdir(tmp_path)
    for machine in "ab":
        operator.run("ostraka serve --data-dir /data", machine)
    with operator.client() as client, operator.client("b") as new:
        saved = client.put("/config/a", "saved").revision
        exec(example, {"client": client, "client_of_a_new_cluster": new})
        assert new.get("/config/a").mod_revision == saved
