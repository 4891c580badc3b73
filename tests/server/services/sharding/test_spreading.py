"""A keyspace with default settings keeps its keys in the ledger's group until they need room."""

import time

import pytest

from ostraka.database.features import Feature
from ostraka.node.placement import planner
from ostraka.node.placement.reports import Reports
from ostraka.sharding import balancing
from tests.server.sharded import ORDERS
from tests.server.sharded_calls import RANGE
from tests.virtual.calls import Connection
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


KEYSPACES = "/ostraka.v1.Keyspaces/"
PUTS = [{"request_put": {"key": b"%02d" % number, "value": bytes(100)}} for number in range(33)]


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    monkeypatch.setattr(balancing, "ROUNDS_PER_DECISION", 2)
    monkeypatch.setattr(balancing, "MIN_WRITTEN", 1000)
    monkeypatch.setattr(balancing, "SAMPLE_INTERVAL", 1)
    with virtual_cluster(tmp_path) as started:
        started.found(3)
        time.sleep(2)  # The members agree on their version.
        yield started


def create(cluster, **options):
    created = Connection(cluster.nodes[0]).ask(KEYSPACES + "Create", name="orders", sharded=True, **options)
    time.sleep(2)
    return created.keyspace


def spreads(cluster, seconds=12):
    """Write without an error. True if keys leave the ledger's group."""
    port = Connection(cluster.nodes[0])
    for _ in range(seconds):
        assert port.ask("/etcdserverpb.KV/Txn", ORDERS, success=PUTS).succeeded
        time.sleep(1)
        ranges = cluster.nodes[0].server.member.keyspaces.get("orders").ledger.last_snapshot().ranges
        if any(len(each.owners) > 1 for each in ranges):
            assert port.ask(RANGE, ORDERS, key=b"0", range_end=b"9").count == len(PUTS)
            return True
    return False


def need_room(monkeypatch):
    monkeypatch.setattr(balancing, "LARGE_GROUP_BYTES", -1)


def spread_on_demand(cluster, value):
    Connection(cluster.nodes[0]).ask(KEYSPACES + "Configure", name="orders", setting="spreads_on_demand", value=value)


@pytest.mark.slow
def test_keys_spread_only_with_more_nodes_and_a_reason(cluster, monkeypatch):
    create(cluster)
    with monkeypatch.context() as patch:
        need_room(patch)
        assert not spreads(cluster)
    time.sleep(6)
    cluster.join()
    assert not spreads(cluster)
    need_room(monkeypatch)
    assert spreads(cluster, 30)


def test_an_operator_turns_balancing_off_and_on(cluster):
    create(cluster, splits=[b"x"])
    spread_on_demand(cluster, "true")
    cluster.join()
    assert not spreads(cluster)
    spread_on_demand(cluster, "false")
    assert spreads(cluster)


@pytest.mark.slow
def test_groups_with_a_replica_on_a_full_node_get_no_keys_and_block_no_others(cluster, monkeypatch):
    monkeypatch.setattr(planner, "GROWTH_BYTES", 0)
    create(cluster)
    for _ in range(3):
        cluster.join()
    time.sleep(10)
    keyspaces = cluster.nodes[0].server.member.keyspaces
    groups = keyspaces.placer.placements.groups
    full = groups[3].target[-1]
    roomy = {group for group, each in groups.items() if full not in each.target}
    assert len(roomy) >= 2
    monkeypatch.setattr(Reports, "free_bytes", lambda _, node: -1 if node == full else 1 << 30)
    need_room(monkeypatch)
    for _ in range(30):
        spreads(cluster, 1)
    owners = [each.owners[-1][1] for each in keyspaces.get("orders").ledger.last_snapshot().ranges]
    assert set(owners) - {2} == roomy - {2}


def test_chosen_groups_are_used_on_three_nodes(cluster):
    assert not create(cluster, data_groups=2).settings and spreads(cluster)


def test_an_operator_can_move_the_keys_at_any_time(cluster):
    assert create(cluster).settings == '{"spreads_on_demand":true}'
    Connection(cluster.nodes[0]).ask(KEYSPACES + "Move", name="orders", group=3)
    assert spreads(cluster)


def test_a_held_cluster_stores_no_new_setting(cluster, monkeypatch):
    monkeypatch.setattr(Feature.SPREADING_ON_DEMAND, "version", 1000)
    assert not create(cluster).settings


@pytest.mark.parametrize(
    ("size", "room", "is_allowed"), [(10, 40, True), (10, 41, False), (31, 1000, False), (32, 1000, True)]
)
def test_a_group_needs_room_at_a_quarter_of_the_free_space_or_at_the_largest_size(size, room, is_allowed):
    assert balancing.Spreading.FOR_SPACE.allows(size << 30, room << 30) == is_allowed
