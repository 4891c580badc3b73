"""Volume snapshots from different moments, and the way out that the error names."""

import shlex
import shutil

import pytest

from ostraka.cli.__main__ import main
from ostraka.errors import Refused
from ostraka.harness.cluster import Cluster
from tests.clusters.spread_keyspace import connect, has_one_group_on_each_node, run, saved_pairs
from tests.conftest import CONSENSUS
from tests.process.recorder import until

pytestmark = pytest.mark.slow


def balances(moved):
    return {b"a": b"%d" % (100 - moved), b"x": b"%d" % moved}


def transfer_and_copy(cluster, amounts, directory):
    with connect(cluster.nodes[0]) as client:
        for moved in amounts:
            with client.transaction() as transaction:
                for key, value in balances(moved).items():
                    transaction.put(key, value)
        assert client.get(b"x").value == b"%d" % moved
    cluster.stop()
    return [shutil.copytree(node.data, directory / node.name) for node in cluster.all_nodes]


def start(cluster):
    """Wait only for the port of the data node: it is unhealthy while its only keyspace is torn."""
    [data_node] = cluster.data_nodes
    starts = data_node.log.read_text().count("ready to serve")
    for node in cluster.all_nodes:
        cluster.launch(node)
    cluster.await_ready(nodes=cluster.nodes)
    until(lambda: data_node.log.read_text().count("ready to serve") > starts, "the data node serves", cluster)


@pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT has no sharded keyspaces")
def test_a_torn_keyspace_is_refused_and_recovered_with_whole_transactions(tmp_path, capsys):
    with Cluster(tmp_path / "cluster", 1, consensus=CONSENSUS) as cluster:
        cluster.start()
        (member,), node = cluster.nodes, cluster.add_data_node()
        cluster.await_ready()
        assert run(member, *shlex.split("keyspace create orders --sharded --replicas 1 --groups 2 --split m")) == 0
        until(lambda: has_one_group_on_each_node(member), "the groups are spread", cluster)
        old = transfer_and_copy(cluster, [1], tmp_path / "old")
        start(cluster)
        new = transfer_and_copy(cluster, range(2, 7), tmp_path / "new")
        shutil.rmtree(node.data)
        shutil.copytree(old[1], node.data)
        start(cluster)
        for each in cluster.all_nodes:
            until(lambda each=each: "orders is torn" in each.output(), "the tear is logged", cluster)
            with connect(each) as client:
                for key in (b"a", b"x"):
                    with pytest.raises(Refused, match=r"is torn.*recover --save-keyspaces"):
                        client.get(key)
                    with pytest.raises(Refused, match="is torn"), client.watch(key) as watch:
                        next(watch)
        assert member.healthy() and not node.healthy()
        until(lambda: run(member, "doctor") and "is torn" in capsys.readouterr().out, "the doctor names it", cluster)
        assert run(member, "keyspace", "delete", "orders", "--yes") != 0 and "is torn" in capsys.readouterr().err
        cluster.stop()
        torn = [shutil.copytree(each.data, tmp_path / "torn" / each.name) for each in cluster.all_nodes]

        # In one pair the group is ahead of its ledger, and in the other one behind it.
        for name, pair in {"reverse": (old[0], new[1]), "saved": torn}.items():
            capsys.readouterr()
            command = ["recover", *map(str, pair), "--save-keyspaces", str(tmp_path / name)]
            assert main(command) == 1 and "add --partial" in capsys.readouterr().err
            assert main([*command, "--partial"]) == 0
            assert saved_pairs(tmp_path / name / "orders.db") == balances(1)
            assert saved_pairs(tmp_path / name / "orders@torn.db").items() & balances(6).items()
        advice = [line.partition("ostraka keyspace ")[2] for line in capsys.readouterr().out.splitlines()]
        start(cluster)
        for command in ("delete orders --yes --force", *filter(None, advice)):
            assert run(member, "keyspace", *shlex.split(command)) == 0
        with connect(node) as client:
            assert {key: client.get(key).value for key in (b"a", b"x")} == balances(1)
