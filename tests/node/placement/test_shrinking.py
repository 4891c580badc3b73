"""A keyspace gives up groups when nodes leave, its leaders spread, and reads count for balancing."""

from random import Random
from types import SimpleNamespace

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.model.placement import KeyspaceSettings, PlacedReplica, Placement, Placements
from ostraka.node.placement.shrinking import surplus_groups
from ostraka.sharding import balancing
from ostraka.sharding.commands import RetireGroup
from ostraka.sharding.groups.ledger import RANGE_CHANGED
from ostraka.sharding.recovery import propose
from tests.seeds import IS_SOAK
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


KEYS = [bytes([letter]) for letter in b"abcdef"]


def with_groups(nodes, splits, data_nodes=()):
    cluster = InspectedCluster()
    if data_nodes:
        cluster.join(*data_nodes)
    cluster.do(c.CreatePlacedKeyspace("orders", tuple(splits), len(nodes[0]), nodes))
    cluster.until(lambda: all(node.keyspaces.get("orders") for node in cluster.nodes.values()))
    cluster.wait(4)
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20 if IS_SOAK else 1))
def test_groups_end_while_keys_history_and_watches_stay(seed):
    places = ((4, 2, 3), (1, 5, 6), (2, 3, 1), (5, 6, 4), (3, 4, 5), (6, 1, 2))
    cluster, rng = with_groups(places, KEYS[1:], (4, 5, 6)), Random(seed)
    catalog, watches = cluster.nodes[1].default, []

    def watch(node, first_key):
        caller = Port(cluster, node, "")
        create = {"key": first_key, "range_end": b"z", "start_revision": 1, "prev_kv": True}
        request, keyspace = etcd.WatchRequest(create_request=create), {"ostraka-keyspace": "orders"}
        watches.append((caller, first_key, caller.stream("/etcdserverpb.Watch/Watch", request, **keyspace)))

    for first_key in (b"a", b"e"):  # The second one has only keys of the groups that end.
        watch(1, first_key)
    written = [(key, cluster.put(1, key, b"first").revision) for key in KEYS]
    assert cluster.run(1, propose(2, RetireGroup(7))) == RANGE_CHANGED

    for node in (5, 6):
        cluster.do(c.SetNodeState(node, c.NodeState.DRAINING))
    cluster.until(lambda: all(max(each.nodes) < 5 for each in catalog.query(c.ListPlacements()).groups.values()), 90)
    for node in (5, 6):
        cluster.kill(node)
        assert cluster.do(c.SetNodeState(node, c.NodeState.REMOVED)) == c.Done()
    while len(catalog.query(c.ListKeyspaces())[0].groups) > 4:
        assert len(written) < 60, "the groups are still there"
        watch(1, KEYS[len(written) % 6])
        cluster.restart(rng.choice((2, 3, 4)))
        cluster.wait(rng.randint(8, 14))
        written.append((key := rng.choice(KEYS), cluster.put(1, key, b"later").revision))
    cluster.until(lambda: all(max(node.host.groups) <= 5 for node in cluster.nodes.values()))

    for number in (2, 3, 4):
        cluster.restart(number)
    cluster.wait(8)
    watch(4, b"a")
    old = c.Range(b"a", b"z", revision=written[5][1])
    assert [
        each.value for each in cluster.run(2, cluster.nodes[2].keyspaces.get("orders").coordinator.execute(old)).kvs
    ] == [b"first"] * 6
    written += [(key, cluster.put(1, key, b"last").revision) for key in KEYS]
    cluster.wait(2)
    for caller, first_key, stream in watches:
        caller.wait(0.01)
        events = [event for reply in stream.heard for event in reply.events]
        assert [(each.kv.key, each.kv.mod_revision) for each in events] == [
            each for each in written if each[0] >= first_key
        ]
        assert all(each.prev_kv.version == each.kv.version - 1 for each in events)
    assert cluster.do(c.AddDataGroup(1, 4, (1, 2, 3))) == c.Done()
    assert cluster.leader(1).default.query(c.ListKeyspaces())[0].groups[-1] == 8, "an id is never used again"


@pytest.mark.parametrize(
    ("first", "groups", "states", "kept"),
    [
        (3, 6, "AAARRR", 3),
        (3, 6, "AAADDD", 6),
        (16, 16, "AAA", 16),
        (16, 16, "AAAR", 12),
        (100, 100, "AAADDD", 50),
    ],
)
def test_the_groups_that_stay(first, groups, states, kept):
    """The nodes are active, draining or removed."""
    by_letter = {each.name[0]: each for each in c.NodeState}
    nodes = [SimpleNamespace(state=by_letter[letter]) for letter in states]
    keyspace, placed = c.Keyspace("orders", 1, 0, tuple(range(groups)), (), ()), {}
    for group in keyspace.groups:
        founders = tuple((group + step) % len(nodes) for step in range(3))
        placed[group] = Placement(group, 1, founders, tuple(map(PlacedReplica, founders)))
    assert (
        surplus_groups(keyspace, Placements(1, placed, {1: KeyspaceSettings(3, first)}), nodes)
        == keyspace.groups[kept:]
    )


def test_three_groups_get_three_leaders_and_reads_alone_move_a_range(monkeypatch):
    monkeypatch.setattr(balancing, "MIN_WRITTEN", 1000)
    cluster = with_groups(((1, 2, 3),) * 3, KEYS[1:])
    cluster.until(lambda: {cluster.leader(group) for group in (2, 3, 4)} == set(cluster.nodes.values()))
    cluster.wait(2)
    for key in [b"b"] * 64 + [b"e"] * 64:  # Both belong to group 3.
        cluster.get(cluster.leader(3).number, key)
    ledger = cluster.nodes[1].keyspaces.get("orders").ledger
    cluster.until(lambda: len({ledger.last_snapshot().ranges[place].owners[-1][1] for place in (1, 4)}) == 2)
