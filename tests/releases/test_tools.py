"""This version's tools at the servers of releases: one check of the command version decides which of them work."""

import subprocess
import sys
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest

from ostraka.admin import Catalog
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.harness.cluster import Cluster
from tests.process.recorder import until
from tests.releases import RELEASES, check_out, needs_history
from tests.stores import needs_rocksdb
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.slow, pytest.mark.real("the releases' servers"), needs_history, needs_rocksdb]

NEXT_STEP = "upgrade all its nodes, and start them without --hold-command-version; nothing was done"


@pytest.fixture
def start(tmp_path, monkeypatch):
    """A function that starts a cluster of one member, and returns its endpoint. Without a release: of this version."""
    monkeypatch.chdir(tmp_path)

    def start_cluster(name, release=None, flags=()):
        environment = [f"PYTHONPATH={check_out(release, tmp_path, 'src') / 'src'}"] if release else []
        command = "env", *environment, sys.executable, "-P", "-m", "ostraka.cli", "serve"
        cluster = running.enter_context(Cluster(tmp_path / name, 1, command=command, flags=flags))
        cluster.start()
        return cluster.endpoints[0]

    with ExitStack() as running:
        yield start_cluster


def run(command, endpoint, timeout=WHILE_STARTING):
    return main([*command.split(), "--endpoints", endpoint, "--timeout", str(timeout)])


def fill_and_save(endpoint):
    for command in ("keyspace create orders --sharded", "put a 1", "put b 2 --keyspace orders", "status"):
        assert run(command, endpoint) == 0
    assert run("backup save saved", endpoint) == run("snapshot save saved.db --keyspace default", endpoint) == 0


def await_backup(location):
    """Wait for a scheduled backup with the current data."""
    now = datetime.now(UTC)

    def is_saved():
        return Path(location).exists() and any(each.began > now for each in Catalog(location).backups)

    until(is_saved, "a scheduled backup is saved")


def value(endpoint, key, keyspace=""):
    with Client([endpoint], keyspace=keyspace, timeout=WHILE_STARTING) as client:
        return client.get(key).value


def test_the_last_release_is_saved_restored_and_mirrored(start):
    source, restored, mirror = [start(name, RELEASES[-1]) for name in ("source", "restored", "mirror")]
    fill_and_save(source)
    assert run("backup restore saved", restored) == run("keyspace restore copy saved.db", restored) == 0
    assert run(f"mirror switch --from {source} --max-pause 60", mirror) == 0
    assert run(f"mirror finish --from {source}", mirror) == 0
    for endpoint in (restored, mirror):
        assert (value(endpoint, "a"), value(endpoint, "b", "orders")) == (b"1", b"2")
    assert value(restored, "a", "copy") == b"1"


@pytest.mark.parametrize("location", ["saved", "scheduled"])
def test_the_last_release_restores_a_backup_of_this_version(start, tmp_path, location):
    """It is the way back after an upgrade: see upgrades.md."""
    schedule = f"--backup-dir={tmp_path / 'scheduled'}", "--backup-incremental", "--backup-interval=1s"
    new, old = start("new", flags=schedule), start("old", RELEASES[-1])
    await_backup("scheduled")  # So the restored backup is an increment.
    for command in ("bucket create views --type counter", "bucket add views page 7", "role add reader"):
        assert run(command, new) == 0
    with Client([new], timeout=WHILE_STARTING) as client:
        client.put("expiring", "3", ttl=3600)
    fill_and_save(new)
    await_backup("scheduled")
    ostraka = "env", f"PYTHONPATH={tmp_path / 'src'}", sys.executable, "-P", "-m", "ostraka.cli"
    subprocess.run(
        [*ostraka, "backup", "restore", location, f"--endpoints={old}", f"--timeout={WHILE_STARTING}"], check=True
    )
    assert (value(old, "a"), value(old, "b", "orders"), value(old, "expiring")) == (b"1", b"2", b"3")
    assert run("role get reader", old) == run("put later 4", old) == 0
    with Client([old], timeout=WHILE_STARTING) as client:
        assert client.get("expiring").lease and client.bucket("views").counter("page").value() == 7


def test_an_older_cluster_is_saved_but_neither_restored_into_nor_mirrored(start, capsys):
    old, new = start("old", "c2ca2f89"), start("new")
    fill_and_save(old)
    for command, endpoint in [
        (f"mirror follow --from {old}", new),
        (f"mirror switch --from {new} --keyspace copy", old),
        ("backup restore saved", old),
        ("keyspace restore copy saved.db", old),
    ]:
        capsys.readouterr()
        assert run(command, endpoint, timeout=3) != 0
        error = " ".join(capsys.readouterr().err.split())
        assert f"the cluster at {old} has a command version below" in error and NEXT_STEP in error, command
    assert run("keyspace create copy --sharded", old) == 0, "no refused command has created it"
    assert run("backup restore saved", new) == 0
    assert (value(new, "a"), value(new, "b", "orders")) == (b"1", b"2")
