"""`put(ttl=…)` leaves no lease behind: real clients and servers, with each kind of keyspace, and after restores."""

import time

import pytest

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.database import lease
from ostraka.model.ids import SECOND
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

TTL = 14 * 86_400
SOON = lease.NEXT_KEY_WAIT // SECOND + 15


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as made:
        yield made


def leases(client):
    return {each.ID for each in client.call("/etcdserverpb.Lease/LeaseLeases", etcd.LeaseLeasesRequest()).leases}


def save_sessions(client):
    """Leaves the keys `a` and `z` with a TTL, and some leases without keys. Returns the program's own lease."""
    for value in (b"1", bytes(20_000), b"3"):
        client.put("a", value, ttl=TTL)
        with client.transaction() as transaction:
            transaction.put("z", value, ttl=TTL)
    client.put("gone", "", ttl=TTL)
    client.delete("gone")
    return client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(TTL=TTL)).ID


def check_logout(clients, own):
    for client in clients:
        client.delete("a")
    time.sleep(SOON)
    for client, number in zip(clients, own, strict=True):
        assert leases(client) == {number, client.get("z").lease}


def both_keyspaces(cluster, node):
    return [cluster.client(node), cluster.client(node, keyspace="orders")]


@pytest.mark.slow
@pytest.mark.parametrize("backup", ["none", "complete", "incremental"])
def test_only_the_leases_of_keys_and_of_programs_stay(cluster, tmp_path, backup):
    flags = [f"--backup-dir={tmp_path}/backups", "--backup-incremental", "--backup-interval=5s"]
    [node] = cluster.found(1, *flags if backup == "incremental" else ())
    cluster.run("keyspace", "create", "orders", "--sharded", "--groups=2", "--split", "m")
    for client in both_keyspaces(cluster, node):
        client.put("first", "")
    time.sleep(12 * (backup == "incremental"))
    own = [save_sessions(client) for client in both_keyspaces(cluster, node)]
    if backup != "none":
        if backup == "complete":
            cluster.run("backup", "save", tmp_path / "backups")
        time.sleep(12 * (backup == "incremental"))
        node.kill()
        cluster.nodes.clear()
        [node] = cluster.found(1)
        cluster.run("backup", "restore", tmp_path / "backups")
    check_logout(both_keyspaces(cluster, node), own)


def test_a_restored_snapshot_keeps_the_kinds_of_leases(cluster, tmp_path):
    [node] = cluster.found(1)
    own = save_sessions(cluster.client())
    cluster.run("snapshot", "save", tmp_path / "snapshot.db")
    node.lose_disk()
    flags = [flag for flag in node.flags if flag.startswith(("--name", "--data-dir", "--initial-"))]
    cluster.run("snapshot", "restore", tmp_path / "snapshot.db", *flags)
    cluster.start()
    check_logout([cluster.client()], [own])


@pytest.mark.slow
@pytest.mark.parametrize("version", [16, 17])
def test_pbft_ends_them_for_any_client_once_all_members_can(cluster, tmp_path, monkeypatch, version):
    monkeypatch.setattr("ostraka.server.assembly.platform.COMMAND_VERSION", version)
    monkeypatch.setattr(lease, "NEXT_KEY_WAIT", 2 * SECOND)
    members = [cluster.add("--consensus=pbft", f"--cluster-keys={tmp_path}/keys/cluster.pub") for _ in range(4)]
    cluster.run("keys", "init", tmp_path / "keys", *members)
    for member in members:
        member.flags.append(f"--node-key={tmp_path}/keys/{member}.key")
        member.flags.append("--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in members))
    cluster.start()
    time.sleep(3)
    plain = cluster.client()
    with Client(cluster.endpoints, cluster_keys=tmp_path / "keys/cluster.pub") as verifying:
        for key, client in (("plain", plain), ("verifying", verifying)):
            for name in (key, "gone"):
                client.put(name, "", ttl=TTL)
    plain.delete("gone")
    time.sleep(5)
    assert len(leases(plain)) == (4 if version == 16 else 2) and plain.get("plain") and plain.get("verifying")
