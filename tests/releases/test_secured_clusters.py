"""A release's secured clusters continue with this version: the folders of `init`, scheduled backups, and PBFT's users.

The release makes them anew for each test, since stored certificates would expire.
"""

import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.errors import PermissionDenied, Unauthenticated
from ostraka.harness.cluster import SERVE, Cluster
from tests.process.recorder import until
from tests.process.security.secured import ADMIN, has_users, port_pair
from tests.releases import check_out, needs_history, since
from tests.stores import needs_rocksdb
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.slow, pytest.mark.real("the releases' servers"), needs_history, needs_rocksdb]


@pytest.fixture(scope="module", params=since("8eb561a8"))
def source(request, tmp_path_factory):
    """The source of a release. The tests share it, since its first start takes seconds to write the bytecode."""
    return check_out(request.param, tmp_path_factory.mktemp("release"), "src") / "src"


@pytest.fixture
def released(source, tmp_path, monkeypatch):
    """The command `ostraka` of a release."""
    monkeypatch.chdir(tmp_path)
    return "env", f"PYTHONPATH={source}", sys.executable, "-m", "ostraka"


def output(*command):
    return subprocess.check_output([*map(os.fspath, command)], text=True)


@contextmanager
def serving(command, port, *flags, restores=""):
    with subprocess.Popen([*command, "--config-file", "cluster/n1/ostraka.yaml", *flags]) as server:
        try:
            if restores:
                until(lambda: main(["backup", "restore", restores, "--config", ADMIN]) == 0, "the restore")
            until(lambda: has_users(port), "the member has users")
            yield
        finally:
            server.kill()


def use_shop(value):
    with Client(config="cluster/shop/client.yaml", timeout=WHILE_STARTING) as shop:
        assert shop.put("/shop/key", "new", prev_kv=True).previous.value == value
        with pytest.raises(PermissionDenied):
            shop.put("/other", "1")


def backups():
    return sorted(Path("cluster/n1/backups").glob("*.manifest.json"))


def test_the_folders_of_init_and_their_scheduled_backups_work(released):
    port, often = port_pair(), ("--backup-interval", "1s", "--backup-keep", "1000")
    output(*released, "init", f"127.0.0.1:{port}")
    with serving((*released, "serve"), port, *often):
        output(*released, "init", "--add-user", "shop", "--prefix", "/shop/")
        assert main(["put", "/shop/key", "old", "--config", ADMIN]) == 0
        earlier = len(backups())  # One more may have begun before the put.
        until(lambda: len(backups()) > earlier + 1, "a scheduled backup")
    old = backups()
    with serving(SERVE, port, "--backup-interval", "1000h"):
        use_shop(b"old")
        assert main(["init", "--renew"]) == main(["init", "--add-user", "second", "--prefix", "/second/"]) == 0
    Path("cluster/n1/data").rename("lost")
    settings = Path("cluster/n1/ostraka.yaml").read_text()
    choice = "--newest" if "await-restore: true" in settings else str(old[-1])
    with serving(SERVE, port, "--backup-interval", "1000h", restores="" if "auto-restore" in settings else choice):
        admin = ("--config", ADMIN, "--timeout", str(WHILE_STARTING))
        until(lambda: main(["get", "/shop/key", *admin]) == 0, "the member has restored its backup")
        use_shop(b"old")


def test_the_users_of_pbft_keep_their_rights(released, tmp_path):
    with Cluster(tmp_path / "cluster", 1, consensus="pbft", command=(*released, "serve")) as old:
        old.start()
        key = output(*released, "keys", "new", old.keys, "ann").split()[1]
        keys = old.keys / "cluster.pub"
        owner = ["--endpoints", old.endpoints[0], f"--cluster-keys={keys}", f"--user-key={old.keys}/n1.key"]
        until(lambda: main(["role", "add", "app", *owner]) == 0, "the cluster knows users", old)
        grant = "role grant-permission app readwrite /app/ --prefix"
        for command in (f"user add ann --public-key {key}", grant, "user grant-role ann app", "auth enable"):
            assert main([*command.split(), *owner, "--timeout", str(WHILE_STARTING)]) == 0
        output(*released, "put", "/app/key", "old", *owner, f"--user-key={old.keys}/ann.key")
    with Cluster(tmp_path / "cluster", 1, consensus="pbft", command=SERVE) as new:
        new.start()
        with Client(new.endpoints, cluster_keys=keys, user_key=new.keys / "ann.key", timeout=WHILE_STARTING) as ann:
            assert ann.put("/app/key", "new", prev_kv=True).previous.value == b"old"
            with pytest.raises(PermissionDenied):
                ann.put("/other", "1")
        with Client(new.endpoints, cluster_keys=keys) as stranger, pytest.raises(Unauthenticated):
            stranger.get("/app/key")
