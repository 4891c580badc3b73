"""Commits of interactive transactions in the database of the default keyspace."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages, results
from ostraka.database.access.users import ReadAuth
from ostraka.database.cluster import members
from ostraka.database.machine import Database
from ostraka.model.requests import Request
from ostraka.simulation.oracles.reference import Reference, plain

from .dict_table import DictTable
from .local_database import LocalDatabase, entry

KEYS = [bytes([key]) for key in b"abcdef"]


@pytest.fixture
def database():
    local = LocalDatabase(DictTable())
    local.do(c.ClusterVersion(c.VERSION_12))
    return local


def writing(*writes):
    return c.CommitTransaction(0, (), writes)


@pytest.mark.medium
def test_random_commits_agree_with_the_reference_model(database):
    rng, model, seen = Random(1), Reference(), Counter()

    def span():
        return rng.choice(KEYS), rng.choice((b"", b"", b"\0", rng.choice(KEYS)))

    def write():
        value = rng.choice((b"1", b"-5", b"007", b"1 ", b"%d" % (2**63 - 1)))
        put = c.Put(rng.choice(KEYS), value, rng.choice((0, 0, 1)))
        return rng.choice((put, c.DeleteRange(*span()), c.Add(rng.choice(KEYS), rng.randrange(-2, 3))))

    for _ in range(1500):
        revision = model.revision + 1 - rng.randrange(5)
        reads, writes = (tuple(make() for _ in range(rng.randrange(3))) for make in (span, write))
        others = c.Compact(revision), c.LeaseGrant(1, 9), c.LeaseRevoke(1)
        command = c.CommitTransaction(revision, reads, writes) if rng.random() < 0.8 else rng.choice(others)
        reply = database.do(command)
        assert plain(reply) == model.execute(command), command
        assert {pair.key: pair for pair in database.read(key=b"a", range_end=b"z").kvs} == model.states[model.revision]
        seen[getattr(reply, "code", type(reply))] += 1
    assert min(seen[c.CommitDone], seen[c.Code.ABORTED], seen[c.Code.FAILED_PRECONDITION]) > 50, seen


def test_a_refused_commit_is_not_executed_by_its_late_copy(database):
    request = Request(c.encode(writing(c.Add(b"n", 1))), database.session(), 1)
    for value in (b"text", b"1"):
        database.do(c.Put(b"n", value))
        assert database.submit(request) == [error_messages.not_a_number(b"n")]


def test_older_members_and_newer_ones_refuse_alike():
    database = LocalDatabase(DictTable())
    database.do(c.ClusterVersion(c.VERSION_11))
    for command in (writing(c.Put(b"k")), c.ReserveKeys(b"id", 1, (), ())):
        assert database.do(command) == database.do(c.ForServer(command)) == error_messages.UNKNOWN_COMMAND


def test_with_pbft_an_older_member_prevents_only_the_first_transaction():
    database = LocalDatabase(DictTable())

    def start(version):
        database.database = Database(database.table, byzantine=True)
        assert database.do(c.Publish(members.with_version(c.MemberInfo(1, "a", (), ()), version), 7)) == c.Done()

    start(12)
    start(11)
    before = database.database.digest(database.table)
    for command in (writing(c.Put(b"k")), c.ReserveKeys(b"id", 1, (), ())):
        assert database.do(command) == error_messages.UNKNOWN_COMMAND
    assert database.database.digest(database.table) == before
    for version, revision in ((12, 2), (11, 3)):
        start(version)
        assert database.database.read(c.HasTransactions(), database.table)
        assert database.do(writing(c.Put(b"k"))) == c.CommitDone(revision)


def test_a_full_cluster_commits_only_deletions(database):
    database.do(c.Put(b"k", b"1"))
    database.do(c.Alarm(1, True))
    assert database.do(writing(c.Put(b"k"))) == database.do(writing(c.Add(b"k", 1))) == error_messages.NO_SPACE
    assert database.do(writing(c.DeleteRange(b"k"))) == c.CommitDone(3)


def test_the_work_of_a_validation_is_limited(database, monkeypatch):
    monkeypatch.setattr(results, "MAX_READ_ROWS", 10)
    database.do(writing(*map(c.Put, KEYS)))
    assert database.do(c.CommitTransaction(2, ((b"a", b"z"),) * 2, ())) == error_messages.READS_TOO_MANY


@pytest.fixture
def revision(database):
    """The auth revision, after ada has got her permissions."""
    for name in ("root", "ada"):
        for command in (c.UserAdd(name), c.RoleAdd(name), c.UserGrantRole(name, name)):
            database.do(command)
    for kind, key in enumerate((b"read", b"write", b"both")):
        database.do(c.RoleGrantPermission("ada", c.Permission(key, b"", kind)))
    database.do(c.AuthEnable())
    return database.database.read(ReadAuth(), database.table).revision


def test_a_user_reserves_only_keys_that_she_may_write(database, revision):
    def reserved(*keys):
        command = c.ForUser("ada", revision, c.ReserveKeys(b"id", 1, tuple((key, b"") for key in keys), ()))
        outcome = database.database.apply(entry(99, (Request(c.encode(command)),)), database.table)
        return [notice.reads for notice in outcome.notices]

    assert reserved(b"read") == []
    assert reserved(b"read", b"both") == [((b"both", b""),)]


def test_a_user_needs_the_permissions_for_all_reads_and_writes(database, revision):
    for command in (
        c.CommitTransaction(1, ((b"write", b""),), ()),
        writing(c.Put(b"read")),
        writing(c.DeleteRange(b"both", b"z")),
        writing(c.Add(b"write", 1)),
        c.ReserveKeys(b"id", 1, (), (b"read",)),
        c.ReserveKeys(b"id", 1, ((b"a", b"z"),), ()),
    ):
        assert database.do(c.ForUser("ada", revision, command)) == error_messages.PERMISSION_DENIED
    permitted = c.CommitTransaction(1, ((b"read", b""),), (c.Put(b"write"), c.Add(b"both", 1)))
    assert database.do(permitted) == error_messages.USER_EMPTY
    assert database.do(c.ForUser("ada", revision, permitted)) == c.CommitDone(2)


@pytest.mark.parametrize("others", [0, 3, 200])
def test_a_long_range_has_the_same_conflicts_if_the_history_is_read(database, others):
    database.do(c.ClusterVersion(c.VERSION_13))
    database.do(writing(*(c.Put(b"k%02d" % number) for number in range(100))))
    for change in (c.Put(b"l"), c.Put(b"k99"), c.DeleteRange(b"k98"), c.Put(b"kz")):
        start = database.do(c.Put(b"k00")).revision
        database.do(writing(*(c.Put(b"a%d" % number) for number in range(others)), change))
        done = database.do(c.CommitTransaction(start, ((b"k", b"l"),), (c.Put(b"x"),)))
        assert done == (c.CommitDone(start + 2) if change.key == b"l" else error_messages.conflict(change.key))
