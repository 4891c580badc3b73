"""Calls on a sharded keyspace get the answers of the default keyspace, and what is missing is refused by name."""

from __future__ import annotations

import random
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.api.policies import POLICIES
from ostraka.api.services import KEYSPACE, METHODS
from ostraka.database.commands import CreateKeyspace, ForUser, InKeyspace, Put, RoleRevokePermission, encode
from ostraka.errors import NotLeader, OutcomeUnknown, StorageError, TimedOut
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members, Request
from ostraka.node.sharding.reservations import RESERVATION_TIMEOUT
from ostraka.server.rpc.admission import large_requests
from ostraka.server.rpc.options import OPENING_CHECK_INTERVAL
from ostraka.server.rpc.pipeline import MAX_OPENING_CHECKS, port_router
from ostraka.sharding import read_memory
from ostraka.sharding.groups import shard
from ostraka.sharding.permissions import permitted, require
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import ServerConnection
from tests.server.scripted import ME, OTHER, REQUEST_TIMEOUT, World
from tests.server.sharded import ORDERS, ShardedWorld
from tests.server.sharded_calls import (
    COMMIT,
    COMPACT,
    CREATE,
    DELETE,
    DENIED,
    DESCRIBE,
    GET,
    GRANT,
    LIST,
    PUT,
    RANGE,
    REQUEST_ID,
    RESERVE,
    REVOKE,
    SET,
    TXN,
    WATCH,
    grant_orders,
)
from tests.server.sharded_calls import users as users
from tests.server.sharded_calls import world as world
from tests.server.users import administer
from tests.sharding.local_keyspace import LEDGER

RUN = "/ostraka.v1.Transactions/Run"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
MEMBERS, STATUS = "/etcdserverpb.Cluster/MemberList", "/etcdserverpb.Maintenance/Status"
ROLE = "/etcdserverpb.Auth/RoleGet"


# ---- KV --------------------------------------------------------------------------------------------------------------


def operations(rng, count):
    """Random requests to KV. Some are invalid."""

    def key():
        return rng.choice([b"a", b"b", b"l", b"m", b"x", b"z"])

    def put():
        return etcd.PutRequest(
            key=key(),
            value=b"%d" % rng.randrange(9),
            prev_kv=rng.random() < 0.5,
            ignore_value=rng.random() < 0.1,
        )

    def span():
        start = key()
        return {"key": start, "range_end": rng.choice([b"", b"", b"\0", b"n", start + b"\0"])}

    def read():
        sort = {"sort_order": rng.randrange(3), "sort_target": rng.choice(["KEY", "VALUE", "VERSION"])}
        return etcd.RangeRequest(**span(), **sort, limit=rng.randrange(3), count_only=rng.random() < 0.1)

    def delete():
        return etcd.DeleteRangeRequest(**span(), prev_kv=rng.random() < 0.5)

    def txn():
        def branch():
            chosen = [rng.choice([("put", put), ("range", read), ("delete_range", delete)]) for _ in range(2)]
            return [{f"request_{name}": make()} for name, make in chosen]

        compare = {"key": key(), "target": "VALUE", "result": rng.randrange(4), "value": b"4"}
        return etcd.TxnRequest(compare=[compare], success=branch(), failure=branch())

    for _ in range(count):
        yield rng.choice([(PUT, put), (PUT, put), (RANGE, read), (DELETE, delete), (TXN, txn), (TXN, txn)])


def without_term(answer):
    """The answer without the term, since each group has its own."""
    if isinstance(answer, tuple):
        return answer
    lines = [line for line in str(answer).splitlines() if "raft_term: " not in line]
    return "\n".join(lines)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_requests_get_the_same_answers_as_in_the_default_keyspace(world, seed, monkeypatch):
    monkeypatch.setattr(shard, "MAX_ROWS_TO_READ", 1 + seed)  # Large ranges are read in parts.
    failed = 0
    for path, make in operations(random.Random(seed), 150):
        request = make()
        expected = without_term(world.end(path, request))
        assert without_term(world.sharded(path, request)) == expected, f"{path} {request}"
        failed += isinstance(expected, tuple)
    assert 0 < failed < 75


def test_the_revision_is_that_of_the_keyspace(world):
    put = world.sharded(PUT, SET)
    found = world.sharded(RANGE, GET)
    assert found.kvs[0].mod_revision == found.kvs[0].create_revision == put.header.revision <= found.header.revision
    assert world.end(RANGE, GET).count == 0, "the default keyspace has keys of its own"
    assert world.end(RANGE, GET, **{KEYSPACE: "default"}).count == 0
    later = world.sharded(PUT, etcd.PutRequest(key=b"k", value=b"w"))
    old = world.sharded(RANGE, etcd.RangeRequest(key=b"k", revision=put.header.revision))
    assert old.kvs[0].value == b"v" and later.header.revision > put.header.revision
    future = etcd.RangeRequest(key=b"k", revision=later.header.revision + 99)
    assert world.sharded(RANGE, future) == (
        Status.OUT_OF_RANGE,
        "etcdserver: mvcc: required revision is a future revision",
    )


def test_a_serializable_read_asks_no_other_member(world):
    world.sharded(PUT, SET)
    for group in world.local.groups.values():
        group.read_index = None  # A call of it would fail.
    assert world.sharded(RANGE, etcd.RangeRequest(key=b"k", serializable=True)).kvs[0].value == b"v"
    assert world.sharded(RANGE, GET, **{"ostraka-consistency": "eventual"}).kvs[0].value == b"v"


def test_other_consistency_levels_are_linearizable(world):
    world.sharded(PUT, SET)
    for metadata in ({"ostraka-max-staleness": "1h"}, {"ostraka-consistency": "session"}):
        assert world.sharded(RANGE, GET, **metadata).kvs[0].value == b"v"
    status, text = world.sharded(RANGE, GET, **{"ostraka-consistency": "strong"})
    assert status == Status.INVALID_ARGUMENT and "there is no consistency 'strong'" in text


def test_a_learner_serves_only_reads_that_name_a_level(world):
    world.sharded(PUT, SET)
    world.engine.assume(Members((OTHER,), learners=(ME,)))
    assert world.sharded(RANGE, GET) == world.end(RANGE, GET)
    for level in ("eventual", "linearizable"):
        assert world.sharded(RANGE, GET, **{"ostraka-consistency": level}).kvs[0].value == b"v"


def test_limits_and_full_disks_are_those_of_the_default_keyspace():
    world = ShardedWorld(max_request_bytes=100, max_txn_ops=2)
    large = etcd.PutRequest(key=b"k", value=b"v" * 100)
    many = etcd.TxnRequest(success=[{"request_range": GET}] * 3)
    for path, request in ((PUT, large), (TXN, many), (PUT, etcd.PutRequest(value=b"v")), (RANGE, etcd.RangeRequest())):
        assert world.sharded(path, request) == world.end(path, request)
    world.member.space.full_members = (OTHER,)
    writing = etcd.TxnRequest(success=[{"request_put": SET}])
    commit = etcd.CommitRequest(request=REQUEST_ID, writes=[{"key": b"k"}])
    for path, request in ((PUT, SET), (TXN, writing), (COMMIT, commit)):
        assert world.sharded(path, request) == (Status.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
    assert world.sharded(DELETE, etcd.DeleteRangeRequest(key=b"k")).deleted == 0


def test_the_quota_includes_the_data_of_keyspaces(world):
    world.state_size = 1 << 30
    before = world.member.space.size_in_use()
    world.sharded(PUT, etcd.PutRequest(key=b"k", value=bytes(50_000)))
    assert world.member.space.size_in_use() > before + 50_000


@pytest.mark.parametrize(
    ("error", "status", "text"),
    [
        (OutcomeUnknown("lost"), Status.UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader"),
        (NotLeader("nobody"), Status.UNAVAILABLE, "etcdserver: no leader"),
        (TimedOut("late"), Status.UNAVAILABLE, "ostraka: not executed: late"),
        (StorageError("odd"), Status.UNAVAILABLE, "ostraka: the request may have been executed: odd"),
    ],
)
def test_an_error_says_whether_the_request_may_have_been_executed(world, error, status, text, monkeypatch):
    def run(work, done, abort):
        work.close()
        done(None, error)

    monkeypatch.setattr(world.open["orders"], "run", run)
    found = world.sharded(PUT, SET)
    assert found[0] == status and found[1].startswith(text)


def test_a_call_ends_after_the_servers_timeout(world):
    outcomes = world.call(PUT, SET, **ORDERS)
    assert not outcomes
    world.member.expire_calls(REQUEST_TIMEOUT * 2)
    world.deliver()
    assert (outcomes[0].status, outcomes[0].message) == (Status.UNAVAILABLE, "etcdserver: request timed out")


def test_a_compaction_removes_the_history_of_all_groups(world):
    first = world.sharded(PUT, SET).header.revision
    world.sharded(PUT, etcd.PutRequest(key=b"z", value=b"1"))
    last = world.sharded(PUT, etcd.PutRequest(key=b"k", value=b"w")).header.revision
    assert world.sharded(COMPACT, etcd.CompactionRequest(revision=last)).header.revision >= last
    compacted = (Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
    assert world.sharded(RANGE, etcd.RangeRequest(key=b"k", revision=first)) == compacted
    assert world.sharded(COMPACT, etcd.CompactionRequest(revision=last)) == compacted
    assert world.sharded(RANGE, etcd.RangeRequest(key=b"z", revision=last)).count == 1
    ask = {"key": b"k", "start_revision": first}
    stream = world.stream(WATCH, etcd.WatchRequest(create_request=ask), **ORDERS)
    world.clock.turn()
    world.deliver()
    world.settle()
    assert stream.heard[-1].canceled and stream.heard[-1].compact_revision == last


def test_a_too_large_range_is_refused_with_advice(world, monkeypatch):
    monkeypatch.setattr(shard, "MAX_ROWS_TO_READ", 1)
    monkeypatch.setattr(read_memory, "MAX_READ_BYTES", 400)
    for key in b"abcde":
        world.sharded(PUT, etcd.PutRequest(key=bytes([key]), value=b"v" * 6))
    query = etcd.RangeRequest(key=b"a", range_end=b"m")
    status, text = world.sharded(RANGE, query)
    assert status == Status.RESOURCE_EXHAUSTED and "ask with a limit" in text
    query.limit = 1
    assert world.sharded(RANGE, query).count == 5


# ---- What is missing -------------------------------------------------------------------------------------------------


def test_every_method_is_sharded_or_refused_or_for_the_whole_cluster(world):
    kinds = {"sharded": [], "refused": [], "cluster": []}
    for path, method in METHODS.items():
        if path.startswith("/grpc.") or path == WATCH:  # Reflection and health are not about data.
            continue
        if method.client_streaming:
            stream = world.stream(path, **ORDERS)
            refused = stream.outcome is not None and stream.outcome.status == Status.UNIMPLEMENTED
            text = stream.outcome.message if stream.outcome else ""
        else:
            found = world.end(path, method.request(), **{KEYSPACE: "nothing"})
            refused, text = (found[0] == Status.UNIMPLEMENTED, found[1]) if isinstance(found, tuple) else (False, "")
            if "no sharded keyspace 'nothing'" in text:
                kinds["sharded"].append(path)
                continue
        if refused:
            assert "sharded" in text and "PBFT" in text, text
        kinds["refused" if refused else "cluster"].append(path)
    assert {PUT, RANGE, DELETE, TXN, COMPACT, COMMIT, RESERVE, SNAPSHOT, GRANT, REVOKE} < {*kinds["sharded"]}
    declared = {path for path, policy in POLICIES.items() if policy.scope == "keyspace"}
    declared |= {f"/etcdserverpb.Auth/Role{verb}Permission" for verb in ("Grant", "Revoke")}  # Their handlers find it.
    assert {*kinds["sharded"]} == {path for path in declared if not METHODS[path].client_streaming}
    assert len(kinds["sharded"]) >= 30 and sum(".Mirror/" in path for path in kinds["sharded"]) == 2
    assert {path.split("/")[1] for path in kinds["refused"]} == {"ostraka.v1.Signed"}
    assert STATUS in kinds["cluster"] and MEMBERS in kinds["cluster"]


def test_an_unknown_keyspace_is_refused_with_the_names_that_exist(world):
    status, text = World().refused(PUT, SET, **{KEYSPACE: "odrers"})
    assert status == Status.NOT_FOUND and "there are none yet" in text and "keyspace create" in text
    status, text = world.end(PUT, SET, **{KEYSPACE: "odrers"})
    assert status == Status.NOT_FOUND and "the sharded keyspaces are orders" in text


def test_a_keyspace_that_this_member_does_not_know_yet_is_found_after_a_read_index(world):
    outcomes = world.call(PUT, SET, **{KEYSPACE: "new"})
    assert not outcomes and world.engine.reads
    world.execute(CreateKeyspace("new", 1, (), (ME,)))
    assert world.finish(outcomes).status == Status.OK


def test_calls_wait_until_a_new_keyspace_is_open(world):
    opened = world.open.pop("orders")
    outcomes, late = world.call(PUT, SET, **ORDERS), world.call(PUT, SET, **ORDERS)
    world.clock.pass_time(OPENING_CHECK_INTERVAL)
    assert not outcomes
    world.open["orders"] = opened
    world.clock.pass_time(OPENING_CHECK_INTERVAL)
    assert world.finish(outcomes).status == world.finish(late).status == Status.OK
    world.open.clear()
    outcomes = world.call(PUT, SET, **ORDERS)
    for _ in range(MAX_OPENING_CHECKS + 1):
        world.clock.pass_time(OPENING_CHECK_INTERVAL)
    assert world.finish(outcomes).message == "etcdserver: no leader"


# ---- Users -----------------------------------------------------------------------------------------------------------


def test_a_permission_counts_only_in_its_keyspace(world, users):
    root, ann = users
    put = etcd.PutRequest(key=b"a")
    assert world.sharded(PUT, put, token=ann) == DENIED
    grant_orders(world, b"k", b"p", root)
    assert world.sharded(PUT, put, token=ann) == world.end(PUT, SET, token=ann) == DENIED
    assert world.sharded(PUT, SET, token=ann).header.revision and world.end(PUT, put, token=ann).header.revision
    roles = [world.decided(ROLE, etcd.AuthRoleGetRequest(role="ab"), token=ann, **where) for where in ({}, ORDERS)]
    assert [[(each.key, each.range_end) for each in role.perm] for role in roles] == [[(b"a", b"c")], [(b"k", b"p")]]
    revoke = etcd.AuthRoleRevokePermissionRequest(role="ab", key=b"k", range_end=b"p")
    assert world.sharded(REVOKE, revoke, token=root).header.revision
    assert world.sharded(RANGE, GET, token=ann) == DENIED and world.sharded(RANGE, GET, token=root).count == 1


def test_users_without_permissions_can_not_find_out_which_keyspaces_exist(world, users):
    _, ann = users
    for path in (PUT, RANGE, TXN, COMPACT, COMMIT, SNAPSHOT):
        request = METHODS[path].request()
        assert world.sharded(path, request, token=ann) == DENIED
        assert world.end(path, request, token=ann, **{KEYSPACE: "typo"}) == DENIED
        assert world.sharded(path, request)[1] == "etcdserver: user name is empty"
        assert world.sharded(path, request, token="wrong")[0] == Status.UNAUTHENTICATED
    for name in ("orders", "typo"):
        stream = world.stream(WATCH, token=ann, **{KEYSPACE: name})
        world.settle()
        assert (stream.outcome.status, stream.outcome.message) == DENIED


def test_transactions_need_the_permissions_for_all_that_they_read_and_write(world, users):
    root, ann = users
    grant_orders(world, b"k", b"p", root)
    inside, outside = {"key": b"k"}, {"key": b"a"}
    for number, (seen, written) in enumerate(
        (([outside], [inside]), ([inside], [outside]), ([], []), ([inside], [inside]))
    ):
        commit = etcd.CommitRequest(revision=1, request=b"%016d" % number, reads=seen, writes=written)
        reserve = etcd.ReserveRequest(request=b"%016d" % number, reads=seen, writes=[each["key"] for each in written])
        queued = etcd.ReserveRequest(without_locks=True)
        queued.MergeFrom(reserve)
        for path, request in ((COMMIT, commit), (RESERVE, queued), (RESERVE, reserve)):
            assert (world.sharded(path, request, token=ann) == DENIED) == (outside in seen + written)
    delete = {"key": b"k", "range_end": b"q", "delete": True}
    assert world.sharded(COMMIT, etcd.CommitRequest(request=REQUEST_ID, writes=[delete]), token=ann) == DENIED
    for path, request in ((COMPACT, etcd.CompactionRequest(revision=2)), (SNAPSHOT, etcd.SnapshotRequest())):
        assert world.sharded(path, request, token=ann) == DENIED, "these concern all keys"


@pytest.mark.parametrize("where", [{}, ORDERS])
def test_a_reservation_brings_only_small_values_that_its_user_may_still_read(world, users, where):
    root, ann = users
    grant_orders(world, b"a", b"c", root)
    for key, value in ((b"a", b"secret"), (b"b", bytes(5000))):
        world.decided(PUT, etcd.PutRequest(key=key, value=value), token=ann, **where)
    reads = [{"key": b"a"}, {"key": b"absent"}, {"key": b"b"}]
    first, second = (
        etcd.ReserveRequest(request=name * 16, reads=reads, writes=[b"a"], without_locks=True) for name in (b"1", b"2")
    )
    held = world.decided(RESERVE, first, token=root, **where)
    assert [pair.value for pair in held.kvs] == [b"secret"]
    waiting = world.call(RESERVE, second, token=ann, **where)
    world.decided(PUT, SET, token=root, **where)
    revoke = etcd.AuthRoleRevokePermissionRequest(role="ab", key=b"a", range_end=b"c")
    world.decided(REVOKE, revoke, token=root, **where)
    assert not waiting
    if where:
        world.decided(
            COMMIT, etcd.CommitRequest(request=first.request, reservation=held.reservation), token=root, **where
        )
    else:
        world.clock.pass_time(RESERVATION_TIMEOUT)
    assert b"secret" not in (world.finish(waiting).body or b"")


def test_a_repeated_commit_is_confirmed_although_its_user_has_lost_the_permission(world, users):
    """Otherwise the client, which had no answer, would believe that nothing was written."""
    root, ann = users
    grant_orders(world, b"k", b"p", root)
    done, other = (etcd.CommitRequest(request=name * 16, writes=[{"key": b"k"}]) for name in (b"1", b"2"))
    first = world.sharded(COMMIT, done, token=ann)
    administer(world, "UserRevokeRole", root, name="ann", role="ab")
    grant_orders(world, b"x", token=root)
    assert world.sharded(COMMIT, other, token=ann) == DENIED
    administer(world, "UserGrantRole", root, user="ann", role="ab")
    revoke = etcd.AuthRoleRevokePermissionRequest(role="ab", key=b"k", range_end=b"p")
    assert world.sharded(REVOKE, revoke, token=root).header.revision
    assert world.sharded(COMMIT, done, token=ann) == first
    assert world.sharded(COMMIT, other, token=ann) == DENIED


def test_a_member_that_lags_checks_the_permissions_again(world, users):
    """Another member has revoked the permission, and acknowledged that. This one has not applied the entry yet."""
    root, ann = users
    grant_orders(world, b"k", b"p", root)
    world.sharded(PUT, SET, token=root)
    revoke = InKeyspace("orders", RoleRevokePermission("ab", b"k", b"p"))
    version = world.member.access.state.version
    for path, request in (
        (PUT, SET),
        (RANGE, GET),
        (COMMIT, etcd.CommitRequest(request=REQUEST_ID, reads=[{"key": b"k"}], revision=2, writes=[{"key": b"l"}])),
    ):
        world.local.run(require(LEDGER, version + 2))
        outcomes = world.call(path, request, token=ann, **ORDERS)
        world.group.propose(Request(encode(ForUser("root", 99, revoke))), lambda reply, error: None)
        found = world.finish(outcomes)
        assert (found.status, found.message) == DENIED, path
        grant_orders(world, b"k", b"p", root)
        version = world.member.access.state.version
    assert world.sharded(RANGE, GET, token=root).kvs[0].version == 1


# ---- Watches ---------------------------------------------------------------------------------------------------------


def watch(world, **metadata):
    """Watch all keys with their previous values. Returns the stream."""
    ask = etcd.WatchRequest(create_request={"key": b"\0", "range_end": b"\0", "prev_kv": True})
    return world.stream(WATCH, ask, **ORDERS, **metadata)


def events(stream):
    """All events so far: revision, key, value or None, previous value or None."""
    return [
        (
            event.kv.mod_revision,
            event.kv.key,
            None if event.type else event.kv.value,
            event.prev_kv.value if event.HasField("prev_kv") else None,
        )
        for reply in stream.heard
        for event in reply.events
    ]


def let_events_arrive(world):
    for _ in range(10):
        world.local.turn()
        world.clock.turn()
        world.deliver()


def test_a_watch_shows_each_transaction_whole_and_can_be_resumed(world):
    world.sharded(PUT, etcd.PutRequest(key=b"a", value=b"0"))
    stream = watch(world)
    assert stream.heard[0].created
    put = world.sharded(PUT, etcd.PutRequest(key=b"x", value=b"1")).header.revision
    writes = [{"key": b"a", "value": b"2"}, {"key": b"x", "delete": True}]
    done = world.sharded(COMMIT, etcd.CommitRequest(request=REQUEST_ID, writes=writes)).header.revision
    let_events_arrive(world)
    expected = [(put, b"x", b"1", None), (done, b"a", b"2", b"0"), (done, b"x", None, b"1")]
    assert events(stream) == expected
    assert [{event.kv.mod_revision for event in reply.events} for reply in stream.heard if reply.events][-1] >= {done}
    ask = {"key": b"\0", "range_end": b"\0", "prev_kv": True, "start_revision": put}
    resumed = world.stream(WATCH, etcd.WatchRequest(create_request=ask), **ORDERS)
    world.clock.turn()
    world.deliver()
    world.settle()
    assert events(resumed) == expected


def test_a_watch_needs_an_existing_keyspace(world):
    stream = world.stream(WATCH, **{KEYSPACE: "typo"})
    world.engine.decide()
    world.deliver()
    assert stream.outcome.status == Status.NOT_FOUND


def test_events_wait_until_the_member_knows_the_newest_permissions(world, users):
    """A member that lags must not show new data to users who have lost the permission meanwhile."""
    root, ann = users
    grant_orders(world, b"k", b"p", root)
    ask = etcd.WatchRequest(create_request={"key": b"k"})
    stream = world.stream(WATCH, ask, token=ann, **ORDERS)
    world.settle()
    newer = world.member.access.state.version + 2
    world.local.run(require(LEDGER, newer))
    world.local.run(permitted(LEDGER, newer, world.local.coordinator.execute(Put(b"k", b"secret"))))
    let_events_arrive(world)
    assert stream.heard[0].created and len(stream.heard) == 1
    revoke = InKeyspace("orders", RoleRevokePermission("ab", b"k", b"p"))
    world.group.propose(Request(encode(ForUser("root", 99, revoke))), lambda reply, error: None)
    world.settle()
    assert stream.heard[-1].canceled and "permission denied" in stream.heard[-1].cancel_reason
    assert not events(stream)


def test_watches_of_a_deleted_keyspace_end(world):
    stream, [orders] = watch(world), world.open.values()
    for tell in orders.on_deleted:
        tell()
    world.deliver()
    assert (stream.outcome.status, stream.outcome.message) == (
        Status.NOT_FOUND,
        "ostraka: the keyspace orders was deleted",
    )
    administer(world, "UserAdd", name="ann", password="p")  # The ended watches are not told about it.
    assert watch(world).heard[0].created


# ---- Transactions ----------------------------------------------------------------------------------------------------


def test_a_commit_writes_keys_of_several_groups_unless_what_it_has_read_was_changed(world):
    world.sharded(PUT, etcd.PutRequest(key=b"alice", value=b"100"))
    start = world.sharded(RANGE, etcd.RangeRequest(key=b"alice")).header.revision
    commit = etcd.CommitRequest(
        revision=start,
        request=REQUEST_ID,
        reads=[{"key": b"alice"}, {"key": b"zoe", "range_end": b"\0"}],
        writes=[{"key": b"alice", "value": b"70"}, {"key": b"zoe", "value": b"30"}, {"key": b"x", "delete": True}],
    )
    done = world.sharded(COMMIT, commit)
    found = world.sharded(RANGE, etcd.RangeRequest(key=b"\0", range_end=b"\0"))
    assert [(pair.key, pair.value) for pair in found.kvs] == [(b"alice", b"70"), (b"zoe", b"30")]
    assert {pair.mod_revision for pair in found.kvs} == {done.header.revision}
    assert world.sharded(COMMIT, commit).header.revision == done.header.revision, "it is executed once"
    commit.request = REQUEST_ID[::-1]
    status, text = world.sharded(COMMIT, commit)
    assert status == Status.ABORTED and "alice" in text and "run it again" in text


def test_a_commit_without_reads_needs_no_revision(world):
    clear = etcd.CommitRequest(
        request=REQUEST_ID, writes=[{"key": b"b", "delete": True, "range_end": b"z"}, {"key": b"n", "value": b"new"}]
    )
    for key in (b"a", b"c", b"x"):
        world.sharded(PUT, etcd.PutRequest(key=key))
    world.sharded(COMMIT, clear)
    found = world.sharded(RANGE, etcd.RangeRequest(key=b"\0", range_end=b"\0"))
    assert [pair.key for pair in found.kvs] == [b"a", b"n"]


@pytest.mark.parametrize(
    ("commit", "text"),
    [
        ({"request": b"short"}, "a random id of 16 bytes"),
        ({"request": REQUEST_ID, "revision": -1}, "negative"),
        ({"request": REQUEST_ID, "reads": [{"key": b"k"}]}, "needs the revision of its first read"),
        ({"request": REQUEST_ID, "writes": [{"value": b"v"}]}, "etcdserver: key is not provided"),
    ],
)
def test_an_invalid_commit_is_refused(world, commit, text):
    status, message = world.sharded(COMMIT, etcd.CommitRequest(**commit))
    assert status == Status.INVALID_ARGUMENT and text in message


def test_a_transaction_can_lock_its_keys_before_it_reads_them(world):
    held = world.sharded(RESERVE, etcd.ReserveRequest(request=REQUEST_ID, reads=[{"key": b"a"}], writes=[b"z"]))
    groups = world.end(DESCRIBE, etcd.KeyspaceDescribeRequest(name="orders")).groups
    listed = [(each.revision, each.member) for group in groups for each in group.transactions]
    assert listed and set(listed) == {(listed[0][0], 0)}, "the description has the open reservation"
    commit = etcd.CommitRequest(
        revision=held.header.revision,
        request=REQUEST_ID,
        reads=[{"key": b"a"}],
        writes=[{"key": b"z"}],
        reservation=held.reservation,
    )
    assert world.sharded(COMMIT, commit).header.revision > held.header.revision
    status, text = world.sharded(RESERVE, etcd.ReserveRequest(request=REQUEST_ID, writes=[b""]))
    assert (status, text) == (Status.INVALID_ARGUMENT, "etcdserver: key is not provided")


def test_a_stream_for_transactions_answers_reads_and_commits_in_order(world):
    written = world.sharded(PUT, SET).header.revision
    commit = {"revision": written, "request": REQUEST_ID, "reads": [{"key": b"k"}], "writes": [{"key": b"k"}]}
    late = commit | {"request": REQUEST_ID[::-1]}
    steps = [{"range": GET}, {"commit": commit}, {"commit": late}, {"commit": {}}, {"range": GET}]
    stream = world.stream(RUN, *[etcd.RunRequest(**step) for step in steps], **ORDERS)
    stream.call.half_close()
    world.settle()
    read, committed, conflict, invalid, again = stream.heard
    assert read.range.kvs[0].mod_revision == written < committed.commit.header.revision
    assert conflict.error.code == Status.ABORTED and "was changed" in conflict.error.message
    assert invalid.error.code == Status.INVALID_ARGUMENT
    assert again.range.kvs[0].mod_revision == committed.commit.header.revision
    assert stream.outcome.status == Status.OK


def test_large_commits_on_streams_wait_for_other_large_requests(world, monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 20_000)
    world.server.on_large_request = world.member.gates.large_requests.handle

    def large_commit(number: int) -> Any:
        write = {"key": b"%d" % number, "value": bytes(20_000)}
        return etcd.RunRequest(commit={"request": b"%d" % number * 16, "writes": [write]})

    streams = [world.stream(RUN, large_commit(number), **ORDERS) for number in range(4)]
    stats = world.member.stats_of(COMMIT)
    assert stats.started == 1
    streams[0].call.cancel()
    streams[1].call.cancel()
    world.deliver()
    world.clock.turn()
    assert stats.started == 2, "the third one begins, since the first two are canceled"
    small = world.stream(RUN, etcd.RunRequest(commit={"request": b"s" * 16, "writes": [{"key": b"s"}]}), **ORDERS)
    assert stats.started == 3, "small ones don't wait"
    for _ in range(2):
        world.settle()
    assert all(stream.heard[0].commit.header.revision for stream in (*streams[2:], small))


def test_a_stream_for_transactions_ends_with_a_reason(world):
    invalid = world.stream(RUN, etcd.RunRequest(), **ORDERS)
    assert invalid.outcome.status == Status.INVALID_ARGUMENT and "neither" in invalid.outcome.message
    stopped = world.stream(RUN, etcd.RunRequest(range=GET), **ORDERS)
    world.member.stop()
    world.settle()
    assert stopped.outcome.status == Status.UNAVAILABLE
    cancelled = world.stream(RUN, etcd.RunRequest(range=GET), **ORDERS)
    cancelled.call.cancel()
    world.settle()
    assert not cancelled.heard


def test_the_timeout_of_a_request_on_a_stream_begins_after_the_response_to_the_one_before(world):
    steps = [etcd.RunRequest(commit={"request": each * 16, "writes": [{"key": b"k"}]}) for each in (b"1", b"2")]
    stream = world.stream(RUN, *steps, **ORDERS)
    world.clock.time = REQUEST_TIMEOUT
    for _ in range(2):
        world.member.expire_calls(REQUEST_TIMEOUT)
        world.deliver()
    assert [each.error.code for each in stream.heard] == [Status.UNAVAILABLE]
    world.settle()
    assert stream.heard[1].commit.header.revision


def test_the_timeout_of_a_large_request_begins_after_it_has_waited(world, monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 20_000)
    world.server.on_large_request = world.member.gates.large_requests.handle
    write = {"key": b"k", "value": bytes(20_000)}
    steps = [etcd.RunRequest(commit={"request": each * 16, "writes": [write]}) for each in (b"1", b"2")]
    first, second = [world.stream(RUN, step, **ORDERS) for step in steps]
    world.clock.time = REQUEST_TIMEOUT
    for _ in range(2):
        world.member.expire_calls(REQUEST_TIMEOUT)
        world.clock.turn()
    world.settle()
    assert first.heard[0].error.code == Status.UNAVAILABLE
    assert second.heard[0].commit.header.revision


def test_a_stream_ends_if_its_keyspace_was_deleted(world):
    """A new keyspace may have the same name."""
    stream, [orders] = world.stream(RUN, **ORDERS), world.open.values()
    orders.is_deleted = True
    stream.call.send(etcd.RunRequest(range=GET).SerializeToString())
    world.deliver()
    assert stream.outcome.status == Status.NOT_FOUND and "was deleted" in stream.outcome.message


def test_only_the_default_keyspace_adds_and_a_repeated_number_on_its_stream_adds_once(world):
    def adding(number):
        writes = [etcd.Write(key=b"n", add=True, amount=5)]
        return etcd.CommitRequest(request=REQUEST_ID, writes=writes, number=number)

    assert world.end(COMMIT, adding(0), **ORDERS)[0] == Status.UNIMPLEMENTED
    client = world.decided("/ostraka.v1.Sessions/Register", etcd.RegisterRequest()).client
    session = {"ostraka-client": str(client), "ostraka-request": "1", "ostraka-acked": "0"}
    commits = [etcd.RunRequest(commit=adding(number)) for number in (0, 1, 1, 2)]
    stream = world.stream(RUN, *commits, etcd.RunRequest(range=etcd.RangeRequest(key=b"n")), **session)
    for _ in commits:
        world.settle()
    assert "positive number" in stream.heard[0].error.message and stream.heard[4].range.kvs[0].value == b"10"


def test_a_commit_needs_a_sharded_keyspace_or_a_session(world):
    for metadata in ({}, {KEYSPACE: "default"}):
        status, text = world.end(COMMIT, etcd.CommitRequest(request=REQUEST_ID), **metadata)
        assert status == Status.INVALID_ARGUMENT and "names no sharded keyspace" in text


# ---- Keyspaces -------------------------------------------------------------------------------------------------------


def test_keyspaces_are_created_and_listed(world):
    created = world.end(CREATE, etcd.KeyspaceCreateRequest(name="logs", sharded=True, data_groups=3, splits=[b"m"]))
    assert (created.keyspace.name, created.keyspace.data_groups) == ("logs", 3)
    world.end(CREATE, etcd.KeyspaceCreateRequest(name="archive", sharded=True))
    listed = world.end(LIST, etcd.KeyspaceListRequest()).keyspaces
    assert [(each.name, each.data_groups) for each in listed] == [("archive", 2), ("logs", 3), ("orders", 2)]
    status, text = world.end(CREATE, etcd.KeyspaceCreateRequest(name="logs", sharded=True))
    assert status == Status.FAILED_PRECONDITION and "exists already" in text
    status, text = world.end(CREATE, etcd.KeyspaceCreateRequest(name="plain"))
    assert status == Status.INVALID_ARGUMENT and "set the field sharded" in text


def test_pbft_refuses_sharded_keyspaces():
    world = World(byzantine=True)
    for path, request in (
        (CREATE, etcd.KeyspaceCreateRequest(name="logs", sharded=True)),
        ("/ostraka.v1.Keyspaces/Delete", etcd.KeyspaceDeleteRequest(name="logs")),
    ):
        refused = world.settled(path, request)
        assert refused.status == Status.UNIMPLEMENTED and "PBFT" in refused.message


def test_a_description_has_groups_leaders_and_ranges(world):
    found = world.end(DESCRIBE, etcd.KeyspaceDescribeRequest(name="orders"))
    assert [(each.id, each.ledger, each.leader) for each in found.groups] == [(2, True, ME), (3, False, ME)]
    assert [(each.key, each.range_end, each.group) for each in found.ranges] == [(b"", b"m", 2), (b"m", b"", 3)]
    assert world.end(DESCRIBE, etcd.KeyspaceDescribeRequest(name="x"))[0] == Status.NOT_FOUND


def ranges(world):
    """The first key and the group of each range."""
    found = world.end(DESCRIBE, etcd.KeyspaceDescribeRequest(name="orders"))
    return [(each.key, each.group) for each in found.ranges]


def test_ranges_are_split_moved_and_merged_while_they_are_watched(world):
    split, merge, move = (f"/ostraka.v1.Keyspaces/{name}" for name in ("Split", "Merge", "Move"))
    stream = watch(world)
    first = world.sharded(PUT, etcd.PutRequest(key=b"c", value=b"1")).header.revision
    world.end(split, etcd.KeyspaceSplitRequest(name="orders", key=b"b"))
    assert ranges(world) == [(b"", 2), (b"b", 2), (b"m", 3)]
    world.end(move, etcd.KeyspaceMoveRequest(name="orders", key=b"b", group=3))
    for _ in range(200):
        if ranges(world) == [(b"", 2), (b"b", 3), (b"m", 3)]:
            break
        world.local.run(world.local.coordinator.tidy())
    last = world.sharded(PUT, etcd.PutRequest(key=b"c", value=b"2")).header.revision
    let_events_arrive(world)
    assert events(stream) == [(first, b"c", b"1", None), (last, b"c", b"2", b"1")]
    for path, request, text in (
        (move, etcd.KeyspaceMoveRequest(name="orders", key=b"x", group=2), "no range begins with b'x'"),
        (move, etcd.KeyspaceMoveRequest(name="orders", key=b"m", group=9), "give one of 2, 3"),
        (merge, etcd.KeyspaceMergeRequest(name="orders", key=b"b"), "ostraka: the ranges have different owners"),
    ):
        status, message = world.end(path, request)
        assert status == Status.FAILED_PRECONDITION and text in message and "nothing was done" in message, message


# ---- A port of its own -----------------------------------------------------------------------------------------------


def test_the_port_of_a_keyspace_names_it_in_each_call(world):
    world.server = ServerConnection(port_router(world.member, world.router, "orders"), lambda: None, 0)
    world.end(PUT, SET)
    assert world.open["orders"].run(world.local.coordinator.snapshot(), lambda found, error: None) is None
    assert world.end(RANGE, GET).count == world.end(RANGE, GET, **{KEYSPACE: "orders"}).count == 1
    assert world.end(STATUS, etcd.StatusRequest()).version
    world.end("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=7, TTL=9))
    stream = world.stream("/etcdserverpb.Lease/LeaseKeepAlive", etcd.LeaseKeepAliveRequest(ID=7))
    world.settle()
    assert stream.heard[0].TTL == 9 and world.local.run(world.local.coordinator.leases.all()).ids == (7,)


@pytest.mark.parametrize("other", ["default", "invoices"])
def test_the_port_of_a_keyspace_refuses_calls_that_name_another_one(world, other):
    world.server = ServerConnection(port_router(world.member, world.router, "orders"), lambda: None, 0)
    status, text = world.end(PUT, SET, **{KEYSPACE: other})
    assert status == Status.INVALID_ARGUMENT and "only the keyspace orders" in text
    assert world.stream(WATCH, etcd.WatchRequest(), **{KEYSPACE: other}).outcome.status == status
    assert world.end(RANGE, GET).count == 0


def test_a_raised_revision_stays_far_below_that_of_undecided_writes():
    world, path = ShardedWorld(), "/ostraka.v1.Keyspaces/Raise"
    refused = world.end(path, etcd.KeyspaceRaiseRequest(name="orders", revision=(1 << 62) - 3))
    assert "nothing was done" in refused[1]
    assert world.end(path, etcd.KeyspaceRaiseRequest(name="orders", revision=1 << 61)).HasField("header")
    first, second = [world.sharded(PUT, etcd.PutRequest(key=b"k", prev_kv=True)) for _ in range(2)]
    assert second.prev_kv.mod_revision == first.header.revision > 1 << 61


def test_a_raised_revision_is_not_reported_as_unexecuted(monkeypatch):
    def without_leader(coordinator, revision):
        raise NotLeader("the group has no leader")

    world = ShardedWorld()
    monkeypatch.setattr("ostraka.sharding.coordinator.Coordinator.compact", without_leader)
    failed = world.end("/ostraka.v1.Keyspaces/Raise", etcd.KeyspaceRaiseRequest(name="orders", revision=99))
    assert failed[1].startswith("etcdserver: request timed out")


def test_keyspaces_are_listed_without_a_quorum_at_the_level_eventual():
    world = ShardedWorld()
    [listed] = world.call(LIST, etcd.KeyspaceListRequest(), **{"ostraka-consistency": "eventual"})
    assert listed.status == Status.OK and b"orders" in listed.body


def test_an_uncounted_range_ends_at_its_limit(world):
    """Otherwise each folder of the dashboard would count all later keys."""
    for key in (b"a", b"b", b"x"):
        world.sharded(PUT, etcd.PutRequest(key=key))
    for limit in (1, 2):
        ask = etcd.RangeRequest(key=b"a", range_end=b"z", limit=limit)
        found = world.sharded(RANGE, ask, **{"ostraka-uncounted": "1"})
        assert (len(found.kvs), found.more, found.count) == (limit, True, 0)


def test_a_count_after_a_put_has_the_same_answer_as_in_the_default_keyspace(world):
    count = {"request_range": {"key": b"a", "range_end": b"\0", "count_only": True}}
    for key in (b"a", b"z", b"a", b"m", b"z"):
        put, is_new = {"request_put": {"key": key}}, {"key": key, "version": 0}
        request = etcd.TxnRequest(compare=[is_new], success=[put, count, count], failure=[count, put, count])
        assert without_term(world.sharded(TXN, request)) == without_term(world.end(TXN, request))


@pytest.mark.parametrize("serializable", [False, True])
def test_a_herd_of_long_reads_waits_for_seats_and_gets_whole_answers(world, monkeypatch, serializable):
    monkeypatch.setattr(shard, "MAX_ROWS_TO_READ", 1)
    for key in (b"a", b"b", b"c", b"x", b"y"):
        world.sharded(PUT, etcd.PutRequest(key=key))
    ask = etcd.RangeRequest(key=b"a", range_end=b"z", serializable=serializable)
    txn = etcd.TxnRequest(success=[{"request_range": ask}, {"request_range": {"key": b"b", "range_end": b"y"}}])
    for path, request in ((RANGE, ask), (TXN, txn)):
        alone = world.finish(world.call(path, request, **ORDERS))
        herd = [world.call(path, request, **ORDERS) for _ in range(12)]
        assert not alone.status and {world.finish(each).body for each in herd} == {alone.body}
    assert not world.member.gates.long_reads.node.used and not world.host.read_memory.used


def test_a_long_read_stops_when_its_caller_has_gone(world, monkeypatch):
    monkeypatch.setattr(shard, "MAX_ROWS_TO_READ", 1)
    world.sharded(TXN, etcd.TxnRequest(success=[{"request_put": {"key": b"a%d" % each}} for each in range(50)]))
    outcomes = world.call(RANGE, etcd.RangeRequest(key=b"a", range_end=b"b"), **ORDERS)
    while not world.host.read_memory.used:
        world.engine.decide()
        world.clock.turn()
    world.server.lost("gone")
    for _ in range(5):
        world.clock.turn()
    assert not outcomes and not world.host.read_memory.used


@pytest.mark.parametrize("writes", [False, True])
def test_a_cap_slows_a_long_read_beyond_the_request_timeout_but_no_write_with_locks(world, monkeypatch, writes):
    monkeypatch.setattr(shard, "MAX_ROWS_TO_READ", 1)
    world.sharded(TXN, etcd.TxnRequest(success=[{"request_put": {"key": b"a%d" % each}} for each in range(30)]))
    account, began = world.server.flows.last.account, world.clock.time
    world.host.accounts.set_caps({(account.kind, account.name): 0.01})
    operations = [{"request_range": {"key": b"a", "range_end": b"b"}}] + [{"request_put": {"key": b"x"}}] * writes
    outcomes = world.call(TXN, etcd.TxnRequest(success=operations), **ORDERS)
    while not outcomes:
        account.charge(SECOND, world.clock.time)
        world.engine.decide()
        world.clock.turn()
        world.local.turn(SECOND // 50)
        world.member.expire_calls(world.clock.time)
        world.deliver()
    assert not outcomes[0].status and (world.clock.time - began > world.member.request_timeout) is not writes
