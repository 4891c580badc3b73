"""Limits on results: no command in the log exhausts the memory of the members."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.database import error_messages, results, txn
from ostraka.database.etcd_enums import CompareResult, SortOrder, SortTarget
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from tests.database.large_results import MB, VALUE, at_most, database, gets
from tests.database.local_database import LocalDatabase, entry
from tests.server.scripted import World

ALL = (b"k", b"l")


@pytest.fixture
def low_limits(monkeypatch):
    monkeypatch.setattr(results, "MAX_RESULT_BYTES", 8 * MB)
    monkeypatch.setattr(results, "MAX_ENTRY_RESULT_BYTES", 16 * MB)


def test_a_transaction_with_huge_results_is_refused_before_they_are_built():
    db = database()
    with at_most(8):
        assert db.do(gets(300)) == error_messages.RESULTS_TOO_LARGE
        assert db.database.read(gets(300, c.Range(b"k0")), db.table) == error_messages.RESULTS_TOO_LARGE
    assert not db.changes


@pytest.mark.parametrize(
    "command",
    [
        gets(20, c.Put(b"new", VALUE), c.Range(b"new")),
        gets(20, c.Put(b"new", VALUE), c.Range(b"n", b"\0", limit=1)),
        gets(20, c.Put(b"n" * MB), c.Range(b"n", b"o", keys_only=True)),
        gets(20, get=c.Range(b"k0", revision=2)),
        gets(1, get=c.Range(*ALL)),
        c.Range(*ALL),
        c.DeleteRange(*ALL, prev_kv=True),
        c.Txn((), tuple(c.Put(b"k%d" % number, prev_kv=True) for number in range(20))),
        c.Txn((), tuple(c.Put(b"k%d" % number, ignore_value=True) for number in range(20))),
    ],
    ids=range(9),
)
def test_all_kinds_of_results_count(command, low_limits):
    db = database(keys=20)
    assert db.do(command) == error_messages.RESULTS_TOO_LARGE
    assert not db.changes


@pytest.mark.medium
@pytest.mark.parametrize(
    "get",
    [
        c.Range(*ALL, limit=1),
        c.Range(*ALL, keys_only=True),
        c.Range(*ALL, count_only=True),
        c.Range(*ALL, min_mod_revision=61),
        c.Range(*ALL, limit=1, sort_order=SortOrder.DESCEND, sort_target=SortTarget.CREATE),
    ],
)
def test_small_results_from_large_ranges_need_little_memory(get, low_limits):
    db = database(keys=60)
    with at_most(30):
        assert db.do(c.Txn((c.Compare(*ALL, relation=CompareResult.GREATER),), (c.Put(b"mark"), get))).succeeded


@pytest.mark.medium
@pytest.mark.parametrize("command", [c.DeleteRange(*ALL), c.Txn((), (c.DeleteRange(*ALL),)), c.LeaseRevoke(7)])
def test_a_deletion_keeps_no_large_values(command):
    db = database(keys=30)
    with at_most(8):
        db.do(command)
        while db.do(c.Sweep()).more:
            pass
    assert len(list(db.table.scan(b"d", b"e"))) == 30


def test_the_keys_of_a_lease_count(low_limits):
    db = database(keys=0)
    for number in range(9):
        db.do(c.Put(VALUE + bytes([number]), lease=7))
    assert db.do(c.LeaseTimeToLive(7, keys=True)) == error_messages.RESULTS_TOO_LARGE


def test_the_number_of_read_rows_is_limited(monkeypatch):
    monkeypatch.setattr(results, "MAX_READ_ROWS", 1000)
    db, compare = database(keys=100, value=b""), c.Compare(*ALL, relation=CompareResult.GREATER)
    assert db.do(gets(11, get=c.Range(*ALL, count_only=True))) == error_messages.READS_TOO_MANY
    assert db.do(c.Txn((compare,) * 11, (), (c.Put(b"mark"),))) == error_messages.READS_TOO_MANY
    assert db.do(c.Txn((), (c.DeleteRange(*ALL),) * 11)) == error_messages.READS_TOO_MANY
    assert not db.changes
    assert db.do(c.Txn((compare,) * 10)).succeeded


@pytest.mark.parametrize("command", [gets(1), c.Put(b"k0", ignore_value=True)], ids=["results", "copies"])
def test_the_commands_of_one_entry_are_limited_together(command, low_limits):
    db = database()
    replies = db.submit(*[Request(c.encode(command))] * 40)
    assert replies.count(error_messages.TOO_MANY_REQUESTS) == 40 - len(db.changes) >= 24
    assert not isinstance(db.do(command), c.Failure)


@pytest.mark.parametrize(("in_session", "count"), [(False, 2), (False, 30), (True, 2), (True, 30)])
def test_a_member_without_a_caller_builds_no_large_results_and_has_the_same_state(in_session, count):
    asked, other = database(), database()
    request = Request(c.encode(gets(count)), *((asked.session(), 1) if in_session else ()))
    if in_session:
        other.session()
    assert len(asked.submit(request)[0].responses[1].responses) == count
    with at_most(12 if in_session else 3):
        other.database.apply(entry(asked.index, (request,)), other.table, awaited=())
    assert other.database.digest(other.table) == asked.database.digest(asked.table)
    if in_session:
        (again,) = asked.submit(request)
        assert again == error_messages.REPLY_DISCARDED if count == 30 else again.succeeded
    assert len(asked.changes) == 1


@pytest.mark.parametrize("version", [1, 11])
def test_an_older_cluster_executes_the_writes_as_older_members_do(version):
    db = database(version)
    client = db.session()
    small, huge = Request(c.encode(c.Put(b"small")), client, 1), Request(c.encode(gets(4032)), client, 2)
    with at_most(8):
        assert db.submit(small, huge, huge)[1:] == [error_messages.RESULTS_OMITTED] * 2
    assert [change.key for change in db.changes] == [b"small", b"mark"]
    assert db.submit(small) == [error_messages.REPLY_DISCARDED], "an older member has discarded it for the results"


def test_in_an_older_cluster_the_asked_member_refuses(low_limits):
    world = World()
    world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=VALUE))
    get, put = etcd.RequestOp(request_range={"key": b"k"}), etcd.RequestOp(request_put={"key": b"mark"})
    (outcome,) = world.call("/etcdserverpb.KV/Txn", etcd.TxnRequest(success=[put, *[get] * 9]))
    assert outcome.message == error_messages.RESULTS_TOO_LARGE.message
    assert not world.engine.proposed


def test_the_asked_member_does_not_deny_that_a_repeated_request_was_executed():
    db, huge = database(version=11), gets(300)
    client = db.session()
    db.submit(Request(c.encode(huge), client, 1))
    assert db.database.read(c.CheckSize(huge, client, 1), db.table) is None
    assert db.database.read(c.CheckSize(huge, client, 2), db.table) == error_messages.RESULTS_TOO_LARGE


def test_the_search_for_duplicate_keys_does_not_compare_each_put_with_each_range():
    class Key(bytes):
        comparisons = 0
        __hash__ = bytes.__hash__

        def __le__(self, other):
            Key.comparisons += 1
            return bytes(self) <= bytes(other)

        def __lt__(self, other):
            return self <= other and self != other

    deletions = [c.DeleteRange(Key(b"d%d" % number), b"e") for number in range(500)]
    puts = [c.Put(Key(b"p%d" % number)) for number in range(500)]
    assert txn.txn_error(c.Txn((), (*deletions, *puts))) is None
    assert 0 < Key.comparisons < 500 * 500 // 10
    assert txn.txn_error(c.Txn((), (*deletions, c.Put(b"dz")))).failure == error_messages.DUPLICATE_KEY


@pytest.mark.parametrize("keys", [3, 70])
def test_a_watch_gets_large_previous_values_or_is_canceled(keys):
    world = World()
    for number in range(keys):
        world.group.propose(Request(c.encode(c.Put(b"k%d" % number, VALUE))), lambda reply, error: None)
    world.settle()
    plain, previous = (
        world.stream("/etcdserverpb.Watch/Watch", etcd.WatchRequest(create_request=create))
        for create in ({"key": b"k", "range_end": b"l", "prev_kv": wanted} for wanted in (False, True))
    )
    world.decided("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=b"k", range_end=b"l"))
    world.settle()
    assert len(plain.heard[-1].events) == keys
    if keys == 3:
        assert [event.prev_kv.value for event in previous.heard[-1].events] == [VALUE] * keys
    else:
        assert previous.heard[-1].canceled and "without prev_kv" in previous.heard[-1].cancel_reason


def with_long_keys(monkeypatch, version: int = 12) -> LocalDatabase:
    """Ten keys of lease 7. Four of them may be deleted together."""
    monkeypatch.setattr(results, "MAX_DELETED_BYTES", 4000)
    db = database(version, keys=0)
    for number in range(10):
        db.do(c.Put(b"k%d" % number + bytes(results.SHORT_KEY_BYTES + 998), b"", 7))
    db.changes.clear()
    return db


@pytest.mark.parametrize("command", [c.DeleteRange(*ALL), c.Txn((), (c.DeleteRange(*ALL),)), c.LeaseRevoke(7)])
@pytest.mark.parametrize("version", [11, 12])
def test_a_deletion_of_too_many_long_keys_is_refused_unless_older_members_execute_it(monkeypatch, command, version):
    db = with_long_keys(monkeypatch, version)
    assert (db.do(command) == error_messages.DELETES_TOO_MUCH) == (version == 12)
    assert len(db.changes) == (0 if version == 12 else 10)


def test_the_deletions_of_one_entry_are_limited_together(monkeypatch):
    db = with_long_keys(monkeypatch)
    first, second = c.DeleteRange(b"k0", b"k4"), c.DeleteRange(b"k4", b"k8")
    outcome = db.database.apply(entry(100, [Request(c.encode(first)), Request(c.encode(second))]), db.table)
    assert len(outcome.changes) == 4 and c.decode_reply(outcome.replies[0][1]) == error_messages.TOO_MANY_REQUESTS
    assert db.do(second).deleted == 4


def test_a_lease_with_too_many_long_keys_expires_in_steps_and_is_not_renewed_in_between(monkeypatch):
    db = with_long_keys(monkeypatch)

    def later(command: c.Command):
        made = msgspec.structs.replace(entry(100, [Request(c.encode(command))]), stamp=100 * SECOND)
        outcome = db.database.apply(made, db.table)
        return c.decode_reply(outcome.replies[0][0]), len(outcome.changes)

    steps = []
    for _ in range(3):
        done, deleted = later(c.LeaseExpire((7,)))
        steps.append((done.expired, deleted))
        db.database.load(db.table)
        assert later(c.LeaseRenew((7,)))[0].ttls == (0,)
    assert steps == [((), 5), ((), 5), ((7,), 0)]
