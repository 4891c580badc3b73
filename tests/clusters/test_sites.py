"""The commands of docs/reference/sites.md, and the leader zones of a keyspace's copies."""

import json
import re
import shlex
import time
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.client.access import calls_of, wait_for
from ostraka.harness.cluster import Cluster
from ostraka.mirror.clusters import Source, Target
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.medium


PAGE = (Path(__file__).parents[2] / "docs/reference/sites.md").read_text()


class Sites(Cluster):
    """Each member has the flags of one of the page's commands. The last one gets those of the first."""

    def node_flags(self, node):
        return [
            *super().node_flags(node),
            *re.findall(r"ostraka serve … (.*)", PAGE)[::-1][self.nodes.index(node)].split(),
        ]


def describe(cluster, name):
    with Client(cluster.endpoints, timeout=WHILE_STARTING) as client:
        return client.call("/ostraka.v1.Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name=name)).keyspace


def create_mirror(source, target):
    old, new = (Client(each.endpoints, timeout=WHILE_STARTING) for each in (source, target))
    with old, new:
        wait_for(new, Target(calls_of(new)).in_keyspace("mirrored").create(Source(calls_of(old)).in_keyspace("orders")))


def test_leaders_go_to_their_sites_and_copies_keep_the_zones(tmp_path, capsys):
    def run(cluster, command, code=0):
        words = shlex.split(command.removeprefix("ostraka "))
        assert (
            main([*words, "--endpoints", cluster.endpoints[1 % len(cluster.endpoints)], f"--timeout={WHILE_STARTING}"])
            == code
        )
        return "".join(capsys.readouterr())

    def await_node(cluster, zone, **wanted):
        deadline = time.monotonic() + 120
        while True:
            listed = json.loads(run(cluster, "nodes -o json"))["nodes"]
            if any(each.items() >= {"zone": zone, **wanted}.items() for each in listed):
                return
            assert time.monotonic() < deadline, listed
            time.sleep(0.3)

    with Sites(tmp_path / "sites", 3) as sites, Cluster(tmp_path / "other", 1, zones=["central"]) as other:
        sites.start()
        other.start()
        for cluster, zone in (sites, "east"), (sites, "central"), (sites, "west"), (other, "central"):
            await_node(cluster, zone)
        run(sites, "keyspace create orders --sharded --groups 2")
        assert "central, east, west" in run(sites, "keyspace update orders --leader-zones north", code=1)
        run(sites, re.search(r"    (ostraka keyspace update .*)", PAGE)[1])
        assert "leaders prefer the zones east, central" in run(sites, "keyspace status orders")
        await_node(sites, "east", leaders=2)

        run(sites, f"backup save {tmp_path / 'backup'}")
        assert "that this cluster lacks: east" in run(other, f"backup restore {tmp_path / 'backup'}")
        create_mirror(sites, other)
        assert [describe(other, name).leader_zones for name in ("orders", "mirrored")] == [["central"]] * 2

        sites.nodes[2].kill()
        await_node(sites, "central", leaders=2)
        run(sites, "keyspace update orders --leader-zones ''")
        assert not describe(sites, "orders").leader_zones
