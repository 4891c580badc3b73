"""Large deletions have the same replies, watches and events in both kinds of keyspace."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.database import results
from ostraka.database.error_messages import RESULTS_TOO_LARGE
from ostraka.model.ids import SECOND
from ostraka.server.monitoring.changes import Changes
from ostraka.server.tasks.sweeper import start_sweeper
from ostraka.sharding.recovery import RESOLVE_TIMEOUT
from ostraka.storage.table.backing import Pinned
from tests.database.deletions.large_deletions import use_small_steps
from tests.server.sharded import ORDERS, ShardedWorld
from tests.server.users import enable

pytestmark = pytest.mark.medium


KV = "/etcdserverpb.KV/"
KEYS = [b"%c%03d" % (letter, number) for letter in b"bx" for number in range(300)]
ALL = {"key": b"b", "range_end": b"y"}
WITH_PREVIOUS = etcd.DeleteRangeRequest(**ALL, prev_kv=True)


@pytest.fixture(params=[{}, ORDERS], ids=["default", "sharded"])
def where(request):
    return request.param


@pytest.fixture
def world(where, monkeypatch):
    """`sizes` has the number of changes of each further entry."""
    use_small_steps(monkeypatch, rows_per_step=100)
    monkeypatch.setattr("ostraka.sharding.groups.deletions.ROWS_PER_ENTRY", 20)
    monkeypatch.setattr("ostraka.server.services.kv.deletions.ROWS_PER_TURN", 200)
    world = ShardedWorld()
    for first in range(0, len(KEYS), 100):
        puts = [{"request_put": {"key": key, "value": key}} for key in KEYS[first : first + 100]]
        world.decided(KV + "Txn", etcd.TxnRequest(success=puts), **where)
    world.settle()
    start_sweeper(world.host, world.group)
    world.sizes = []
    for group in (world.group, *world.local.groups.values()):
        group.observers.append(lambda _, outcome: world.sizes.append(len(outcome.changes)))
    return world


def in_session(world, where):
    client = world.decided("/ostraka.v1.Sessions/Register", etcd.RegisterRequest(nonce=1), **where).client
    return where | {"ostraka-client": str(client), "ostraka-request": "1", "ostraka-acked": "0"}


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_deletion_with_prev_kv_runs_in_steps(world, where, is_nested):
    if is_nested:
        txn = etcd.TxnRequest(success=[{"request_put": {"key": b"a"}}, {"request_delete_range": WITH_PREVIOUS}])
        done = world.decided(KV + "Txn", txn, **where).responses[1].response_delete_range
    else:
        done = world.decided(KV + "DeleteRange", WITH_PREVIOUS, **where)
    world.settle()
    assert (done.deleted, [pair.value for pair in done.prev_kvs]) == (len(KEYS), KEYS) and max(world.sizes) <= 21


@pytest.mark.parametrize("where", [{}])
def test_the_previous_keys_are_one_scan_since_each_would_skip_all_tombstones(world, monkeypatch):
    scans, scan = [], Pinned.scan
    monkeypatch.setattr(Pinned, "scan", lambda self, start, *rest: scans.append(start) or scan(self, start, *rest))
    assert len(world.decided(KV + "DeleteRange", WITH_PREVIOUS).prev_kvs) == len(KEYS)
    assert scans == [b"cb", b"db"]


@pytest.mark.parametrize("where", [ORDERS])
def test_the_groups_take_turns_with_their_steps(world):
    world.sharded(KV + "DeleteRange", etcd.DeleteRangeRequest(**ALL))
    steps = []
    for _ in range(200):
        world.sizes.clear()
        world.local.turn(0)
        steps += [sum(world.sizes)] if any(world.sizes) else []
    assert len(steps) > 10 and max(steps[1:]) == 20 and not any(world.local.locks().values())


def test_a_session_repeats_the_previous_keys(world, where):
    metadata = in_session(world, where)
    first, second = [world.decided(KV + "DeleteRange", WITH_PREVIOUS, **metadata) for _ in range(2)]
    assert first == second and len(first.prev_kvs) == len(KEYS)


def test_too_many_previous_keys_are_refused_before_the_deletion(world, where, monkeypatch):
    monkeypatch.setattr(results, "MAX_RESULT_BYTES", 50_000)
    assert world.end(KV + "DeleteRange", WITH_PREVIOUS, **where)[1] == RESULTS_TOO_LARGE.message
    assert not any(world.sizes)


@pytest.mark.parametrize("where", [{}])
def test_in_a_session_too_many_previous_keys_are_refused_outside_the_log_unless_it_is_a_retry(world, monkeypatch):
    """In the log, each member would measure them in one turn."""
    monkeypatch.setattr(results, "MAX_RESULT_BYTES", 50_000)
    metadata = in_session(world, {})
    applied = world.group.applied
    assert world.end(KV + "DeleteRange", WITH_PREVIOUS, **metadata)[1] == RESULTS_TOO_LARGE.message
    assert world.group.applied == applied

    request = etcd.DeleteRangeRequest(key=b"z", range_end=b"zz", prev_kv=True)
    first = world.decided(KV + "DeleteRange", request, **metadata)
    world.execute(*[c.Put(b"z%d" % number, bytes(30_000)) for number in range(2)])
    assert world.decided(KV + "DeleteRange", request, **metadata) == first


@pytest.mark.parametrize("where", [{}])
def test_a_compaction_during_the_steps_loses_no_previous_key(world):
    outcomes = world.call(KV + "DeleteRange", WITH_PREVIOUS)
    world.clock.run()
    world.engine.decide()
    [deletion] = world.group.query(c.ListDeletions())
    world.execute(c.Put(KEYS[-1], b"new"), c.Compact(deletion.revision + 1), *[c.Sweep()] * 20)
    assert [pair.value for pair in etcd.DeleteRangeResponse.FromString(world.finish(outcomes).body).prev_kvs] == KEYS


@pytest.mark.parametrize("where", [ORDERS])
@pytest.mark.parametrize("long", [50, 4000], ids=["in parts", "whole"])
def test_only_the_watches_of_a_sharded_deletion_wait_for_it(world, long, monkeypatch):
    monkeypatch.setattr("ostraka.node.sharding.changes.merging.LONG_REVISION_CHANGES", long)
    inside, beside = [
        world.stream("/etcdserverpb.Watch/Watch", etcd.WatchRequest(create_request=fields), **ORDERS).heard
        for fields in (ALL | {"prev_kv": True}, {"key": b"a"})
    ]
    world.settle()
    world.sharded(KV + "DeleteRange", etcd.DeleteRangeRequest(key=b"b", range_end=b"\0"))
    for key in (b"a", b"a", KEYS[0]):
        world.sharded(KV + "Put", etcd.PutRequest(key=key))
        world.clock.advance(world.clock.time + RESOLVE_TIMEOUT)
    assert len(beside) > 1 and len(inside) == 1 and all(world.local.locks().values())
    world.local.advance(SECOND)
    world.settle()
    assert [each.prev_kv.value for reply in inside for each in reply.events] == [*KEYS, b""]
    assert len(inside[1].events) >= len(KEYS) and sum(len(reply.events) for reply in beside) == 2


def test_a_deletion_of_many_keys_is_an_event_with_its_user_and_revision(world, where):
    changes, events, metadata = Changes(world.member), [], where | {"token": enable(world)}
    world.host.timeline.observers.append(lambda kind, text, _: kind == "deletion" and events.append(text))
    rest = {"key": b"x", "range_end": b"y", "delete": True}
    revisions = [
        world.decided(path, request, **(metadata if where else in_session(world, metadata))).header.revision
        for path, request in (
            (KV + "DeleteRange", etcd.DeleteRangeRequest(key=b"b", range_end=b"b099")),
            (KV + "DeleteRange", etcd.DeleteRangeRequest(key=b"b", range_end=b"b199")),
            (KV + "Txn", etcd.TxnRequest(success=[{"request_delete_range": {"key": b"b", "range_end": b"c"}}])),
            ("/ostraka.v1.Transactions/Commit", etcd.CommitRequest(request=bytes(16), writes=[rest])),
        )
    ]
    world.settle()
    changes.check((), world.group.query(c.ReadStatus()))
    place = "keyspace orders" if where else "default keyspace"
    assert events == [
        f"the user 'root' has deleted {count} keys of the {place} at revision {revision}"
        for count, revision in zip((100, 101, 300), revisions[1:], strict=True)
    ]
