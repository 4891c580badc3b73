"""Leases and sessions of a sharded keyspace, on one node with real groups."""

from __future__ import annotations

from random import Random

import pytest

from ostraka.database import error_messages
from ostraka.database.commands import Compare, DeleteRange, LeaseGrant, LeaseTimeToLive, Put, PutDone, Range, Txn
from ostraka.database.error_messages import LEASE_NOT_FOUND
from ostraka.errors import Conflict, LeaseNotFound, Refused
from ostraka.model.ids import SECOND
from ostraka.sharding import leases
from ostraka.sharding.commands import (
    ABORTED,
    Age,
    BeginMove,
    BeginSession,
    CorrectLeaseSize,
    Decide,
    DecideBatch,
    DecideOnTerms,
    DeletedRange,
    Drop,
    ExpireLeases,
    Freeze,
    KeyRange,
    Leased,
    LockFirst,
    Outcome,
    Prepare,
    ReadLeases,
    RenewLeases,
    Resolve,
    SessionRequest,
    Terms,
    TxnId,
    Write,
    encode,
)
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.footprints import Claim
from ostraka.sharding.groups import deletions, lease_spans, registry
from ostraka.sharding.groups.locks import contains
from ostraka.sharding.permissions import require
from ostraka.sharding.recovery import propose

from .local_group import LocalGroup, key, make_ledger_shard, make_shard, prepare, txn
from .local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace
from .works import start_together, tampered, together, values

DEAD = TxnId(1, 9, 9, 1)


@pytest.fixture
def keyspace():
    """The lease 7 lives for three seconds, and has a key in each group."""
    keyspace = LocalKeyspace()
    grant(keyspace, 7, b"a", b"z")
    return keyspace


def grant(keyspace, lease, *names):
    keyspace.run(keyspace.coordinator.leases.grant(LeaseGrant(lease, 3)))
    keyspace.run(keyspace.coordinator.execute(Txn((), tuple(Put(name, b"", lease) for name in names))))


def lead(keyspace, seconds):
    """Let time pass, and do what the ledger's leader does. Returns the keys that each revision has deleted."""
    deleted = {}
    for group in keyspace.groups.values():
        group.observers.append(
            lambda _, outcome: [
                deleted.setdefault(each.revision, set()).add(each.key) for each in outcome.changes if each.new is None
            ]
        )
    for _ in range(seconds):
        keyspace.start(keyspace.coordinator.leases.expire())
        keyspace.advance(SECOND)
    return list(deleted.values())


def on_terms(number, start=1, **terms):
    return DecideOnTerms(txn(start, number), (), terms=Terms(**terms))


def test_the_keys_of_a_lease_vanish_at_one_revision_in_all_groups(keyspace):
    revision = keyspace.run(keyspace.coordinator.leases.revoke(7)).revision
    assert values(keyspace, revision - 1) == {"a": "", "z": ""} and values(keyspace, revision) == {}
    assert keyspace.run(keyspace.coordinator.leases.revoke(7)) == LEASE_NOT_FOUND
    with pytest.raises(LeaseNotFound):
        keyspace.run(keyspace.coordinator.commit(0, (), [Write(b"z", Leased(b"", 7), 0)], b"request"))


def test_a_lease_expires_a_ttl_after_its_last_renewal_and_then_the_ledger_is_idle(keyspace):
    keyspace.run(require(LEDGER, 5))
    assert lead(keyspace, 2) == [] and keyspace.run(propose(LEDGER, RenewLeases((7, 8)))).ttls == (3, 0)
    keyspace.run(propose(LEDGER, ExpireLeases((7,))))
    assert lead(keyspace, 2) == [] and lead(keyspace, 2) == [{b"a", b"z"}]
    del keyspace.proposed[:]
    assert lead(keyspace, 2) == keyspace.proposed == []


@pytest.mark.parametrize("is_batched", [False, True])
def test_a_put_that_races_with_the_end_of_its_lease_leaves_no_key(is_batched):
    results = set()
    for turns in range(-3, 4):
        keyspace = LocalKeyspace()
        grant(keyspace, 7, b"a")
        works = [keyspace.coordinator.execute(Put(b"y", b"", 7)), keyspace.coordinator.leases.revoke(7)]
        started = []
        for work in works if turns > 0 else reversed(works):
            started += start_together(keyspace, work) if is_batched else [keyspace.start(work)]
            for _ in range(abs(turns)):
                keyspace.turn()
        results |= {type(each).__name__ for each in keyspace.finish(*started)}
        assert values(keyspace) == {}
    assert results == {"PutDone", "Failure", "LeaseRevoked"}


def test_the_ledger_gives_no_keys_or_renewals_to_a_lease_that_is_ending():
    ledger = LocalGroup(make_ledger_shard)
    ledger.submit(on_terms(1, grant=LeaseGrant(7, 3)), on_terms(2, revoked=(7,)))
    ledger.machine.load(ledger.table)
    assert ledger.do(on_terms(3, attached=(7,))) == LEASE_NOT_FOUND and ledger.do(RenewLeases((7,))).ttls == (0,)
    assert ledger.do(DecideBatch(Decide(txn(1, 4), ()), 0, 2, (), (), {}, ((7, (1,), 51),))).skipped == (1,)


def test_late_commands_do_not_concern_a_new_lease_with_the_same_id():
    ledger, granted = LocalGroup(make_ledger_shard), {"grant": LeaseGrant(7, 3)}
    ended = {"start": 3, "emptied": (7,)}
    first = [on_terms(1, attached=(7,)), on_terms(2, **granted), on_terms(3, revoked=(7,)), on_terms(4, **ended)]
    ledger.submit(*first, *first)
    assert ledger.read(ReadLeases(None)) == {}
    ledger.do(on_terms(5, **granted))
    assert ledger.submit(*first)[0] == Outcome(ABORTED) and not ledger.read(ReadLeases(None))[7].ending
    assert ledger.submit(on_terms(6, revoked=(7,)), on_terms(7, **ended))[1] == LEASE_NOT_FOUND


def test_the_end_finds_a_committed_key_that_is_no_version_yet(keyspace):
    locked = keyspace.run(propose(RIGHT, Prepare(DEAD, 1, (), (Write(b"y", Leased(b"", 7), 0),))))
    keyspace.run(propose(LEDGER, DecideOnTerms(DEAD, ((RIGHT, locked.index),), terms=Terms((7,), sizes=((7, 51),)))))
    keyspace.run(keyspace.coordinator.leases.revoke(7))
    assert values(keyspace) == {}


def test_a_key_that_leaves_its_lease_during_the_end_stays(keyspace):
    def overtake(step):
        yield from keyspace.coordinator.execute(Put(b"z", b"mine"))
        yield from keyspace.coordinator.execute(Put(b"a", b"still leased", ignore_lease=True))
        return (yield step)

    revoke = keyspace.coordinator.leases.revoke(7)
    keyspace.run(tampered(revoke, lambda step: type(getattr(step, "command", None)) is Prepare and overtake(step)))
    assert values(keyspace) == {"z": "mine"}


def test_the_leader_completes_the_end_that_a_dead_node_began_and_puts_wait_for_it(keyspace):
    keyspace.run(propose(LEDGER, DecideOnTerms(DEAD, (), terms=Terms(revoked=(7,)))))
    put = keyspace.start(keyspace.coordinator.execute(Put(b"b", b"", 7)))
    assert lead(keyspace, 1) == put == []
    assert lead(keyspace, 1) == [{b"a", b"z"}] and put == [LEASE_NOT_FOUND]


def test_the_index_of_a_lease_moves_with_its_range(keyspace):
    run, coordinator = keyspace.run, keyspace.coordinator
    run(coordinator.execute(Put(b"y", b"", 7)))
    run(coordinator.change_ranges(BeginMove(b"m", 1, LEFT)))
    run(coordinator.tidy())
    keyspace.advance(SECOND)
    run(coordinator.execute(Put(b"y", b"mine")))
    assert run(coordinator.leases.time_to_live(LeaseTimeToLive(7, True))).keys == (b"a", b"z")
    assert lead(keyspace, 4) == [{b"a", b"z"}]


def test_a_dropped_range_leaves_no_index():
    shard = LocalGroup(make_shard)
    shard.submit(
        prepare(txn(1), "", "ab", Leased(b"", 7)), Resolve(((txn(1), 2),)), Freeze(key(b"a"), 2), Drop(key(b"a"), 3)
    )
    assert [row[9:] for row in shard.table.rows if row.startswith(b"k")] == [b"b"]


@pytest.mark.medium
def test_many_leases_end_in_few_transactions_and_none_is_divided(keyspace, monkeypatch):
    monkeypatch.setattr(leases, "MAX_BYTES_TOGETHER", 20_000)
    ids, coordinator = range(100, 700), keyspace.coordinator
    together(keyspace, *[coordinator.leases.grant(LeaseGrant(each, 1)) for each in ids])
    together(
        keyspace, *[coordinator.execute(Put(b"%c%d" % (letter, each), b"", each)) for each in ids for letter in b"az"]
    )
    deleted = lead(keyspace, 5)
    assert sum(map(len, deleted)) == 1202 and 3 < len(deleted) < 10
    assert all({b"a" + each[1:], b"z" + each[1:]} <= names for names in deleted for each in names)


def test_a_full_lease_refuses_keys_and_ends_at_one_revision(keyspace, monkeypatch):
    monkeypatch.setattr(registry, "MAX_LEASE_BYTES", 500)
    monkeypatch.setattr(leases, "MAX_BYTES_TOGETHER", 100)
    run, coordinator = keyspace.run, keyspace.coordinator
    for number in range(15):  # A key counts only once.
        assert run(coordinator.execute(Put(b"a", b"", 7))).revision
        run(coordinator.commit(0, (), [Write(b"z", Leased(b"", 7), 0)], b"%d" % number))
    for number in range(10):
        last = together(keyspace, *[coordinator.execute(Put(b"%c%d" % (each, number), b"", 7)) for each in b"abyz"])
    assert last == [registry.LEASE_FULL] * 4 and 9 <= len(values(keyspace)) <= 12
    with pytest.raises(Refused, match="use several leases"):
        run(coordinator.commit(0, (), [Write(b"new", Leased(b"", 7), 0)], b"new"))
    run(coordinator.execute(DeleteRange(b"a", b"m")))
    keyspace.advance(leases.FULL_PAUSE)
    assert run(coordinator.execute(Put(b"a", b"", 7))).revision
    assert len(lead(keyspace, 5)) == 1 and values(keyspace) == {}


def test_a_late_copy_of_a_request_that_a_full_lease_has_refused_writes_nothing(keyspace, monkeypatch):
    run, execute = keyspace.run, keyspace.coordinator.execute
    put, request = Put(b"late", b"", 7), SessionRequest(run(propose(LEDGER, BeginSession(1))).client, 1, 0, "")
    with monkeypatch.context() as full:
        full.setattr(registry, "MAX_LEASE_BYTES", 110)
        assert run(execute(put, request)) == registry.LEASE_FULL
    assert run(execute(put, request)) == registry.LEASE_FULL and b"late" not in values(keyspace)


def test_a_late_count_does_not_concern_a_new_lease_with_the_same_id(keyspace):
    old = keyspace.groups[LEDGER].query(ReadLeases((7,)))[7].size
    keyspace.run(keyspace.coordinator.leases.revoke(7))
    grant(keyspace, 7, b"a")
    keyspace.run(propose(LEDGER, CorrectLeaseSize(7, old.since, old.added)))
    new = keyspace.groups[LEDGER].query(ReadLeases((7,)))[7].size
    assert (new.added, new.removed) == (51, 0)


@pytest.mark.parametrize(
    "command",
    [
        Put(b"z", b"1", prev_kv=True),
        DeleteRange(b"a", b"\0"),
        Put(b"x", ignore_value=True),
        Txn((Compare(b"x"),), (), (Put(b"y"),)),
    ],
)
def test_a_session_repeats_the_first_result_also_if_that_has_written_nothing(keyspace, command):
    run, execute = keyspace.run, keyspace.coordinator.execute
    client = run(propose(LEDGER, BeginSession(1))).client
    request = SessionRequest(client, 1, 0, "ann")
    first, twin = together(keyspace, execute(command, request), execute(command, request))
    run(execute(Put(b"x")))
    before = run(keyspace.coordinator.read(Range(b"a", b"\0"))).kvs
    assert first == twin == run(execute(command, request))
    assert run(execute(command, SessionRequest(client, 1, 0, "bob"))) == error_messages.REPLY_OF_ANOTHER_USER
    assert run(execute(command, SessionRequest(client + 1, 1, 0))) == error_messages.SESSION_UNKNOWN
    assert run(keyspace.coordinator.read(Range(b"a", b"\0"))).kvs == before
    assert isinstance(run(execute(Put(b"b"), SessionRequest(client, 2, 1))), PutDone)
    assert run(execute(command, request)) == error_messages.REPLY_DISCARDED


def test_a_commit_that_missed_its_lease_is_not_executed_by_a_late_attempt(keyspace):
    start, writes = keyspace.run(keyspace.coordinator.snapshot()).timestamp, (Write(b"b", Leased(b"", 8), 0),)
    with pytest.raises(LeaseNotFound):
        keyspace.run(keyspace.coordinator.commit(start, (), writes, b"request"))
    keyspace.run(keyspace.coordinator.leases.grant(LeaseGrant(8, 3)))
    with pytest.raises(Conflict):
        keyspace.run(keyspace.coordinator.commit(start, (), writes, b"request"))
    assert "b" not in values(keyspace)


@pytest.mark.parametrize("is_batched", [False, True])
def test_a_group_that_is_down_stops_only_the_leases_with_keys_there(keyspace, is_batched, monkeypatch):
    monkeypatch.setattr(leases, "MAX_LEASES_TOGETHER", 2)
    puts = [Put(name, b"", lease) for lease, name in enumerate((b"w", b"x", b"y", b"b", b"c"), 10)]
    for put in puts:
        grant(keyspace, put.lease)
    works = [keyspace.coordinator.execute(put) for put in puts]
    assert together(keyspace, *works) if is_batched else list(map(keyspace.run, works))
    keyspace.advance(SECOND)
    heal = keyspace.silence(RIGHT)
    forbidden = KeyRange(b"", b"c"), KeyRange(b"d", b"")  # For a user with the prefix `c`.
    assert keyspace.run(keyspace.coordinator.leases.keys((14,), forbidden, 0)) == []
    assert keyspace.run(keyspace.coordinator.leases.keys((13,), forbidden, 0)) == [(b"b", 13)]
    assert keyspace.run(keyspace.coordinator.leases.revoke(14)).revision
    assert lead(keyspace, 3) == [{b"b"}]
    heal()
    assert {b"a", b"z"} in lead(keyspace, 8) and values(keyspace) == {}


@pytest.mark.parametrize("versions", [(12, 13), (13, 12), (13, 12, 13)], ids=str)
def test_a_lease_loses_the_keys_that_it_got_without_spans(versions):
    keyspace = LocalKeyspace()
    grant(keyspace, 7)
    for life, version in enumerate(versions, 2):
        keyspace.coordinator = Coordinator(LEDGER, (LEFT, RIGHT), 1, life, lambda version=version: version)
        together(keyspace, keyspace.coordinator.execute(Put(b"z%d" % life, b"", 7)))
        decide = [each for each in keyspace.proposed if isinstance(each, DecideOnTerms)][-1]
        assert (decide.terms.spans is None) == (version == 12)
    keyspace.run(keyspace.coordinator.leases.revoke(7))
    assert values(keyspace) == {}


def test_the_spans_of_a_lease_are_short_and_contain_all_its_keys():
    rng, names, spans = Random(1), [], ()
    for _ in range(200):
        names.append(rng.choice((b"a/", b"z/", b"b" + b"\xff" * 200, b"\xff" * 200)) + rng.randbytes(2))
        spans = lease_spans.joined(spans + lease_spans.spans_by_lease([(names[-1], Leased(b"", 7))])[7])
        assert all(any(contains(span, name) for span in spans) for name in names)
    assert len(encode(spans)) < 500 and not any(contains(span, b"m") for span in spans)


def test_a_lease_ends_on_time_beside_callers_that_compare_its_key(keyspace):
    grant(keyspace, 8, b"y")
    fenced = [Txn((Compare(b"z", number=1),), (Put(b"own%d" % number),)) for number in range(12)]
    nodes = [Coordinator(LEDGER, (LEFT, RIGHT), number, 1) for number in range(2, 14)]

    def fence(node, command):
        for _ in range(30):
            if not (yield from node.execute(command)).succeeded:
                return True
        return False

    keyspace.advance(4 * SECOND)
    started = []
    for node, command in zip(nodes, fenced, strict=True):
        started.append(keyspace.start(fence(node, command)))
        keyspace.turn(0)
    keyspace.start(keyspace.coordinator.leases.expire())
    assert all(keyspace.finish(*started)) and not {"a", "y", "z"} & values(keyspace).keys()


def test_a_lease_ends_while_another_one_waits_for_its_key(keyspace):
    for lease in (8, 9):
        grant(keyspace, lease, b"b%d" % lease, b"y%d" % lease)
    keyspace.advance(2 * SECOND)
    grant(keyspace, 10, b"c", b"x")
    turn = keyspace.run(keyspace.coordinator.attempts.queuing.wait(Claim([key(b"z")], ()), Age(1, 0)))
    lead(keyspace, 4)
    assert values(keyspace).keys() == {"a", "z"}
    turn.ended.give()
    keyspace.advance(1)
    assert not values(keyspace)


def test_a_lease_ends_during_a_large_deletion_of_other_keys(keyspace, monkeypatch):
    monkeypatch.setattr(deletions, "ROWS_PER_ENTRY", 1)
    keyspace.run(keyspace.coordinator.execute(Txn((), tuple(Put(b"x%d" % number) for number in range(100)))))
    locked = keyspace.run(propose(RIGHT, LockFirst(DEAD, 1, (), (), (DeletedRange(KeyRange(b"x", b"y")),))))
    outcome = keyspace.run(propose(LEDGER, Decide(DEAD, ((RIGHT, locked.index),))))
    keyspace.run(propose(RIGHT, Resolve(((DEAD, outcome.timestamp),))))
    keyspace.run(keyspace.coordinator.leases.revoke(7))
    assert DEAD in keyspace.locks()[RIGHT] and not values(keyspace)


def test_a_lease_ends_while_a_large_one_waits_for_a_lock(keyspace, monkeypatch):
    monkeypatch.setattr(leases, "MAX_BYTES_TOGETHER", 2000)
    grant(keyspace, 8, *[b"x%d" % number for number in range(100)])
    grant(keyspace, 9, b"y")
    keyspace.advance(4 * SECOND)
    keyspace.run(propose(RIGHT, Prepare(DEAD, 1, (), (Write(b"x5", b"", 0),))))
    keyspace.start(keyspace.coordinator.leases.expire())
    while "y" in values(keyspace):
        keyspace.turn()
    assert DEAD in keyspace.locks()[RIGHT]
    lead(keyspace, 2)
    assert not values(keyspace)
