"""Indexed rows in a cluster: commands, pins, snapshots, restarts and refreshing."""

from __future__ import annotations

from random import Random

import pytest

from ostraka.database import commands as c
from ostraka.database.rows import indexed
from ostraka.database.rows.indexed import INDEX_SETTINGS
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node import group
from ostraka.storage.rocks import store as rocks_store
from ostraka.storage.rocks.store import MIN_REFERRED_BYTES
from ostraka.storage.table.memory_store import UNLIMITED
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.stores import needs_rocksdb
from tests.virtual.inside import InspectedCluster, InspectedNode, close_clusters  # noqa: F401

from .stored_rows import EVERYTHING, KEYS, NEW, OLD, outdate, served, stored, values, with_index  # noqa: F401

pytestmark = needs_rocksdb


def with_short_logs() -> InspectedCluster:
    """A cluster whose logs can't fill an empty table."""
    cluster = InspectedCluster(tail=1, segment_size=500)
    for _ in range(30):
        cluster.do(c.DeleteRange(b"none"))
    cluster.flush()
    return cluster


def random_command(chance: Random, revision: int) -> c.Command:
    """A command for a database with this revision."""
    key, other = chance.sample(KEYS, 2)
    value, lease = chance.randbytes(chance.choice([1, 1, 1, 1, MIN_REFERRED_BYTES])), chance.choice([0, 1, 2])
    past = chance.randint(max(1, revision - 15), revision)
    weights = {
        c.Put(key, value, lease): 20,
        c.Put(key, value, lease, prev_kv=True): 3,
        c.Put(key, lease=lease, ignore_value=True): 3,
        c.Put(key, value, ignore_lease=True): 3,
        c.Txn(success=(c.Put(key, value, lease), c.Put(other, value, prev_kv=True), c.Range(**EVERYTHING))): 2,
        c.DeleteRange(key, prev_kv=True): 2,
        c.Range(key): 2,
        c.Range(key, revision=past): 2,
        c.Range(**EVERYTHING): 1,
        c.Range(**EVERYTHING, revision=past): 2,
        c.Range(key, b"\0", count_only=True): 1,
        c.LeaseGrant(lease or 1, 1000): 4,
        c.LeaseRevoke(lease or 1): 1,
        c.Compact(past): 1,
    }
    return chance.choices(list(weights), list(weights.values()))[0]


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "cache_bytes"), [(0, 0), (1, 0), (2, 2000), (3, 1 << 20)])
def test_commands_have_the_same_replies_and_rows_as_without_an_index(seed, cache_bytes, monkeypatch):
    monkeypatch.setattr(group, "TABLE_CACHE_BYTES", cache_bytes)
    chance, cluster, reference = Random(seed), InspectedCluster(), LocalDatabase(DictTable())
    reference.do(c.ClusterVersion(c.COMMAND_VERSION))
    leader, outdated = cluster.leader(DEFAULT_GROUP), 0
    cluster.until(leader.store.allows_stubs)  # The newest format.
    for _ in range(250):
        command = random_command(chance, reference.read(key=b"a").revision)
        assert cluster.do(command) == reference.do(command), command
        if chance.random() < 0.7:
            leader.default.commit_table()
            small = {key: row for key, row in reference.table.scan(b"c", b"d") if len(row) < MIN_REFERRED_BYTES}
            outdated += not small.items() <= stored(leader).items()  # A large row is stored as a stub.
    assert outdated > 50 and INDEX_SETTINGS in stored(leader)
    cluster.wait(0.1)
    for node in cluster.nodes.values():  # The present rows, the history, and the keys of the leases.
        assert list(node.default.pin().scan(b"c", b"l")) == list(reference.table.scan(b"c", b"l"))


def test_a_put_moves_an_indexed_key_to_another_lease():
    cluster = InspectedCluster(members=1)
    leader = outdate(cluster)
    moves = [c.Put(key, b"2", lease) for lease in (1, 2) for key in (b"a", b"b")]
    for command in (c.LeaseGrant(1, 60), c.LeaseGrant(2, 60), *moves, c.Put(b"b", b"3"), c.LeaseRevoke(1)):
        cluster.do(command)
        leader.default.commit_table()
    assert values(stored(leader)) == OLD and served(leader) == NEW | {b"a": b"2", b"b": b"3"}
    cluster.do(c.LeaseRevoke(2))
    assert served(leader) == {key: NEW[key] for key in KEYS[2:]} | {b"b": b"3"}


def test_a_pin_has_the_newest_rows():
    assert values(dict(outdate(InspectedCluster(members=1)).default.pin().scan(b"", None))) == NEW


@pytest.mark.medium
def test_a_restarted_member_loads_the_index():
    """The puts were flushed, so the log does not repeat them."""
    cluster = InspectedCluster()
    number = outdate(cluster).number % 3 + 1
    cluster.flush()
    node = cluster.restart(number)
    assert values(stored(node)) == OLD and served(node) == NEW


def index_log(node: InspectedNode) -> dict[bytes, bytes]:
    return {key: row for key, row in stored(node).items() if key.startswith(indexed.INDEX_LOG)}


@pytest.mark.medium
@pytest.mark.parametrize("misses_before_index", [UNLIMITED, 0], ids=["never an own index", "an own index at once"])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_snapshot_with_outdated_rows_is_installed_with_its_index(restarts, misses_before_index, monkeypatch):
    cluster = with_short_logs()
    leader = outdate(cluster)
    number = leader.number % 3 + 1
    cluster.do(c.Compact(leader.default.query(c.Range(b"a")).revision))
    monkeypatch.setattr(rocks_store, "MISSES_BEFORE_INDEX", misses_before_index)
    cluster.kill(number).lose_table()
    node = cluster.start(number)
    cluster.until(lambda: node.host.metrics.snapshots_installed)
    assert index_log(node) == index_log(leader)
    if restarts:
        node = cluster.restart(number)
    assert values(stored(node)) == OLD and served(node) == NEW
    cluster.until(lambda: cluster.leader(DEFAULT_GROUP))
    cluster.do(c.Put(b"a", b"2"))
    cluster.do(c.DeleteRange(b"b"))
    cluster.until(lambda: node.default.applied == leader.default.applied)
    cluster.flush()
    expected = leader.default.query(c.Range(**EVERYTHING))
    assert node.default.query(c.Range(**EVERYTHING)) == expected
    assert cluster.restart(number).default.query(c.Range(**EVERYTHING)) == expected


def test_refreshing_takes_several_steps_and_commits_the_last_one(monkeypatch):
    monkeypatch.setattr(indexed, "MAX_REFRESHED_BYTES", 1)
    cluster = InspectedCluster(members=1)
    leader, at_the_end = outdate(cluster), []
    leader.default.refresh_copies(lambda: at_the_end.append(values(stored(leader))))
    assert not at_the_end
    cluster.wait(0.1)
    assert at_the_end == [NEW]


def test_callers_that_come_during_a_refresh_share_the_next_one(monkeypatch):
    cluster = InspectedCluster(members=1)
    leader, passes, ended = outdate(cluster), [], []
    refresh = leader.default.table.refresh_copies
    monkeypatch.setattr(leader.default.table, "refresh_copies", lambda: passes.append(1) or refresh())
    for _ in range(5):
        leader.default.refresh_copies(lambda: ended.append(len(passes)))
    cluster.wait(0.1)
    assert ended == [1, 2, 2, 2, 2]


def test_an_idle_member_fills_its_index(monkeypatch):
    monkeypatch.setattr(indexed, "FILLED_ROWS", 1)
    monkeypatch.setattr(rocks_store, "MISSES_BEFORE_INDEX", UNLIMITED)
    cluster = InspectedCluster(members=1)
    leader = cluster.leader(DEFAULT_GROUP)
    cluster.until(leader.store.allows_stubs)  # The newest format.
    for key, value in OLD.items():
        cluster.do(c.Put(key, value))
    cluster.wait(0.1)
    monkeypatch.setattr(leader.store._target, "misses_before_index", 0)
    leader.default.commit_table()
    assert indexed.FIRST_UNINDEXED in stored(leader)
    cluster.wait(0.1)
    assert indexed.FIRST_UNINDEXED not in stored(leader)


@pytest.mark.medium
def test_refreshing_continues_in_the_table_of_a_snapshot(monkeypatch):
    """The second step is held back until the snapshot is installed."""
    cluster = with_short_logs()
    node, at_the_end = cluster.nodes[outdate(cluster).number % 3 + 1], []
    cluster.disconnect(node.number)
    for _ in range(30):
        cluster.do(c.DeleteRange(b"none"))
    cluster.flush()
    with monkeypatch.context() as waiting:
        steps = []
        waiting.setattr(node.host, "unless_stalled", steps.append)
        node.default.refresh_copies(lambda: at_the_end.append(values(stored(node))))
        cluster.until(lambda: steps)
    cluster.connect(node.number)
    cluster.until(lambda: node.host.metrics.snapshots_installed)
    assert values(stored(node)) == OLD
    [step] = steps
    step()
    cluster.wait(0.1)
    assert at_the_end == [NEW]


def test_the_groups_of_a_sharded_keyspace_have_no_index():
    cluster = InspectedCluster(members=1)
    outdate(cluster)
    groups = cluster.create().groups
    for value in (b"0", b"1", b"2"):
        cluster.put(1, b"a", value)
        cluster.wait(0.1)
    tables = [stored(cluster.nodes[1], each) for each in groups]
    assert [values(rows)[b"a"] for rows in tables if b"ca" in rows] == [b"2"]
    assert not any(INDEX_SETTINGS in rows for rows in tables)
