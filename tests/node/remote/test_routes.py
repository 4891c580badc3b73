"""A node without replicas serves a keyspace, and never sees a group go back in time."""

import ast
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

import ostraka
from ostraka.database import commands as c
from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node.sharding.routes import AVOIDING_TIME
from ostraka.sharding import balancing
from ostraka.sharding.commands import (
    Decide,
    HasLocks,
    ListPrepared,
    ReadKeys,
    ReadOutcomes,
    Resolve,
    Split,
)
from ostraka.sharding.permissions import PermissionsChanged, close, permitted, require
from ostraka.sharding.reads import KNOWN, READ_CLOCK, read_keys
from ostraka.sharding.remote_steps import QUERY_NUMBERS, Action, decode_result
from ostraka.sharding.reservations import wait_in_order
from ostraka.sharding.routing import owner_of
from ostraka.sharding.steps import Propose, Released, RunQuery
from ostraka.transport.peers import wire

from .held_lock import LOCK, TXN
from .spread import LEDGER, MIDDLE, NODES, RIGHT, step

pytestmark = pytest.mark.medium


def lag(cluster, node, group):
    """Let a replica get no messages of its group."""
    held = cluster.frames.hold
    cluster.frames.hold = lambda sender, to, frame: (
        held(sender, to, frame) or (to == node and getattr(frame, "group", 0) == group)
    )


def only_reach(cluster, caller, callee):
    """Let a node's calls reach only one node."""
    held = cluster.frames.hold
    cluster.frames.hold = lambda sender, to, frame: (
        held(sender, to, frame) or (sender == caller and to != callee and isinstance(frame, wire.Calls))
    )
    for node in cluster.nodes:
        cluster.nodes[caller].host.links.calls.link_down(node)
    cluster.nodes[caller].host.links.calls.to(callee).ask_for_nonce()
    cluster.pause(1)


def test_a_node_without_replicas_reads_writes_and_compacts(cluster):
    coordinator = cluster.at(5).coordinator
    assert not cluster.at(5).groups
    cluster.put(1, b"k", bytes(100_000))
    assert cluster.run(5, coordinator.execute(c.Put(b"k", b"1", prev_kv=True))).previous.value == bytes(100_000)
    done = cluster.run(5, coordinator.execute(c.Txn((), (c.DeleteRange(b"a", b"l"), c.Put(b"y", b"2")))))
    assert [each.key for each in cluster.run(5, coordinator.read(c.Range(b"\0", b"\0"))).kvs] == [b"x", b"y"]
    cluster.run(5, coordinator.compact(done.revision))
    assert "compacted" in cluster.run(5, coordinator.read(c.Range(b"x"), done.revision - 1)).message


def test_the_leader_of_the_ledger_cleans_up_a_group_on_other_nodes(cluster):
    prepared = cluster.run(5, step(LOCK))
    cluster.run(5, step(Propose(LEDGER, Decide(TXN, ((MIDDLE, prepared.index),)))))
    replica = cluster.at(2).groups[MIDDLE]
    assert replica.query(ListPrepared()) and MIDDLE not in cluster.at(1).groups
    cluster.until(lambda: not replica.query(ListPrepared()))
    assert cluster.get(5, b"k") == b"locked"


@pytest.mark.slow
@pytest.mark.parametrize("is_ended", [True, False])
def test_a_node_without_replicas_waits_until_a_reservation_ends_or_expires(cluster, is_ended):
    def reserve(node, name):
        return wait_in_order(cluster.at(node).coordinator, c.ReserveKeys(name, 1, ((b"k", b""),), (b"k",)), [b"k"], 0)

    cluster.run(1, reserve(1, b"holder"))
    granted = cluster.launch(5, reserve(5, b"next"))
    cluster.put(1, b"k", b"new")
    cluster.pause(100)
    assert not granted
    if is_ended:
        cluster.run(1, step(Propose(LEDGER, c.ReserveKeys(b"holder", 0, (), ()))))
    cluster.pause(100 if is_ended else 2000)
    assert granted[0].pairs[0].value == b"new"


def test_a_lagging_replica_waits_for_what_the_node_has_seen(cluster):
    lag(cluster, 4, MIDDLE)
    cluster.run(5, step(LOCK))
    only_reach(cluster, 5, 4)
    asked = cluster.launch(5, step(RunQuery(MIDDLE, HasLocks(TXN))))
    cluster.pause(10)
    cluster.frames.release()
    assert cluster.until(lambda: asked) == [True]


def test_a_lagging_replica_waits_for_what_a_former_local_one_has_shown(cluster):
    lag(cluster, 4, MIDDLE)
    cluster.run(3, step(LOCK))
    cluster.at(3).remove_replica(MIDDLE)
    only_reach(cluster, 3, 4)
    asked = cluster.launch(3, step(RunQuery(MIDDLE, HasLocks(TXN))))
    cluster.pause(10)
    cluster.frames.release()
    assert cluster.until(lambda: asked) == [True]


def test_a_new_local_replica_waits_for_what_others_have_shown(cluster):
    group = cluster.at(4).groups[MIDDLE]
    cluster.at(4).remove_replica(MIDDLE)
    lag(cluster, 4, MIDDLE)
    cluster.run(4, step(LOCK))
    cluster.at(4).add_replica(group)
    asked = cluster.launch(4, step(RunQuery(MIDDLE, HasLocks(TXN))))
    cluster.frames.release()
    assert cluster.until(lambda: asked) == [True]


@pytest.mark.parametrize("links", ["new", "old"])
def test_a_lagging_replica_waits_for_the_entry_that_the_snapshot_needs(cluster, links):
    """With new links, a node first checks each group. That check waits for the entry, too."""
    only_reach(cluster, 5, 3)
    if links == "old":
        cluster.get(5, b"k")
    lag(cluster, 3, MIDDLE)
    cluster.put(2, b"k", b"new")
    read = cluster.launch(5, cluster.at(5).coordinator.read(c.Range(b"k")))
    cluster.pause(10)
    cluster.frames.release()
    assert cluster.until(lambda: read)[0].kvs[0].value == b"new"


def test_outcomes_come_from_a_ledger_that_is_as_new_as_the_snapshot(cluster):
    lag(cluster, 3, LEDGER)
    prepared = cluster.run(2, step(LOCK))
    outcome = cluster.run(1, step(Propose(LEDGER, Decide(TXN, ((MIDDLE, prepared.index),)))))
    snapshot = cluster.run(5, cluster.at(5).coordinator.snapshot())
    only_reach(cluster, 5, 3)
    asked = cluster.launch(5, step(RunQuery(LEDGER, ReadOutcomes((TXN,)))))
    read = cluster.launch(5, cluster.at(5).coordinator.read(c.Range(b"k"), snapshot.timestamp))
    cluster.pause(10)
    cluster.frames.release()
    assert cluster.until(lambda: asked) == [(outcome,)]
    assert cluster.until(lambda: read)[0].kvs[0].value == b"locked"


def get(cluster):
    """Begin to read a key of `MIDDLE` as a round of gets does."""
    snapshot = cluster.run(5, cluster.at(5).coordinator.snapshot())
    return cluster.launch(5, read_keys(MIDDLE, ReadKeys([b"k"], [snapshot.timestamp], snapshot.needed[MIDDLE])))


def test_gets_ignore_only_locks_after_the_entry_that_the_snapshot_needs(cluster):
    prepared = cluster.run(2, step(LOCK))
    [[[pair]]] = cluster.until(get(cluster).copy)
    assert pair.value == b"0"
    cluster.run(1, step(Propose(LEDGER, Decide(TXN, ((MIDDLE, prepared.index),)))))
    assert cluster.until(get(cluster).copy) == [[None]]


@pytest.mark.slow
def test_gets_go_to_a_replica_in_the_same_zone_unless_it_has_just_failed(cluster):
    links = cluster.nodes[5].host.links
    links.directory.zones = {2: "a", 3: "b", 4: "c", 5: "c"}
    links.calls.to(4).ask_for_nonce()
    lag(cluster, 4, MIDDLE)
    cluster.put(2, b"k", b"new")
    cluster.pause(20)
    for pause in (0, 0, AVOIDING_TIME // MILLISECOND, 0):
        cluster.pause(pause)
        [[[pair]]] = cluster.until(get(cluster).copy)
        assert pair.value == b"new"
        cluster.frames.release()
    frames = [(to, frame) for sender, to, frame in cluster.calls if sender == 5 and isinstance(frame, wire.Calls)]
    assert [to for to, frame in frames for _, group, _ in frame.calls if group == MIDDLE] == [4, 2, 2, 2, 4]


def test_a_proposal_whose_connection_breaks_has_an_unknown_outcome(cluster):
    cluster.frames.hold = lambda sender, to, frame: isinstance(frame, wire.Replies)
    proposed = cluster.launch(5, step(LOCK))
    cluster.pause(20)
    cluster.disconnect(5)
    assert type(cluster.until(lambda: proposed)[0]) is OutcomeUnknown
    assert cluster.at(2).groups[MIDDLE].query(HasLocks(TXN))


@pytest.mark.slow
def test_a_proposal_that_has_not_left_is_never_executed(cluster):
    cluster.disconnect(5)
    with pytest.raises(NotExecuted, match="no replica of the group 3 can serve: none can be reached"):
        cluster.run(5, step(LOCK))
    cluster.connect(5)
    cluster.pause(200)
    assert not cluster.at(2).groups[MIDDLE].query(HasLocks(TXN))


def test_the_readers_of_a_turn_share_a_snapshot_and_a_frame_for_each_node(cluster):
    reads = [cluster.launch(5, cluster.at(5).coordinator.read(c.Range(key))) for key in (b"k", b"x") * 50]
    cluster.until(lambda: all(reads))
    assert [each.action for group, each in cluster.steps_of(5) if group == LEDGER] == [Action.READ_INDEX]
    assert [to for sender, to, _ in cluster.calls if sender == 5] == [1, 2, 3]


def test_a_reader_shares_no_read_index_that_has_left(cluster):
    cluster.frames.hold = lambda sender, to, frame: to == 5
    cluster.launch(5, cluster.at(5).coordinator.snapshot())
    cluster.pause(10)
    revision = cluster.put(1, b"a", b"new").revision
    later = cluster.launch(5, cluster.at(5).coordinator.snapshot())
    cluster.frames.release()
    assert cluster.until(lambda: later)[0].timestamp >= revision


def test_the_range_map_travels_only_after_a_change(cluster):
    cluster.run(1, cluster.at(1).coordinator.change_ranges(Split(b"boundary")))
    for _ in range(3):
        cluster.put(5, b"k", b"1")
        assert len(cluster.run(5, cluster.at(5).coordinator.snapshot()).ranges) == 4
    results = [decode_result(each) for _, to, frame in cluster.calls if to == 5 for _, each in frame.answers]
    assert sum(b"boundary" in each.snapshot for each in results) == 1


def test_the_revision_at_which_watches_begin_includes_all_that_the_node_has_shown(cluster):
    cluster.run(1, cluster.at(1).coordinator.change_ranges(Split(b"boundary")))
    assert cluster.put(5, b"a", b"1").revision <= cluster.at(5).revision
    revision = cluster.put(2, b"a", b"2").revision
    cluster.at(2).remove_replica(LEDGER)
    assert cluster.at(2).revision >= revision


def test_a_kept_snapshot_expires(cluster):
    revision = cluster.put(1, b"a", b"new").revision
    cluster.pause(100)
    assert cluster.run(5, step(RunQuery(LEDGER, READ_CLOCK))).timestamp >= revision


def test_a_compaction_after_the_kept_snapshot_fails_no_read_without_a_revision(cluster):
    cluster.get(5, b"k")
    revision = cluster.put(1, b"k", b"new").revision
    cluster.run(1, cluster.at(1).coordinator.compact(revision))
    assert cluster.at(5).snapshot_now().timestamp < revision
    found = cluster.run(5, cluster.at(5).coordinator.read(c.Range(b"k"), KNOWN))
    assert found.kvs[0].mod_revision == revision <= found.revision


def test_a_step_goes_on_elsewhere_if_its_replica_vanishes(cluster):
    cluster.run(4, step(LOCK))
    only_reach(cluster, 5, 4)
    waits = [cluster.launch(node, step(Released(MIDDLE, TXN, SECOND))) for node in (4, 5)]
    cluster.pause(10)
    cluster.frames.release()
    cluster.at(4).remove_replica(MIDDLE)
    cluster.pause(10)
    assert not any(waits)
    cluster.run(2, step(Propose(MIDDLE, Resolve(((TXN, 0),)))))
    cluster.until(lambda: all(waits))
    assert waits == [[True], [True]]


@pytest.mark.slow
def test_all_nodes_serve_while_replicas_move_and_a_leader_dies(cluster):
    cluster.replace(LEDGER, 4, 5, 3)
    cluster.replace(MIDDLE, 5, 1, 4)
    for number in range(40):
        if number == 30:
            assert set(cluster.at(5).groups) == {LEDGER, MIDDLE} and not cluster.at(2).groups
            cluster.kill(5)
        cluster.put(1 + number % 4, b"k", b"%d" % number)
        assert cluster.get(1 + number % 3, b"k") == b"%d" % number
        cluster.pause(200)


def test_a_kept_snapshot_outlives_neither_permissions_nor_the_keyspace(cluster):
    coordinator = cluster.at(5).coordinator
    cluster.run(4, require(LEDGER, 7))
    for work in (coordinator.read(c.Range(b"k")), coordinator.execute(c.Put(b"k", b"1"))):
        with pytest.raises(PermissionsChanged):
            cluster.run(5, permitted(LEDGER, 6, work))
    cluster.run(4, close(LEDGER))
    with pytest.raises(NotExecuted, match="deleted"):
        cluster.get(5, b"k")


@pytest.mark.slow
def test_the_balancer_sees_the_writes_of_groups_on_other_nodes(cluster):
    for _ in range(3):
        puts = [
            cluster.launch(5, cluster.at(5).coordinator.execute(c.Put(b"k%d" % n, bytes(20_000)))) for n in range(99)
        ]
        cluster.wait(10)
        assert all(puts)
    assert len(cluster.at(1).ledger.last_snapshot().ranges) > 3


def measure_exactly(cluster):
    """RocksDB estimates sizes from its files, which lack new rows, and still have those that have moved away."""

    def live_size(store, prefix):
        history = sum(len(row) for _, row in store.table(prefix).scan(b"h", b"i"))
        return 2 * history  # The present rows have the same values.

    for node in cluster.nodes.values():
        node.store.live_size = partial(live_size, node.store)


@pytest.mark.slow
def test_no_range_moves_while_a_node_of_the_keyspace_has_no_room(cluster, monkeypatch):
    monkeypatch.setattr(balancing, "ROUNDS_PER_DECISION", 1)
    monkeypatch.setattr(balancing, "MIN_STORED", 1 << 20)
    measure_exactly(cluster)
    cluster.do(c.AddDataGroup(1, 3, (5, 4, 2)))
    cluster.do(c.SetFullNodes((5,)))
    for number in range(30):
        cluster.put(5, b"k%d" % number, bytes(50_000))
    cluster.wait(4)
    assert len(cluster.at(1).ledger.last_snapshot().ranges) == 3
    cluster.do(c.SetFullNodes(()))
    cluster.until(lambda: len(cluster.at(1).ledger.last_snapshot().ranges) > 3)


@pytest.mark.slow
def test_a_new_group_gets_its_share_of_the_stored_data_and_then_nothing_moves(cluster, monkeypatch):
    monkeypatch.setattr(balancing, "MIN_STORED", 1 << 20)
    measure_exactly(cluster)
    for number in range(90):
        cluster.put(5, b"%c%d" % (b"akx"[number % 3], number), bytes(10_000))
    cluster.wait(10)
    cluster.do(c.AddDataGroup(1, 3, (5, 4, 2)))
    cluster.wait(60)
    ranges = cluster.at(1).ledger.last_snapshot().ranges
    pairs = cluster.run(3, cluster.at(3).coordinator.read(c.Range(b"\0", b"\0"))).kvs
    assert len(pairs) == 93 and 12 <= sum(owner_of(ranges, each.key) == RIGHT + 1 for each in pairs) <= 30
    cluster.wait(21)
    assert [each.epoch for each in cluster.at(1).ledger.last_snapshot().ranges] == [each.epoch for each in ranges]


def test_each_query_that_the_source_asks_can_travel():
    asked = set()
    for path in Path(ostraka.__file__).parent.rglob("*.py"):
        if "ostraka.sharding.steps" in (text := path.read_text()):
            calls = [each for each in ast.walk(ast.parse(text)) if isinstance(each, ast.Call)]
            queries = [each.args[1] for each in calls if getattr(each.func, "id", "") in ("RunQuery", "ask")]
            asked |= {ast.unparse(each.func) for each in queries if isinstance(each, ast.Call)}
    assert "ReadOutcomes" in asked and asked <= {each.__name__ for each in QUERY_NUMBERS}


def test_keys_on_the_disk_are_loaded_together_before_another_node_gets_them(cluster):
    loads = []
    prefetcher = SimpleNamespace(
        is_cold=lambda now: True, probe=lambda read: loads.append if len(loads) < 2 else read()
    )
    for node in NODES[MIDDLE]:
        cluster.nodes[node].host.store.prefetcher = prefetcher
    cold = cluster.launch(5, step(RunQuery(MIDDLE, ReadKeys([b"k", b"l"], [1 << 40] * 2, 0))))
    other = cluster.launch(5, step(RunQuery(MIDDLE, HasLocks(TXN))))
    cluster.until(lambda: other)
    for loaded in loads:
        assert not cold
        loaded()
        cluster.pause(5)
    assert len(loads) == 2 and [[pair.value for pair in pairs] for pairs in cold[0]] == [[b"0"], []]
