"""As in etcd, a revision exists only for a change of keys."""

from __future__ import annotations

import pytest

from ostraka.database.commands import Compare, DeleteRange, LeaseGrant, Put, Range, Txn
from ostraka.errors import Conflict, LeaseNotFound
from ostraka.model.ids import SECOND
from ostraka.sharding import cleanup
from ostraka.sharding.commands import (
    BeginMove,
    BeginSession,
    CommitBatch,
    Decide,
    DecideOnTerms,
    ExpireLeases,
    KeyRange,
    Leased,
    Prepare,
    ReadClock,
    ReadLeases,
    SessionRequest,
    Sweep,
    Terms,
    TxnId,
    Write,
)
from ostraka.sharding.reads import KNOWN
from ostraka.sharding.recovery import propose

from .local_group import LocalGroup, make_ledger_shard, txn
from .local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace

EVERYTHING = KeyRange(b"", b"")


@pytest.fixture
def keyspace():
    """A keyspace at revision 2."""
    keyspace = LocalKeyspace()
    keyspace.run(keyspace.coordinator.execute(Put(b"x")))
    return keyspace


def snapshot(keyspace):
    return keyspace.groups[LEDGER].query(ReadClock())


def tidy(keyspace, rounds, pause=0):
    for _ in range(rounds):
        keyspace.run(keyspace.coordinator.tidy())
        keyspace.advance(pause)


@pytest.mark.parametrize("has_session", [False, True])
@pytest.mark.parametrize(
    "command",
    [
        DeleteRange(b"a"),
        DeleteRange(b"z"),
        DeleteRange(b"a", b"w"),
        Txn((Compare(b"x"),), (Put(b"x"),)),
        Txn((Compare(b"x"),), (Put(b"x"),), (Range(b"a", b"z"),)),
        Txn((Compare(b"a", b"z"),), (Put(b"a"),)),
    ],
)
def test_a_command_without_a_change_has_the_present_revision(keyspace, command, has_session):
    session = SessionRequest(keyspace.run(propose(LEDGER, BeginSession(1))).client, 1, 0) if has_session else None
    assert keyspace.run(keyspace.coordinator.execute(command, session)).revision == snapshot(keyspace).timestamp == 2


@pytest.mark.parametrize("reads", [(), (EVERYTHING,)], ids=["batch", "general"])
@pytest.mark.parametrize(("deleted", "revision"), [(b"az", 2), (b"axz", 3), (b"bz", 3)])
def test_a_commit_takes_a_revision_if_one_of_its_deleted_keys_exists(keyspace, reads, deleted, revision):
    keyspace.run(keyspace.coordinator.execute(Put(b"b")))
    writes = [Write(b"%c" % name, None, 0) for name in deleted]
    assert keyspace.run(keyspace.coordinator.commit(3, reads, writes, b"request")).timestamp == revision + 1
    assert snapshot(keyspace).timestamp == revision + 1


def test_leases_take_a_revision_only_to_delete_their_keys(keyspace):
    leases = keyspace.coordinator.leases
    assert {keyspace.run(leases.grant(LeaseGrant(lease, 1))).revision for lease in (6, 7, 8)} == {2}
    assert keyspace.run(leases.revoke(6)).revision == 2
    keyspace.run(keyspace.coordinator.execute(Put(b"z", b"", 7)))
    for _ in range(3):
        keyspace.run(leases.expire())
        keyspace.advance(SECOND)
    assert not keyspace.groups[LEDGER].query(ReadLeases(None)) and snapshot(keyspace).timestamp == 4


def test_a_move_takes_no_revision_and_its_source_is_forgotten_after_a_minute(keyspace):
    tidy(keyspace, 3, 61 * SECOND)
    keyspace.run(keyspace.coordinator.change_ranges(BeginMove(b"m", 1, LEFT)))
    tidy(keyspace, 3, SECOND)
    assert len(snapshot(keyspace).ranges[1].owners) == 2
    tidy(keyspace, 2, 61 * SECOND)
    assert snapshot(keyspace).ranges[1].owners == ((0, LEFT),) and snapshot(keyspace).timestamp == 2
    keyspace.proposed.clear()
    tidy(keyspace, 1)
    assert keyspace.kinds() == [] and keyspace.run(keyspace.coordinator.read(Range(b"x"))).kvs


def test_many_transactions_without_a_change_are_forgotten_at_the_price_of_one_revision(keyspace, monkeypatch):
    monkeypatch.setattr(cleanup, "MAX_IDLE_RECORDS", 3)
    for count, revision in ((2, 2), (1, 3)):
        for _ in range(count):
            keyspace.run(keyspace.coordinator.execute(DeleteRange(b"a")))
        tidy(keyspace, cleanup.ROUNDS_PER_COUNT)
        assert snapshot(keyspace).timestamp == revision
    tidy(keyspace, 3, 61 * SECOND)
    assert snapshot(keyspace).forgotten == snapshot(keyspace).timestamp == 3


def test_a_transaction_whose_lease_was_missing_commits_in_its_next_attempt_without_other_writers(keyspace):
    def attempt(lease):
        start = snapshot(keyspace).timestamp
        write = Write(b"z", Leased(b"", lease), 0)
        return keyspace.run(keyspace.coordinator.commit(start, (KeyRange(b"x", b"x\0"),), (write,), b"request"))

    with pytest.raises(LeaseNotFound):
        attempt(7)
    keyspace.run(keyspace.coordinator.leases.grant(LeaseGrant(8, 60)))
    with pytest.raises(Conflict):
        attempt(8)
    assert attempt(8).timestamp == snapshot(keyspace).timestamp


@pytest.mark.parametrize("is_batch", [False, True])
def test_a_weak_read_does_not_wait_for_the_locks_of_a_transaction_without_a_change(keyspace, is_batch):
    tidy(keyspace, 3, 61 * SECOND)
    holder, deletion = TxnId(2, 9, 9, 1), Write(b"y", None, 0)
    locked = ((RIGHT, keyspace.run(propose(RIGHT, Prepare(holder, 2, (), (deletion,)))).index),)
    batch = CommitBatch(Decide(holder, locked), 0, 1, (), (0,), (), (), (), {}, {}, (), {})
    keyspace.run(propose(LEDGER, batch if is_batch else DecideOnTerms(holder, locked, terms=Terms(is_change=False))))
    keyspace.groups[RIGHT].propose = lambda *_: None  # The group has lost its majority.
    found = keyspace.run(keyspace.coordinator.read(Range(b"x", b"z"), KNOWN))
    assert (found.revision, found.count) == (2, 1)


def test_the_commands_of_earlier_releases_still_take_a_revision_each():
    ledger = LocalGroup(make_ledger_shard)
    ledger.submit(Sweep(), ExpireLeases((7,)), Decide(txn(1), ()))
    assert ledger.clock() == 4
