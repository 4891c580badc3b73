"""Users of a PBFT cluster, with the command line, the gateway and the Python client."""

from __future__ import annotations

from functools import partial

import grpc
import pytest

from ostraka.api import etcd
from ostraka.client import Client, Put
from ostraka.client.bft.gateway import RUN
from ostraka.errors import PermissionDenied, Unauthenticated
from ostraka.transport.keys import new_key
from tests.preloaded import run
from tests.process.conftest import FAST
from tests.process.pbft.pbft_programs import OSTRAKA, etcdctl, gateway, ostraka
from tests.process.recorder import until
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.slow


def as_owner(cluster, name, command, endpoints=()):
    keys = f"--cluster-keys={cluster.keys}/cluster.pub", f"--user-key={cluster.keys}/{name}.key"
    return ostraka(endpoints or cluster.endpoints, *command.split(), *keys)


def agree(cluster, command):
    until(lambda: "consent is recorded" in as_owner(cluster, "n1", command).stderr, command, cluster)
    done = as_owner(cluster, "n2", command)
    assert done.returncode == 0, done.stderr


def check_gateway(cluster):
    with gateway(cluster, f"--user-key={cluster.keys}/ann.key") as endpoint:
        assert etcdctl(endpoint, "put", "/app/n", "1") == "OK\n"
        with Client([endpoint], timeout=DURING_FAULTS) as plain:
            with plain.lock("/app/lock", ttl=60), plain.transaction() as t:
                t.put("/app/n", t.get("/app/n").value + b"0")
            with pytest.raises(PermissionDenied):
                plain.get("/other")
        requests = {"commit": {"number": 1, "writes": [{"key": b"/app/m"}]}}, {"range": {"key": b"/app/n"}}
        with grpc.insecure_channel(endpoint) as channel:
            stream = channel.stream_stream(RUN, etcd.RunRequest.SerializeToString, etcd.RunResponse.FromString)
            first, second = stream(iter([etcd.RunRequest(**each) for each in requests]), DURING_FAULTS)
        assert first.HasField("commit") and second.range.kvs[0].value == b"10"


def check_member_changes(cluster):
    add = f"member add n5 --peer-urls=http://127.0.0.1:1 --key={new_key(cluster.keys, 'n5').hex()}"
    first, second = cluster.endpoints[:1], cluster.endpoints[1:2]
    assert "only your own member" in as_owner(cluster, "n1", add).stderr
    assert "each at its own member" in as_owner(cluster, "n1", add, first).stderr
    assert "user name is empty" in ostraka(second, *add.split()).stderr
    for name in ("n1", "ann"):
        assert "its own organisation" in as_owner(cluster, name, add, second).stderr
    until(lambda: as_owner(cluster, "n2", add, second).returncode == 0, "the member is added", cluster)


def check_complete_backup(cluster, location):
    saved = as_owner(cluster, "n3", f"backup save {location} --timeout={DURING_FAULTS}")
    assert saved.returncode == 0 and "unconfirmed" not in saved.stderr, saved.stderr
    with_password = ostraka(cluster.endpoints, "backup", "restore", str(location), "--user=root:secret")
    assert "snapshot restore --consensus pbft`; nothing was done" in with_password.stderr


def test_users_are_keys_and_organisations_decide_together(start, tmp_path):
    cluster = start(4, "pbft", FAST)
    key = run([*OSTRAKA, "keys", "new", str(cluster.keys), "ann"]).stdout.split()[1]
    grant = "role grant-permission app readwrite /app/ --prefix"
    for command in (
        f"user add ann --public-key {key}",
        "role add app",
        grant,
        "user grant-role ann app",
        "auth enable",
    ):
        agree(cluster, command)
    connect = partial(Client, cluster.endpoints, timeout=DURING_FAULTS)
    for options in ({}, {"cluster_keys": cluster.keys / "cluster.pub"}):
        with connect(**options) as stranger, pytest.raises(Unauthenticated, match="--user-key"):
            stranger.put("/app/k", "v")
    check_gateway(cluster)
    assert as_owner(cluster, "ann", "get /app/n").stdout.split()[-1] == "10"
    assert as_owner(cluster, "n3", "user list").stdout.split() == ["ann", "root"]
    assert as_owner(cluster, "ann", "status").returncode == 0
    with connect(**options, user_key=cluster.keys / "ann.key") as ann:
        for part in range(12):
            ann.txn().then(*[Put(f"/app/many/{part}/{each}", "") for each in range(100)]).commit()
        assert ann.delete(prefix="/app/many/").deleted == 1200
        with pytest.raises(PermissionDenied), ann.watch("/app/", "/b"):
            pass
        with ann.watch(prefix="/app/") as events:
            ann.put("/app/k", "v")
            assert next(events).key == b"/app/k"
            agree(cluster, "user revoke-role ann app")
            with pytest.raises(PermissionDenied):
                next(events)
        agree(cluster, "user grant-role ann root")
        assert ann.save_backup(tmp_path / "backup.db") and key.encode() in (tmp_path / "backup.db").read_bytes()
    with_raft = run([*OSTRAKA, "snapshot", "restore", f"{tmp_path}/backup.db", f"--data-dir={tmp_path}/restored"])
    assert "nobody could log in" in with_raft.stderr
    check_complete_backup(cluster, tmp_path / "whole")
    check_member_changes(cluster)
