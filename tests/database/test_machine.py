"""Tests of the whole state machine: the same entries always give the same bytes, and no request raises an exception."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from pathlib import Path
from random import Random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ostraka.database import commands as c
from ostraka.database import error_messages
from ostraka.database.cluster.alarms import MAX_ALARMS, AlarmKind
from ostraka.database.digest import digest_of
from ostraka.database.machine import Database
from ostraka.database.state import STATE_KEY, DatabaseState
from ostraka.errors import NewerFormat
from ostraka.model.buckets import BucketBasics, Ring, RingMember, ValueType
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, unpack
from tests.database.execution.random_entries import ALICE, BOB, random_entries, run
from tests.seeds import share

from .dict_table import DictTable
from .local_database import LocalDatabase, entry


@pytest.mark.parametrize("seed", range(share(20)))
def test_restarts_between_entries_change_no_byte(seed: int) -> None:
    entries = random_entries(seed, 40)
    once = run(entries, set())
    assert run(entries, set(range(100))) == once
    assert run(entries, set(Random(seed).sample(range(40), 10))) == once


FINGERPRINT = """
import hashlib
from tests.database.execution.random_entries import random_entries, run
rows, seen, digest = run(random_entries(4, 60), {20, 40})
print(hashlib.sha256(repr((sorted(rows.items()), seen, digest)).encode()).hexdigest())
"""


@pytest.mark.medium
def test_hash_seeds_change_no_byte() -> None:
    """Another process with another hash seed gets the same result: nothing depends on `hash` or a set's order."""
    rows, seen, digest = run(random_entries(4, 60), {20, 40})
    expected = hashlib.sha256(repr((sorted(rows.items()), seen, digest)).encode()).hexdigest()
    for seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": str(Path(__file__).parents[2])}
        done = subprocess.run(
            [sys.executable, "-c", FINGERPRINT], env=environment, capture_output=True, text=True, check=True, timeout=60
        )
        assert done.stdout.strip() == expected, f"PYTHONHASHSEED={seed} gives another state"


@settings(max_examples=share(300))
@given(st.lists(st.binary(max_size=20), max_size=4), st.binary(max_size=20))
def test_invalid_commands_are_refused_and_change_nothing(payloads: list[bytes], batch: bytes) -> None:
    table = DictTable()
    database = Database(table)
    requests = tuple(Request(bytes([0x92, 200]) + payload) for payload in payloads)
    outcome = database.apply(entry(1, requests), table)
    assert [c.decode_reply(reply) for reply in outcome.replies[0]] == [error_messages.UNKNOWN_COMMAND] * len(payloads)
    raw = Entry(2, 1, 0, Kind.REQUESTS, (Batch(1, 1, 1, bytes([0xC1]) + batch),))
    assert database.apply(raw, table).replies == [[]]
    assert not table.rows


@pytest.mark.medium
@settings(max_examples=share(300))
@given(st.binary(max_size=30), st.binary(max_size=40))
def test_any_payload_gets_a_reply(payload: bytes, batch: bytes) -> None:
    """The machine doesn't raise, and the reply can be decoded."""
    table = DictTable()
    outcome = Database(table).apply(entry(1, (Request(payload),)), table)
    assert isinstance(c.decode_reply(outcome.replies[0][0]), c.Reply)
    Database(table).apply(Entry(2, 1, 0, Kind.REQUESTS, (Batch(1, 1, 1, batch),)), table)


def test_a_command_with_a_field_too_many_is_of_another_version() -> None:
    """The unknown field's content is not decoded, even if it is deeply nested."""
    payload = b"\x98" + c.encode(c.Put(b"k", b"v"))[1:] + b"\x91" * 100_000
    table = DictTable()
    outcome = Database(table).apply(entry(1, (Request(payload),)), table)
    assert c.decode_reply(outcome.replies[0][0]) == error_messages.UNKNOWN_COMMAND


GOLDEN = [
    (c.Put(b"k", b"v", 3, True, False, True), "9701c4016bc4017603c3c2c3"),
    (c.Range(b"k", b"\0", 1, 2, 1, 4, True, False, 5, 6, 7, 8), "9d02c4016bc4010001020104c3c205060708"),
    (c.Publish(ALICE, 9), "93039501a5616c69636591ad687474703a2f2f613a3233383091ad687474703a2f2f613a32333739c209"),
    (c.RegisterSession(2**64 - 1), "9204cfffffffffffffffff"),
    (c.ClusterVersion(1), "920501"),
    (c.DeleteRange(b"k", b"l", True), "9406c4016bc4016cc3"),
    (c.Failure(14, "e", True), "94000ea165c3"),
    (c.PutDone(2, c.KeyValue(b"k", 1, 2, 3, b"v", 4)), "93010296c4016b010203c4017604"),
    (c.RangeDone(2, (c.KeyValue(b"k", 1, 2, 3, b"v"),), True, 5), "9502029196c4016b010203c4017600c305"),
    (c.Done(), "9103"),
    (c.SessionBegun(7), "920407"),
    (c.DeleteDone(2, 1, ()), "9405020190"),
    (
        c.Txn((c.Compare(b"k", b"l", 1, 2, 3, b"v"),), (c.Put(b"k"), None), (c.Txn(),)),
        "94079196c4016bc4016c010203c40176929701c4016bc40000c2c2c2c0919407909090",
    ),
    (c.Compact(7), "920807"),
    (c.Sweep(), "9109"),
    (
        c.TxnDone(2, True, (c.PutDone(2), c.RangeDone(2), c.DeleteDone(2, 1), c.TxnDone(2, False))),
        "940602c394930102c095020290c2009405020190940602c290",
    ),
    (c.InitialMembers(((1, ("u",)),)), "921091920191a175"),
    (c.AddMember(1, ("u",), True), "95110191a175c3c400"),
    (c.UpdateMember(1, ("u",)), "93120191a175"),
    (c.MemberVersion(1, 2), "93150102"),
    (c.CompactDone(7), "920707"),
    (c.SweepDone(7, True), "930807c3"),
    (c.LeaseGrant(-2, 9), "930afe09"),
    (c.LeaseRevoke(2), "920b02"),
    (c.LeaseRenew((2**63 - 1, 1)), "920c92cf7fffffffffffffff01"),
    (c.LeaseExpire((1,)), "920d9101"),
    (c.LeaseTimeToLive(1, True), "930e01c3"),
    (c.LeaseGranted(7, 9), "930a0709"),
    (c.LeaseRevoked(7), "920b07"),
    (c.LeaseRenewed(7, (9, 0)), "930c07920900"),
    (c.LeaseExpired(7, (1,)), "930d079101"),
    (c.LeaseTimeLeft(7, 8, 9, (b"k",)), "950e07080991c4016b"),
    (c.CreateKeyspace("a", 2, (b"k",), (1, 2)), "9532a1610291c4016b920102"),
    (c.DeleteKeyspace("a"), "9237a161"),
    (c.DeleteClosedKeyspace("a", 1, 2), "943ba1610102"),
    (c.InKeyspace("a", c.RoleRevokePermission("r", b"k")), "9336a1619420a172c4016bc400"),
    (c.KeyspaceCreated(c.Keyspace("a", 1, 2, (3, 4), (b"k",), (1, 2))), "923296a161010292030491c4016b920102"),
    (c.CreateBucket("a", ValueType.COUNTER, 3, 2, 2, 1, True, (1, 2)), "9933a161a7636f756e74657203020201c3920102"),
    (c.DeleteBucket("a"), "9234a161"),
    (c.UpdateBucket("a", c.BucketSettings(3, ttl=1), 2), "94ccd3a1619703000000c0c00102"),
    (c.ChangeRing(Ring(2, (RingMember(1, "r"),), (RingMember(2),), (2,), (2,))), "92359502919201a172919202a091029102"),
    (c.BucketCreated(BucketBasics("a", 1, ValueType.COUNTER, 3, 2, 2, 1)), "923398a16101a7636f756e74657203020201c3"),
    (c.Calls(b"x"), "923cc40178"),
    (c.CallsDone(b"y"), "923cc40179"),
]


@pytest.mark.parametrize(("said", "expected"), GOLDEN, ids=lambda value: type(value).__name__)
def test_the_bytes_of_commands_and_replies_never_change(said: c.Command | c.Reply, expected: str) -> None:
    """Logs and tables contain these bytes, and members of different versions exchange them."""
    assert c.encode(said).hex() == expected
    decode = c.decode_command if isinstance(said, c.Command) else c.decode_reply
    assert decode(bytes.fromhex(expected)) == said


def test_a_member_keeps_its_disk() -> None:
    store = LocalDatabase(DictTable())
    assert store.do(c.Publish(BOB, 7)) == c.Done()
    assert store.do(c.Publish(ALICE, 5)) == c.Done()
    moved = c.MemberInfo(1, "alice", ("http://c:2380",), ())
    assert store.do(c.Publish(moved, 5)) == c.Done()
    assert store.do(c.Publish(ALICE, 6)) == error_messages.WRONG_DISK
    listed = store.database.read(c.ListMembers(), store.table)
    assert listed.registrations == (c.Registration(moved, 5), c.Registration(BOB, 7))
    assert store.database.read(c.ReadStatus(), store.table).revision == 1, "a registration makes no revision"


def test_a_member_that_has_left_is_forgotten_once_it_is_in_no_configuration() -> None:
    store = LocalDatabase(DictTable())
    for member in (ALICE, BOB):
        store.do(c.Publish(member, 1))
    leaving = Members((1,), outgoing=(1, BOB.id))
    for members, left in ((leaving, [1, BOB.id]), (Members((1,)), [1])):
        store.index += 1
        store.database.apply(Entry(store.index, 1, 0, Kind.MEMBERS, members=members), store.table)
        listed = store.database.read(c.ListMembers(), store.table).registrations
        assert [registration.member.id for registration in listed] == left


def test_the_cluster_version_never_goes_back() -> None:
    store = LocalDatabase(DictTable())
    for version in (12, 11):
        assert store.do(c.ClusterVersion(version)) == c.Done()
    assert store.database.read(c.ReadStatus(), store.table) == c.DatabaseStatus(1, -1, 12)


def test_a_member_stops_if_the_cluster_version_is_newer_than_its_own() -> None:
    store = LocalDatabase(DictTable())
    now, following = c.COMMAND_VERSION, c.COMMAND_VERSION + 1
    expected = f"version {following} of its commands, and this version of Ostraka knows {now}"
    with pytest.raises(NewerFormat, match=expected):
        store.do(c.ClusterVersion(following))
    newer = LocalDatabase(DictTable())
    newer.database.version = following
    newer.database.load(newer.table)
    newer.do(c.ClusterVersion(following))
    with pytest.raises(NewerFormat):
        Database(newer.table)


@pytest.mark.parametrize("version", [2, 10])
def test_a_cluster_version_of_no_release_is_refused(version: int) -> None:
    store, expected = LocalDatabase(DictTable()), f"version {version} of its commands, and no release"
    with pytest.raises(NewerFormat, match=expected):
        store.do(c.ClusterVersion(version))
    assert not store.table.rows
    with pytest.raises(NewerFormat, match=expected):
        Database(DictTable({STATE_KEY: msgspec.msgpack.encode(DatabaseState(cluster_version=version))}))


def test_a_members_version_is_stored_until_it_is_removed() -> None:
    store = LocalDatabase(DictTable())
    assert store.do(c.MemberVersion(1, 2)) == error_messages.MEMBER_NOT_FOUND
    store.do(c.InitialMembers(((1, ("u",)), (2, ("v",)))))
    for member, version in ((1, 3), (2, 2), (1, 2)):
        assert store.do(c.MemberVersion(member, version)) == c.Done()
    assert store.database.read(c.ListMembers(), store.table).versions == ((1, 2), (2, 2))
    store.index += 1
    store.database.apply(Entry(store.index, 1, 0, Kind.MEMBERS, members=Members((1,))), store.table)
    assert store.database.read(c.ListMembers(), store.table).versions == ((1, 2),)


def test_a_new_table_replaces_the_cached_state() -> None:
    """After a snapshot the machine gets a new table, and loads its caches from there."""
    store, other = LocalDatabase(DictTable()), LocalDatabase(DictTable())
    client = other.session()
    other.submit(Request(c.encode(c.Put(b"k", b"v")), client, 1))
    store.do(c.Put(b"a", b""))
    store.do(c.Put(b"a", b""))
    store.table = DictTable(other.table.rows)
    assert store.read(key=b"k").revision == 2
    assert store.submit(Request(c.encode(c.Put(b"k", b"v")), client, 1)) == [c.PutDone(2)]
    assert store.database.digest(store.table) == digest_of(DictTable(store.table.rows))


def test_no_operations_change_nothing() -> None:
    table = DictTable()
    outcome = Database(table).apply(Entry(1, 1, 0), table)
    assert (list(outcome.replies), list(outcome.changes), table.rows) == ([], [], {})


def test_an_unknown_query_raises_a_type_error() -> None:
    with pytest.raises(TypeError, match="not a query"):
        LocalDatabase(DictTable()).database.read("k", DictTable())


@pytest.mark.medium
def test_random_entries_have_all_kinds_of_requests() -> None:
    """The random entries have executed, repeated, refused and malformed requests. The tests above need all of them."""
    kinds = set()
    for seed in range(80):
        entries = random_entries(seed, 40)
        _, seen, _ = run(entries, set())
        for replies, _ in seen:  # type: ignore[misc]
            kinds |= {(type(r).__name__, getattr(r, "message", "")) for b in replies for r in map(c.decode_reply, b)}
        assert any(unpack(batch.requests) for each in entries for batch in each.batches)
    expected = [
        error_messages.REPLY_DISCARDED,
        error_messages.SESSION_UNKNOWN,
        error_messages.UNKNOWN_COMMAND,
        error_messages.WRONG_DISK,
    ]
    assert {("Failure", failure.message) for failure in expected} <= kinds
    assert {name for name, _ in kinds} >= {
        "PutDone",
        "DeleteDone",
        "RangeDone",
        "SessionBegun",
        "Done",
        "KeyspaceCreated",
        "BucketCreated",
    }
    assert {name for name, _ in kinds} >= {
        "LeaseGranted",
        "LeaseRevoked",
        "LeaseRenewed",
        "LeaseExpired",
        "LeaseTimeLeft",
    }


def test_without_space_only_commands_that_free_space_are_executed() -> None:
    driver = LocalDatabase(DictTable())
    put, nested = c.Put(b"a", b"1"), c.Txn(success=(c.Txn(failure=(c.Put(b"b"),)),))
    driver.do(put)
    assert driver.do(c.Alarm(7, True)) == driver.do(c.Alarm(3, True)) == c.Done()
    for refused in (put, c.Txn(success=(put,)), c.Txn(failure=(put,)), nested, c.LeaseGrant(1, 60)):
        assert driver.do(refused) == error_messages.NO_SPACE
    driver.database = Database(driver.table)  # The alarm survives a restart.
    assert driver.do(put) == error_messages.NO_SPACE
    assert driver.read(key=b"a").count == 1
    assert driver.do(c.Txn(success=(c.DeleteRange(b"a"),))).revision == 3
    assert driver.do(c.Compact(3)) == c.CompactDone(3) and driver.do(c.Sweep()).more is False
    assert driver.database.read(c.ReadStatus(), driver.table).full_members == (3, 7)
    assert driver.do(c.Alarm(7, False)) == c.Done() and driver.do(put) == error_messages.NO_SPACE
    driver.index += 1
    driver.database.apply(Entry(driver.index, 1, 0, Kind.MEMBERS, members=Members((7,))), driver.table)
    assert driver.do(put).revision == 4, "a removed member has no alarm"


def test_an_alarm_of_a_comparison_is_raised_once_and_refuses_all_writes() -> None:
    driver = LocalDatabase(DictTable())
    put, corrupt = c.Put(b"a", b"1"), c.SetAlarm(0, AlarmKind.CORRUPT, True, check=5)
    assert driver.do(corrupt) == error_messages.UNKNOWN_COMMAND, "older members don't know it"
    driver.do(c.ClusterVersion(11))
    driver.do(c.LeaseGrant(1, 1))
    driver.do(corrupt)
    driver.database = Database(driver.table)
    for refused in (
        put,
        c.DeleteRange(b"a"),
        c.Txn(success=(put,)),
        c.Compact(1),
        c.LeaseGrant(2, 1),
        c.LeaseRevoke(1),
    ):
        assert driver.do(refused) == error_messages.CORRUPT
    assert driver.do(c.LeaseExpire((1,))).expired == () and driver.do(c.Txn()).succeeded
    assert driver.do(c.SetAlarm(0, AlarmKind.CORRUPT, False)).found
    driver.do(corrupt)
    assert driver.do(put).revision == 2, "a member that repeats an old comparison raises no alarm"
    for member in range(MAX_ALARMS):
        driver.do(c.SetAlarm(member, AlarmKind.NOSPACE, True))
    assert driver.do(c.SetAlarm(MAX_ALARMS, AlarmKind.NOSPACE, True)) == error_messages.TOO_MANY_ALARMS
