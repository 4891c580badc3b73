"""A ledger refuses requests whose permissions were checked before the last change of users or roles.

The coordinator in these tests lags behind: it always uses the permissions of version 3.
"""

from __future__ import annotations

import pytest

from ostraka.database.commands import Compare, DeleteRange, Put, PutDone, Range, Txn
from ostraka.errors import Conflict
from ostraka.model.ids import SECOND
from ostraka.sharding.commands import KeyRange, ReadClock, RequirePermissions, Sweep, Write
from ostraka.sharding.permissions import PermissionsChanged, check, permitted, require
from ostraka.sharding.reads import fresh_snapshot
from ostraka.sharding.steps import Propose

from .local_group import LocalGroup, make_ledger_shard
from .local_keyspace import LEDGER, LocalKeyspace

KNOWN, NEXT = 3, 5  # The versions that the coordinator has used, and that the ledger requires later.
REQUEST = b"0123456789abcdef"
A, Z = KeyRange(b"a", b"a\0"), KeyRange(b"z", b"z\0")


@pytest.fixture
def keyspace() -> LocalKeyspace:
    keyspace = LocalKeyspace()
    keyspace.run(keyspace.coordinator.execute(Put(b"a", b"1")))
    return keyspace


def works(coordinator, start):
    """Works of all kinds, also some that fail. `a` has existed since `start`, and `z` does not exist."""
    compare = Txn((Compare(b"a"),), (Range(b"a"),), (Range(b"z"),))
    return {
        "put": lambda: coordinator.execute(Put(b"a", b"2")),
        "put in the other group": lambda: coordinator.execute(Put(b"y", b"2")),
        "put in two groups": lambda: coordinator.execute(Txn((), (Put(b"a", b"2"), Put(b"z", b"2")))),
        "failed put": lambda: coordinator.execute(Put(b"z", b"", ignore_value=True)),
        "deletion of nothing": lambda: coordinator.execute(DeleteRange(b"z")),
        "comparison": lambda: coordinator.execute(compare),
        "read": lambda: coordinator.read(Range(b"a")),
        "read of an old revision": lambda: coordinator.read(Range(b"a"), start),
        "count": lambda: coordinator.read(Range(b"\0", b"\0", count_only=True)),
        "commit": lambda: coordinator.commit(start, [A], [Write(b"z", b"2", 0)], REQUEST),
        "commit without writes": lambda: coordinator.commit(start, [A], [], REQUEST),
        "conflict": lambda: coordinator.commit(1, [A], [Write(b"z", b"2", 0)], REQUEST),
        "deletion in a commit": lambda: coordinator.commit(0, [], [DeleteRange(b"a", b"\0")], REQUEST),
    }


def data(keyspace):
    return [(pair.key, pair.value) for pair in keyspace.run(keyspace.coordinator.read(Range(b"\0", b"\0"))).kvs]


def test_an_outdated_permission_writes_and_shows_nothing(keyspace):
    """Also no errors, since these could show whether a key exists or has changed."""
    start = keyspace.run(fresh_snapshot(LEDGER)).timestamp
    keyspace.run(require(LEDGER, NEXT))
    for name, work in works(keyspace.coordinator, start).items():
        for version in (0, KNOWN):
            with pytest.raises(PermissionsChanged):
                keyspace.run(permitted(LEDGER, version, work()))
                pytest.fail(f"{name} with version {version}")
        assert data(keyspace) == [(b"a", b"1")], name
    keyspace.advance(SECOND)
    assert not any(keyspace.locks().values())
    with pytest.raises(PermissionsChanged):
        keyspace.run(check(LEDGER, KNOWN))
    keyspace.run(check(LEDGER, NEXT))


@pytest.mark.parametrize("version", [NEXT, NEXT + 1])
def test_a_present_permission_gives_the_usual_results(keyspace, version):
    keyspace.run(require(LEDGER, NEXT))
    keyspace.run(require(LEDGER, KNOWN))  # It comes late, and changes nothing.
    start = keyspace.run(fresh_snapshot(LEDGER)).timestamp
    for name, work in works(keyspace.coordinator, start).items():
        if name == "conflict":
            with pytest.raises(Conflict):
                keyspace.run(permitted(LEDGER, version, work()))
        elif not name.startswith("commit"):
            assert keyspace.run(permitted(LEDGER, version, work())) is not None, name
    assert data(keyspace) == []


def test_a_change_during_a_write_is_noticed_by_the_ledger(keyspace):
    """Whenever the change happens, the write is either committed before it, or refused."""
    committed = refused = 0
    for turns in range(12):
        started = keyspace.start(
            permitted(LEDGER, KNOWN + 2 * turns, keyspace.coordinator.execute(Put(b"x", b"%d" % turns)))
        )
        for _ in range(turns):
            keyspace.turn()
        keyspace.run(require(LEDGER, KNOWN + 2 * turns + 1))
        written = (b"x", b"%d" % turns) in data(keyspace)
        while not started:
            keyspace.turn()
        assert isinstance(started[0], PutDone if written else PermissionsChanged)
        committed, refused = committed + written, refused + (not written)
    assert committed and refused


def test_a_ledger_with_keys_commits_nothing_with_old_permissions():
    keyspace = LocalKeyspace()
    commit = keyspace.coordinator.commit(1, (), (Write(b"a", b"1", 0),), REQUEST)
    assert keyspace.run(permitted(LEDGER, KNOWN, commit)).timestamp == 2
    keyspace.run(require(LEDGER, NEXT))
    commit = keyspace.coordinator.commit(2, (), (Write(b"a", b"2", 0),), REQUEST[::-1])
    with pytest.raises(PermissionsChanged):
        keyspace.run(permitted(LEDGER, KNOWN, commit))
    assert data(keyspace) == [(b"a", b"1")]


def test_data_that_is_newer_than_the_clock_needs_another_check(keyspace):
    def work():
        yield from fresh_snapshot(LEDGER)
        yield Propose(LEDGER, RequirePermissions(NEXT))  # As if another node changed the permissions meanwhile.
        return "data that was written after that"

    with pytest.raises(PermissionsChanged):
        keyspace.run(permitted(LEDGER, KNOWN, work()))


def test_an_executed_request_is_confirmed_after_a_change(keyspace):
    """The client repeats it, since it had no answer. It must not be told that nothing was done."""

    def commit():
        return permitted(LEDGER, KNOWN, keyspace.coordinator.commit(0, [], [Write(b"z", b"2", 0)], REQUEST))

    done = keyspace.run(commit())
    keyspace.run(require(LEDGER, NEXT))
    assert keyspace.run(commit()) == done


def test_a_local_read_uses_the_permissions_of_the_state_that_it_reads(keyspace):
    coordinator, start = keyspace.coordinator, keyspace.run(fresh_snapshot(LEDGER)).timestamp
    keyspace.groups[LEDGER].read_index = None  # A call of it would fail.
    assert keyspace.run(permitted(LEDGER, 0, coordinator.read(Range(b"a"), start), is_local=True)).count == 1
    del keyspace.groups[LEDGER].read_index
    keyspace.run(require(LEDGER, NEXT))
    with pytest.raises(PermissionsChanged):
        keyspace.run(permitted(LEDGER, KNOWN, coordinator.read(Range(b"a"), start), is_local=True))


def test_the_required_version_survives_a_restart():
    group = LocalGroup(make_ledger_shard)
    group.do(Sweep())
    assert b"lzp" not in group.table.rows, "the rows are those of version 3 until users are changed"
    group.do(RequirePermissions(NEXT))
    group.do(RequirePermissions(KNOWN))
    group.machine.load(group.table)
    assert group.read(ReadClock()).permissions == NEXT
