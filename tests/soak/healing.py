"""A cluster that looks after itself: full and dead nodes, and servers with several processes. Run it with pytest."""

import json
import re
import signal
import time
from functools import partial
from random import Random

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.errors import NoSpace
from ostraka.harness.cluster import Cluster, free_ports
from tests.process.children import children, has_ended


class Operator:
    def __init__(self, cluster, capsys):
        self.cluster, self.capsys = cluster, capsys

    def run(self, command, code=0):
        found = main([*command.split(), "--endpoints", self.cluster.nodes[0].endpoint, "--timeout", "30"])
        output = "".join(self.capsys.readouterr())
        assert found == code, output
        return output

    def until(self, condition, meanwhile=lambda: None):
        """Wait for a condition on the nodes by name, and for the end of all moves. Replicas never share a machine."""
        deadline = time.monotonic() + 60
        while True:
            listed = json.loads(self.run("nodes -o json"))
            machines, groups = {each["id"]: each["machine"] for each in listed["nodes"]}, listed.get("groups", [])
            for group in groups:
                staying = set(group["nodes"]).difference(group.get("leaving", ()))
                assert len({machines[node] for node in staying}) == len(staying), listed
            if condition({each["name"]: each for each in listed["nodes"]}) and all("reason" not in g for g in groups):
                return
            assert time.monotonic() < deadline, listed
            meanwhile()
            time.sleep(0.3)


def is_empty(node):
    return not node.keys() & {"replicas", "stores_buckets", "storesBuckets"}


def test_processes_get_their_share_and_restart_together(tmp_path, capsys):
    with Cluster(tmp_path, 3) as cluster:
        cluster.start()
        operator = Operator(cluster, capsys)
        operator.run("keyspace create orders --sharded --groups 4")
        operator.run("put k v --keyspace orders")
        flags = {each: ("--processes=2", f"--process-peer-port={free_ports(1)[0]}") for each in cluster.nodes}
        stops = [(each, signal.SIGTERM) for each in cluster.nodes]
        for node, stop in (*stops, (cluster.nodes[1], signal.SIGKILL), stops[2]):
            further = children(node.pid)
            node.signal(stop)
            node.process.wait()
            cluster.launch(node, flags[node])
            cluster.await_ready()
            assert all(map(has_ended, further))
            operator.until(lambda nodes, second=f"{node.name}.2": nodes.get(second, {}).get("replicas") == 2)
        assert operator.run("get k --keyspace orders").endswith("v\n")


def test_a_full_member_stops_no_writes_while_other_nodes_have_room(tmp_path, capsys):
    with Cluster(tmp_path, 3, flags=["--repair-after=4s"]) as cluster:
        cluster.start()
        operator, full, rng = Operator(cluster, capsys), cluster.nodes[2], Random(1)
        full.kill()
        cluster.launch(full, ["--quota-backend-bytes=1000000"])
        dying = cluster.add_data_node()
        cluster.add_data_node()
        cluster.add_data_node()
        cluster.await_ready()
        operator.run("keyspace create orders --sharded --groups 5")
        operator.run("bucket create files --type register")
        with Client(full.endpoint, keyspace="orders", timeout=30) as orders, Client(full.endpoint) as client:

            def write(size=10):
                orders.put(rng.randbytes(4), rng.randbytes(size))
                client.bucket("files").register(rng.randbytes(4)).assign(rng.randbytes(size))

            for _ in range(40):
                write(100_000)
            with pytest.raises(NoSpace):
                operator.until(lambda nodes: False, partial(client.put, "default", "v"))
            operator.until(lambda nodes: nodes[full.name]["state"] == "active", write)
            time.sleep(3)
            client.put("default", "v")
        dying.kill()
        operator.until(lambda nodes: nodes["d1"]["state"] == "dead" and "replicas" not in nodes["d1"])
        operator.run(re.search(r"bucket ring --drop \w+", operator.run("doctor", code=1))[0] + " --yes")
        operator.until(lambda nodes: is_empty(nodes["d1"]))


def test_drains_that_can_not_end_say_why(tmp_path, capsys):
    with Cluster(tmp_path, 1) as cluster:
        cluster.start()
        operator, other = Operator(cluster, capsys), cluster.add_data_node()
        cluster.await_ready()
        operator.run("keyspace create orders --sharded --groups 2 --replicas 1")
        other.kill()
        operator.until(lambda nodes: nodes["d1"]["state"] == "silent")
        shown = operator.run(f"node drain {cluster.nodes[0].name}", code=1)
        assert "the node is not drained" in shown and "d1 does not answer" in shown
