"""Makes a small data directory with the installed version of Ostraka, for tests/process/releases/test_stored_data.py.

    python -m tests.process.stored.make raft DIRECTORY

tests/releases/record.py runs it with the package of a release.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any

from ostraka.cli.__main__ import main as ostraka
from ostraka.client import Client
from ostraka.harness.cluster import Cluster, MemberProcess
from tests.process.disks import lying_server

SERVER = (sys.executable, "-P", lying_server.__file__, "serve")
NEEDLESS = ("reserve", "LOCK", "LOG", "LOG.old.*", "OPTIONS-*", "*-shm", "*.new", "*.sock")


def ask(node: MemberProcess, path: str, keyspace: str = "", **fields: Any) -> Any:
    """A reply of etcd's JSON gateway. `keyspace`: the sharded keyspace to use; "": the default one."""
    headers = {"Grpc-Metadata-Ostraka-Keyspace": keyspace} if keyspace else {}
    request = urllib.request.Request(f"{node.client_url}/v3/{path}", json.dumps(fields).encode(), headers)
    with urllib.request.urlopen(request, timeout=20) as reply:
        return json.load(reply)


def write(node: MemberProcess) -> None:
    """Write the keys that `test_stored_data` expects. The gateway takes them in base64."""
    ask(node, "lease/grant", ID="77", TTL="1000000000")
    for number in range(40):  # Enough for a table of several files.
        ask(node, "kv/put", key="Y2hhbmdlZA==", value="eA==" if number < 39 else "bGFzdA==")  # "changed": "last"
    ask(node, "kv/put", key="bGVhc2Vk", value="MQ==", lease="77")  # "leased": "1"
    ask(node, "kv/put", key="Z29uZQ==", value="MQ==")  # "gone"
    ask(node, "kv/deleterange", key="Z29uZQ==")
    ask(node, "kv/compaction", revision="30")
    ask(node, "kv/put", key="AP8=", value="/wA=")  # b"\0\xff": b"\xff\0"


def write_users(node: MemberProcess) -> None:
    """Write a user and a role."""
    ask(node, "auth/user/add", name="ann", password="secret")
    ask(node, "auth/role/add", name="reader")
    ask(node, "auth/role/grant", name="reader", perm={"permType": "READ", "key": "YQ==", "range_end": "Yg=="})
    ask(node, "auth/user/grant", user="ann", role="reader")


def write_keyspace(node: MemberProcess) -> None:
    """Create a keyspace with two groups, and write to both."""
    ask(node, "keyspaces/create", name="orders", sharded=True, splits=["bQ=="])  # "m"
    ask(node, "kv/put", "orders", key="YQ==", value="MQ==")  # "a": "1"
    writes = [{"key": "YQ==", "value": "Mg=="}, {"key": "eg==", "value": "Mg=="}]  # "a", "z": "2"
    ask(node, "transactions/commit", "orders", request="AAAAAAAAAAAAAAAAAAAAAA==", writes=writes)


def write_large(node: MemberProcess) -> None:
    """Write a large value, which is stored only once."""
    ask(node, "kv/put", key="bGFyZ2U=", value="AAAA" * 10_000)  # "large"


def write_bucket(node: MemberProcess) -> None:
    """Create two buckets, and write to them."""
    ask(node, "buckets/create", name="cart", type="set")
    ask(node, "buckets/create", name="stock", type="bounded-counter")
    with Client([node.endpoint]) as client:
        client.bucket("cart").set("alice").add("apple", "pear")
        client.bucket("cart").set("alice").remove("pear")
        client.bucket("stock").counter("nails").add(10)
        client.bucket("stock").counter("nails").add(-3)


def save_backups(node: MemberProcess, directory: Path) -> None:
    """Save the default keyspace, the sharded keyspace and a bucket."""
    directory.mkdir(parents=True)
    for words in (
        ["snapshot", "save", f"{directory}/default.db", "--keyspace", "default"],
        ["snapshot", "save", f"{directory}/orders.db", "--keyspace", "orders"],
        ["bucket", "save", "cart", f"{directory}/cart.jsonl"],
    ):
        assert ostraka([*words, "--endpoints", node.endpoint]) == 0


def copy_data(data: Path, to: Path) -> None:
    """Copy a data directory, without the files and the zeros that a member writes in advance."""
    shutil.copytree(data, to, ignore=shutil.ignore_patterns(*NEEDLESS))
    for segment in to.glob("wal-*"):
        segment.write_bytes(segment.read_bytes().rstrip(b"\0") + bytes(100))


def main(consensus: str, directory: Path) -> None:
    os.environ[lying_server.COMPACTS] = os.environ[lying_server.BEGINS_INDEX] = "yes"
    with tempfile.TemporaryDirectory() as scratch:
        cluster = Cluster(Path(scratch), 1, consensus=consensus, command=SERVER)
        with cluster:
            cluster.start()
            time.sleep(3)  # Until the member knows that all members have this version, and uses the newest format.
            write(cluster.nodes[0])
            if consensus != "pbft":  # Its clusters stay at command version 1.
                write_large(cluster.nodes[0])
                write_users(cluster.nodes[0])
                write_keyspace(cluster.nodes[0])
                write_bucket(cluster.nodes[0])
            if consensus == "raft":
                save_backups(cluster.nodes[0], directory / "backups")
            cluster.nodes[0].kill()
        copy_data(cluster.nodes[0].data, directory / "data")
        if cluster.keys:
            shutil.copytree(cluster.keys, directory / "keys")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
