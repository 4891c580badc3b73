"""Makes a cluster with data nodes, its whole backup and its mirror with the installed version, like `make.py`.

python -m tests.process.stored.make_cluster DIRECTORY
"""

import contextlib
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path
from unittest import mock

from ostraka.api import etcd
from ostraka.cli.__main__ import main as ostraka
from ostraka.client import Client
from ostraka.harness.cluster import Cluster
from tests.process.stored import program
from tests.process.stored.make import copy_data, write_users

KEYSPACES = ("", "shop")
ZONES = ("a", "b", "c")
PROGRAM_TIME = 1_600_000_000  # The program's clock begins in 2020, so that its short delays are over for each reader.


class MovableCluster(Cluster):
    """Its peer URLs are sockets in the working directory. A stored port may be taken, and data nodes can't move."""

    def node_flags(self, node):
        flags = super().node_flags(node)
        for peer in (node, *self.nodes):
            url = f"unix://{self.directory.name}-{peer.name}:2380"
            flags = [flag.replace(peer.peer_url, url) for flag in flags]
        return flags


def run(cluster, *words):
    assert ostraka([*words, "--endpoints", cluster.endpoints[0], "--timeout", "60"]) == 0


def list_nodes(client):
    return client.call("/ostraka.v1.Nodes/List", etcd.NodeListRequest(linearizable=True))


def program_clock():
    """A context in which this process's clock is near `PROGRAM_TIME`."""
    return mock.patch.multiple(
        time, time=lambda: time.time_ns() / 1e9, time_ns=lambda: PROGRAM_TIME * 10**9 + time.monotonic_ns()
    )


def write(cluster, clients):
    """Write all kinds of data, and move the keyspace and the bucket to data nodes. Returns the workers' items."""
    run(cluster, "keyspace", "create", "shop", "--sharded", "--replicas", "2", "--split", "orders/@row")
    run(cluster, "bucket", "create", "cart", "--type", "set", "--replicas", "2")
    write_users(cluster.nodes[0])
    clients[0].bucket("cart").set("alice").add("apple")
    with program_clock():
        items = [program.write(client) for client in clients]
    while not all(each.stores_buckets for each in list_nodes(clients[0]).nodes):
        time.sleep(1)
    run(cluster, "node", "drain", "n1")
    return items


def follow(source, mirror):
    """Load the mirror, let it copy one more change, and kill the command."""
    command = [sys.executable, "-m", "ostraka", "mirror", "follow", "--from", *source.endpoints]
    with subprocess.Popen([*command, "--endpoints", *mirror.endpoints], stderr=subprocess.PIPE, text=True) as follower:
        next(line for line in follower.stderr if line.startswith("following: "))
        run(source, "put", "followed", "yes")
        with Client(mirror.endpoints) as client:
            while client.get("followed") is None:
                time.sleep(1)
        follower.kill()


def frame_without_folders(stack, frame, **options):
    """Sagas and queues store tracebacks, which must not show the folders of the machine that made the data."""
    return f'  File "{Path(frame.filename).name}", line {frame.lineno}, in {frame.name}\n    {frame.line}\n'


def main(directory):
    with contextlib.ExitStack() as stack:
        stack.enter_context(mock.patch.object(traceback.StackSummary, "format_frame_summary", frame_without_folders))
        stack.enter_context(contextlib.chdir(stack.enter_context(tempfile.TemporaryDirectory())))
        cluster, mirror = [
            stack.enter_context(MovableCluster(Path(name), 1, zones=ZONES)) for name in ("cluster", "mirror")
        ]
        cluster.start()
        mirror.start()
        cluster.await_ready(nodes=[cluster.add_data_node() for _ in range(2)])
        clients = [stack.enter_context(Client(cluster.endpoints, keyspace=name, timeout=30)) for name in KEYSPACES]
        _items = write(cluster, clients)
        run(cluster, "backup", "save", str(directory / "backup"))
        follow(cluster, mirror)
        for node in (*cluster.all_nodes, *mirror.nodes):
            node.kill()
            copy_data(node.data, directory / node.data)


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute())
