"""The commands of docs/operate/scaling.md: one member and two data nodes."""

import json
import time
from random import Random

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.harness.cluster import Cluster
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.medium


def test_replicas_leave_nodes_that_drain_or_are_full(tmp_path, capsys):
    def run(*words, code=0):
        assert main([*words, "--endpoints", cluster.nodes[0].endpoint, f"--timeout={WHILE_STARTING}"]) == code
        return "".join(capsys.readouterr())

    def wait_for_replicas_on(*names):
        deadline = time.monotonic() + 120
        while True:
            listed = json.loads(run("nodes", "-o", "json"))
            is_moving = any("reason" in each for each in listed["groups"])
            if {each["name"] for each in listed["nodes"] if "replicas" in each} == {*names} and not is_moving:
                return
            assert time.monotonic() < deadline, listed
            time.sleep(0.3)

    with Cluster(tmp_path, 1, zones=("a", "b", "c")) as cluster:
        cluster.start()
        member = cluster.nodes[0]
        run("keyspace", "create", "orders", "--sharded", "--groups", "1", "--replicas", "3")
        assert "too few machines" in run("node", "drain", member.name, code=1)
        run("keyspace", "update", "orders", "--replicas", "2")  # Later, it could remove the member's replica.
        cluster.add_data_node(flags=["--quota-backend-bytes", "200000"])
        second = cluster.add_data_node()
        cluster.await_ready()
        assert main(["status", "--endpoints", second.endpoint, f"--timeout={WHILE_STARTING}", "-o", "json"]) == 0
        assert json.loads(capsys.readouterr().out)[0]["name"] == "d2"
        shown = run("node", "drain", member.name)
        assert shown.startswith("replicas left: ") and shown.endswith("is drained\n")
        wait_for_replicas_on("d1", "d2")
        run("node", "drain", member.name, "--cancel")
        value = Random(1).randbytes(300_000)
        with Client(member.endpoint, keyspace="orders", timeout=WHILE_STARTING) as client:
            client.put("k", value)
            wait_for_replicas_on(member.name, "d2")
            run("put", "default", "is not stopped")
            assert run("node", "remove", "d1") == "node d1 is removed\n"
            assert client.range("k").kvs[0].value == value
        assert f"d2, {member.name}" in run("nodes", "--groups")
        second.kill()
        deadline = time.monotonic() + 120
        while "ostraka_replicas_missing 0\n" in member.fetch("/metrics")[1]:
            assert time.monotonic() < deadline
            time.sleep(0.3)
        assert "there is no quorum in the keyspace orders" in run("doctor", code=1)
        run("keyspace", "delete", "orders", "--yes", "--force")
        assert run("node", "remove", "d2") == "node d2 is removed\n"
