"""Makes incremental backups with the installed version, like `make.py`. Each kind of change is in a later link.

python -m tests.process.stored.make_chains DIRECTORY
"""

import contextlib
import random
import shutil
import sys
import tempfile
from pathlib import Path

from ostraka.backup.keeping.held_files import freed_by
from ostraka.client import Client
from tests.process.recorder import until
from tests.process.stored.make import ask, copy_data, write_users
from tests.process.stored.make_cluster import KEYSPACES, MovableCluster, run

BACKUPS = Path("backups")
FLAGS = ("--backup-dir", str(BACKUPS), "--backup-incremental", "--backup-interval", "2s")
FILLER = random.Random(0).randbytes(8000)  # A chain ends when its changes take more space than its full link.
LEASE = 77


def manifests():
    return sorted(BACKUPS.glob("*.manifest.json"))


def await_backup():
    """Wait for a backup that has all earlier writes."""
    earlier = len(manifests())  # One more may have begun already.
    until(lambda: len(manifests()) > earlier + 1, "a scheduled backup")


def write_first(cluster):
    run(cluster, "keyspace", "create", "shop", "--sharded", "--split", "e")
    run(cluster, "bucket", "create", "cart", "--type", "set")
    for keyspace in KEYSPACES:
        with Client(cluster.endpoints, keyspace=keyspace) as client:
            client.put("filler", FILLER)
            for key in ("changed", "deleted", "recreated"):
                client.put(key, "first")
    with Client(cluster.endpoints) as client:
        client.bucket("cart").set("alice").add("apple")


def write_second(cluster):
    write_users(cluster.nodes[0])
    for keyspace in KEYSPACES:
        ask(cluster.nodes[0], "lease/grant", keyspace, ID=LEASE, TTL=10**9)
        with Client(cluster.endpoints, keyspace=keyspace) as client:
            client.put("leased", "second", lease=LEASE)
            client.put("changed", "second")
            client.delete("recreated")


def write_third(cluster):
    for keyspace in KEYSPACES:
        with Client(cluster.endpoints, keyspace=keyspace) as client:
            client.put("changed", "third")
            client.put("recreated", "third")
            client.delete("deleted")


def pause_eviction():
    """Leave the marker of a deletion that has freed no space."""
    assert freed_by(lambda: 1 << 60, BACKUPS, []) is None


def main(directory):
    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        with MovableCluster(Path("cluster"), 1) as cluster:
            [member] = cluster.nodes
            cluster.start()
            write_first(cluster)
            member.kill()
            cluster.launch(member, FLAGS)
            cluster.await_ready()
            until(manifests, "the first backup")
            for write in (write_second, write_third):
                write(cluster)
                await_backup()
            member.kill()
        pause_eviction()
        shutil.rmtree(member.data / "saved-backups")  # It has a socket, which git can't store.
        copy_data(member.data, directory / member.data)
        shutil.copytree(BACKUPS, directory / BACKUPS)


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute())
