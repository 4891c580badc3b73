"""A keyspace with one replica of each group on three processes: watches, hashes, backups and `recover`."""

import pytest

from ostraka.api import etcd
from ostraka.backup.etcd_file.contents import lease_ttls, open_backup
from ostraka.backup.recovery.survivors import Survivor
from ostraka.cli.__main__ import main
from ostraka.harness.cluster import Cluster
from ostraka.model.placement import PlacedReplica
from tests.clusters.spread_keyspace import connect, has_one_group_on_each_node, run, saved_pairs
from tests.conftest import CONSENSUS
from tests.process.recorder import until

pytestmark = pytest.mark.medium


PAIRS = {b"%c%d" % (first, number): b"%d" % number * 300_000 for number in range(3) for first in b"xka"}


@pytest.fixture
def cluster(tmp_path):
    """It has the default timeouts. With shorter ones, the nodes of a busy machine count as silent, and get no group."""
    with Cluster(tmp_path / "cluster", 1, consensus=CONSENSUS) as made:
        made.start()
        yield made


@pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT has no sharded keyspaces")
def test_watches_backups_and_recovery_collect_the_groups_of_all_nodes(cluster, tmp_path, capsys, monkeypatch):
    (member,), first, second = cluster.nodes, cluster.add_data_node(), cluster.add_data_node()
    cluster.await_ready()
    create = ["keyspace", "create", "orders", "--sharded", "--replicas", "1", "--groups", "3", "--split", "h", "p"]
    assert run(member, *create) == 0
    until(lambda: has_one_group_on_each_node(member), "the groups are spread", cluster)
    with connect(first) as writer, connect(second) as reader:
        with reader.watch(b"a", b"z") as watch:
            for key, value in PAIRS.items():
                writer.put(key, value)
            assert [next(watch).key for _ in PAIRS] == list(PAIRS)
        assert {key: reader.get(key).value for key in PAIRS} == PAIRS
        hashing = "/etcdserverpb.Maintenance/HashKV", etcd.HashKVRequest()
        assert reader.call(*hashing).hash == writer.call(*hashing).hash != 0
        shown = reader.call("/ostraka.v1.Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name="orders"))
        assert len({each.group for each in shown.ranges}) == len(shown.groups) == 3, "the dashboard shows this"
        writer.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=-7, TTL=600))
    assert run(first, "snapshot", "save", str(tmp_path / "o.db"), "--keyspace", "orders") == 0
    assert saved_pairs(tmp_path / "o.db") == PAIRS

    assert run(member, "node", "drain", second.name) == 0  # Its group gets another log.
    with connect(second) as client, client.transaction() as transaction:
        for key in PAIRS:
            transaction.put(key, b"moved")
    for node in cluster.all_nodes:
        node.kill()
    capsys.readouterr()
    assert main(["recover", str(first.data), str(member.data), "--save-keyspaces", str(tmp_path / "all")]) == 0
    assert saved_pairs(tmp_path / "all/orders.db") == dict.fromkeys(PAIRS, b"moved")
    assert [lease_ttls(open_backup(tmp_path / name)) for name in ("o.db", "all/orders.db")] == [[(-7, 600)]] * 2
    assert "missing" not in capsys.readouterr().out.lower().partition("orders.db")[2]
    assert main(["recover", str(member.data), "--without-keyspaces", "--data-dir", str(tmp_path / "new")]) == 0
    assert "Stop the old data nodes, too: d1, d2." in capsys.readouterr().out
    assert main(["recover", str(member.data), "--save-keyspaces", str(tmp_path / "some")]) == 1
    assert "its replicas were on d1" in capsys.readouterr().out and not (tmp_path / "some/orders.db").exists()
    assert (tmp_path / "some/orders.partial.db").exists()
    assert main(["recover", str(first.data)]) != 0 and "add the --data-dir of a member" in capsys.readouterr().err

    state_of, replica_of = Survivor.state_of, Survivor.replica_of  # The ledger gets an empty table and log.
    monkeypatch.setattr(Survivor, "state_of", lambda self, group: state_of(self, 99 if group == 2 else group))
    monkeypatch.setattr(
        Survivor,
        "replica_of",
        lambda self, group, at: PlacedReplica(1, 999) if group == 2 else replica_of(self, group, at),
    )
    assert main(["recover", str(first.data), str(member.data), "--save-keyspaces", str(tmp_path / "rest")]) == 1
    shown = capsys.readouterr().out
    assert "LEDGER IS LOST" in shown and "--groups 3 --replicas 1" in shown and "save them" not in shown
    # On a slow machine, balancing may have moved further keys out of the ledger.
    assert saved_pairs(tmp_path / "rest/orders.partial.db").keys() >= {key for key in PAIRS if key >= b"h"}
