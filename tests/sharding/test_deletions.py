"""Large deletions lock their ranges, and are removed in steps that no client sees."""

from __future__ import annotations

import pytest

from ostraka.database.commands import Compare, DeleteRange, LeaseGrant, Put, Range, Txn
from ostraka.model.ids import SECOND
from ostraka.sharding import footprints, leases
from ostraka.sharding.commands import (
    ABORTED,
    BeginSession,
    Busy,
    Decide,
    DeletedRange,
    Freeze,
    KeyRange,
    LockFirst,
    Part,
    Prepare,
    PrepareBatch,
    ReadAt,
    ReadKeys,
    Resolve,
    SessionRequest,
    Write,
    encode,
)
from ostraka.sharding.groups import deletions, overlay
from ostraka.sharding.recovery import REMOVAL_TIMEOUT, propose, resolve

from .filled_group import do, group_with
from .local_group import txn
from .local_keyspace import LEDGER, RIGHT, LocalKeyspace
from .works import pause, values

NAMES = [b"%c%02d" % (letter, number) for letter in b"bx" for number in range(60)]
BOTH = DeleteRange(b"b", b"y")


@pytest.fixture
def keyspace(monkeypatch):
    """`entries` has the changes of each further entry."""
    monkeypatch.setattr(deletions, "ROWS_PER_ENTRY", 12)
    monkeypatch.setattr(footprints, "MAX_LISTED_KEYS", 5)
    monkeypatch.setattr(leases, "MAX_BYTES_TOGETHER", 300)
    keyspace = LocalKeyspace()
    keyspace.run(keyspace.coordinator.leases.grant(LeaseGrant(7, 60)))
    do(keyspace, Txn((), (Put(b"a"), Put(b"z"), *[Put(name, name, 7) for name in NAMES])))
    keyspace.advance(SECOND)
    keyspace.entries, keyspace.proposed = [], []
    for group in keyspace.groups.values():
        group.observers.append(lambda _, outcome: keyspace.entries.append(outcome.changes))
    return keyspace


def deleted_in_steps(keyspace, revision):
    """The deleted keys in the order of their events. All entries and commands must have been small."""
    keyspace.advance(SECOND)
    assert max(map(len, keyspace.entries)) <= 13 and max(len(encode(each)) for each in keyspace.proposed) < 300
    changes = {each.sub: each for entry in keyspace.entries for each in entry if each.revision == revision}
    assert not any(keyspace.locks().values())
    return [each.key for _, each in sorted(changes.items()) if each.new is None]


@pytest.mark.parametrize("prev_kv", [False, True])
@pytest.mark.parametrize(("start", "end"), [(b"b", b"c"), (b"x", b"y"), (b"b", b"y")])
def test_a_large_deletion_has_one_revision_and_small_entries(keyspace, start, end, prev_kv):
    names = [name for name in NAMES if start <= name < end]
    done = do(keyspace, DeleteRange(start, end, prev_kv))
    assert done.deleted == len(names) and [pair.value for pair in done.previous] == names * prev_kv
    assert do(keyspace, Put(b"zz")).revision and any(keyspace.locks().values()), "other keys don't wait"
    assert len(values(keyspace, done.revision)) + len(names) == len(values(keyspace, done.revision - 1)) == 122
    assert deleted_in_steps(keyspace, done.revision) == names


def test_a_transaction_of_a_session_reads_around_its_large_deletion(keyspace):
    request = SessionRequest(keyspace.run(propose(LEDGER, BeginSession(1))).client, 1, 0)
    command = Txn((Compare(b"x05", number=1),), (Range(b"x05"), BOTH, Range(b"x05"), Put(b"a", b"1")))
    done, repeated = [keyspace.run(keyspace.coordinator.execute(command, request)) for _ in range(2)]
    before, deletion, after, _ = done.responses
    assert (before.count, deletion.deleted, after.count) == (1, 120, 0) and repeated == done
    assert sorted(deleted_in_steps(keyspace, done.revision)) == NAMES


def test_overlapping_deletions_count_each_key_once(keyspace):
    done = do(keyspace, Txn((), (DeleteRange(b"b", b"x10"), BOTH, BOTH)))
    assert [each.deleted for each in done.responses] == [70, 50, 0]


def test_a_commit_keeps_the_keys_that_it_puts_after_its_large_deletion(keyspace):
    writes = Write(b"x58", b"lost", 0), BOTH, Write(b"x59", b"kept", 0)
    done = keyspace.run(keyspace.coordinator.commit(0, (), writes, b"request"))
    assert values(keyspace) == {"a": "", "x59": "kept", "z": ""}
    assert deleted_in_steps(keyspace, done.timestamp) == NAMES[:-1]


def test_a_large_lease_ends_in_steps_and_spares_the_keys_between_its_own(keyspace):
    do(keyspace, Put(b"x55"))
    done = keyspace.run(keyspace.coordinator.leases.revoke(7))
    assert values(keyspace) == {"a": "", "x55": "", "z": ""}
    assert deleted_in_steps(keyspace, done.revision) == [name for name in NAMES if name != b"x55"]


def test_the_clean_up_completes_the_deletion_of_a_dead_node(keyspace):
    locked = keyspace.run(propose(RIGHT, LockFirst(txn(3), 3, (), (), (DeletedRange(KeyRange(b"x", b"y")),))))
    done = keyspace.run(propose(LEDGER, Decide(txn(3), ((RIGHT, locked.index),))))
    keyspace.run(keyspace.coordinator.tidy())
    assert deleted_in_steps(keyspace, done.timestamp) == NAMES[60:]


def test_a_waiting_request_continues_a_deletion_only_if_it_stands_still(keyspace):
    locked = keyspace.run(propose(RIGHT, LockFirst(txn(3), 3, (), (), (DeletedRange(KeyRange(b"x", b"y")),))))
    done = keyspace.run(propose(LEDGER, Decide(txn(3), ((RIGHT, locked.index),))))
    step = Resolve(((txn(3), done.timestamp),))
    waiting = keyspace.start(resolve(RIGHT, step))
    for steps in (1, 2, 3):
        keyspace.run(pause(REMOVAL_TIMEOUT // 2))
        assert keyspace.proposed.count(step) == steps and not waiting
        keyspace.run(propose(RIGHT, step))
    keyspace.finish(waiting)
    assert deleted_in_steps(keyspace, done.timestamp) == NAMES[60:]


def test_a_deletion_in_steps_has_the_same_limit(keyspace, monkeypatch):
    assert overlay.MAX_DELETED_BYTES // overlay.DELETED_KEY_BYTES < footprints.DELETION_SUBS // footprints.MAX_SUBRANGES
    monkeypatch.setattr(overlay, "MAX_DELETED_BYTES", 53 * 119)
    assert do(keyspace, BOTH) == overlay.DELETION_TOO_LARGE
    assert do(keyspace, DeleteRange(b"b01", b"y")).deleted == 119


def test_each_kind_of_request_meets_the_lock_of_a_deleted_range():
    group, keys, write = group_with([(b"b", b"1")]), KeyRange(b"a", b"c"), Write(b"b", b"", 0)
    group.do(Prepare(txn(2, 1), 2, (KeyRange(b"b", b"d"),), ()))
    assert group.do(LockFirst(txn(2, 2), 2, (), (), (DeletedRange(keys),))).rivals == ((txn(2, 1), 2),)
    group.do(Resolve(((txn(2, 1), ABORTED),)))
    assert (
        group.do(Prepare(txn(2, 3), 2, (), (write,)))
        == group.do(Prepare(txn(2, 4), 2, (keys,), ()))
        == Busy(txn(2, 2), 2)
    )
    assert group.do(PrepareBatch(txn(2, 5), (Part(0, [write], [], [], 2), Part(1, [], [], [b"b"], 2)))).refused == (
        0,
        1,
    )
    assert group.read(ReadKeys([b"b"], [2], 99)) == [None]
    assert group.read(ReadAt(Range(b"b"), 2)).holders == group.do(Freeze(keys, 2)).holders == (txn(2, 2),)
