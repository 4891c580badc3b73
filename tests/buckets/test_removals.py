"""Removals of what a client has read, sessions with lost writes, deleted buckets, and values at their limits."""

from __future__ import annotations

import tracemalloc

import msgspec
import pytest

from ostraka.buckets.messages import RowsRead, Store, TombstonesRequest
from ostraka.buckets.operations import Add, Assign, ChangeMap, ChangeSet, Delete, SetFlag
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Changed, Found, Get, Scan, Session
from ostraka.buckets.serving import catching_up
from ostraka.buckets.state import data
from ostraka.buckets.values import types
from ostraka.errors import NotExecuted, Refused, TooFewReplicas
from ostraka.model.buckets import ValueType as T

from .cluster import decode
from .replicas import BOUNDED, SET, add, bucket, change, ready, rows

ADD, REMOVE = ChangeSet((b"x",)), ChangeSet((), (b"x",))
OPPOSITES = [
    (SET, ADD, REMOVE, None),
    (T.REMOVE_WINS_SET, REMOVE, ADD, (b"x",)),
    (T.ENABLE_WINS_FLAG, SetFlag(True), SetFlag(False), False),
    (T.DISABLE_WINS_FLAG, SetFlag(False), SetFlag(True), True),
    (T.MAP, ChangeMap(((b"f", SET, ADD),)), ChangeMap((), ((b"f", SET),)), None),
    (T.MAP, ChangeMap(((b"f", SET, ADD),)), ChangeMap(((b"f", SET, REMOVE),)), None),
]
"""A type, a change that wins over concurrent ones, its opposite, and the value after both."""


def with_a_cut_link(kind, quorum):
    """Members 1 and 3 can't reach each other. Member 3 is asked before anti-entropy repairs it."""
    cluster = ready(3, bucket(kind, quorum, quorum, quorum))
    cluster.run(3)
    cluster.cut = {frozenset((1, 3))}
    return cluster


@pytest.mark.parametrize(("kind", "first", "second", "expected"), OPPOSITES)
def test_a_change_overrides_all_that_a_read_would_find(kind, first, second, expected):
    cluster = with_a_cut_link(kind, 2)
    change(cluster, 1, first)
    change(cluster, 3, second)
    cluster.run(5)
    assert cluster.ask(2, Get(1, b"key", read=3)).value == expected


@pytest.mark.parametrize(("kind", "first", "second", "expected"), OPPOSITES)
def test_a_change_overrides_what_its_client_has_observed_elsewhere(kind, first, second, expected):
    cluster = with_a_cut_link(kind, 1)
    observed = change(cluster, 1, first).seen
    cluster.run(0.05)
    change(cluster, 3, second, observed=observed)
    cluster.run(5)
    assert cluster.ask(2, Get(1, b"key", read=3)).value == expected


@pytest.mark.parametrize(
    ("kind", "first", "second"),
    [
        (T.REMOVE_WINS_SET, ADD, REMOVE),
        (T.DISABLE_WINS_FLAG, SetFlag(True), SetFlag(False)),
        (T.MAP, ChangeMap(((b"f", T.REMOVE_WINS_SET, ADD),)), ChangeMap(((b"f", T.REMOVE_WINS_SET, REMOVE),))),
    ],
)
def test_the_deletion_of_a_winning_removal_brings_nothing_back(kind, first, second):
    cluster = with_a_cut_link(kind, 1)
    observed = change(cluster, 1, first).seen
    cluster.run(0.05)
    change(cluster, 3, second, observed=observed)
    change(cluster, 3, Delete(), seen=cluster.ask(3, Get(1, b"key")).seen)
    cluster.run(5)
    assert cluster.ask(2, Get(1, b"key", read=3)).value is None


def test_an_addition_needs_no_other_owner_and_keeps_what_the_client_has_observed():
    cluster = ready(2, bucket(SET, 1, 1, 1, replicas=2))
    cluster.divide([1], [2])
    observed = change(cluster, 1, ADD).seen
    observed = change(cluster, 2, ChangeSet((b"y",)), observed=observed).seen
    assert isinstance(cluster.ask(2, Change(1, b"key", REMOVE, observed=observed)), TooFewReplicas)


def test_a_client_removes_its_own_earlier_writes_beside_concurrent_ones():
    def assign(name, seen):
        return change(cluster, 1, ChangeMap(((name, T.MULTI_VALUE_REGISTER, Assign(b"x")),)), seen=seen).seen

    cluster = ready(1, bucket(T.MAP, 1, 1, 1, replicas=1))
    seen = assign(b"first", None)
    assign(b"concurrent", None)
    seen = assign(b"third", assign(b"second", seen))
    assert [name for name, _ in change(cluster, 1, Delete(), seen=seen).value] == [b"concurrent"]


def test_the_reply_to_a_retry_has_the_context_of_its_value():
    cluster = ready(3, bucket(SET, 2, 2, 2))
    cluster.ask(1, add(b"x"))
    cluster.ask(1, add(b"y", request=b"id"))
    again = cluster.ask(1, add(b"y", request=b"id", age=1))
    assert (again.value, change(cluster, 1, Delete(), seen=again.seen).value) == ((b"x", b"y"), ())


# ---- Sessions --------------------------------------------------------------------------------------------------------


def test_only_the_session_that_has_seen_a_lost_write_is_refused():
    cluster = ready(3, bucket(SET, 1, 1, 1))
    cluster.divide([1], [2, 3])
    writer = change(cluster, 1, ADD, b"a", session=Session()).session
    writer = change(cluster, 2, ADD, b"b", session=writer).session
    reader = cluster.ask(2, Get(1, b"b", session=Session())).session
    assert isinstance(cluster.ask(2, Get(1, b"a", session=reader)), TooFewReplicas), "member 1 may come back"
    cluster.heal()
    cluster.replace(1)
    assert cluster.run(30, cluster.finish_ring_change)
    cluster.run(1)
    for member in cluster.members:
        reader = cluster.ask(member, Get(1, b"b", session=reader)).session
        found = cluster.ask(member, Get(1, b"a", session=reader))
        assert isinstance(found, Found), found
        reader = change(cluster, member, ADD, b"a", session=found.session).session
    refused = cluster.ask(2, Get(1, b"a", session=writer))
    assert isinstance(refused, Refused) and "were lost" in str(refused), refused


def test_sessions_read_a_row_that_arrived_without_its_clock():
    """Repair has brought the row, and then the disk of its coordinator was lost."""
    cluster = ready(3, bucket(SET, 1, 1, 1))
    cluster.divide([1], [2, 3])
    change(cluster, 1, ADD)
    cluster.members[2].replica.data.absorb(1, b"key", cluster.members[1].replica.data.row(1, b"key"))
    cluster.heal()
    cluster.replace(1)
    assert cluster.run(30, cluster.finish_ring_change)
    cluster.run(10)
    session = cluster.ask(2, Get(1, b"key", session=Session())).session
    assert cluster.ask(3, Get(1, b"key", session=session)).value == (b"x",)


def test_the_sessions_of_writers_do_not_use_up_that_of_a_reader(monkeypatch):
    monkeypatch.setattr(catching_up, "MAX_PARTITIONS", 2)
    cluster = ready(1, bucket(SET, 1, 1, 1, replicas=1))
    for key in (b"a", b"b", b"c"):
        change(cluster, 1, ADD, session=change(cluster, 1, ADD, key, session=Session()).session)
    session = cluster.ask(1, Get(1, b"key", session=Session())).session
    assert cluster.ask(1, Get(1, b"a", session=session)).value == (b"x",)


# ---- Deleted buckets -------------------------------------------------------------------------------------------------


def create_again(cluster, members):
    """Delete the bucket, and create it again. Only these members know it."""
    cluster.buckets = (msgspec.structs.replace(cluster.buckets[0], number=2),)
    for number in members:
        cluster.tell(cluster.members[number])


def test_a_member_that_lags_reads_no_deleted_bucket(monkeypatch):
    """The others need some time to remove their rows."""
    monkeypatch.setattr("ostraka.buckets.background.handover.DROP_ROWS", 1)
    cluster = ready(3, bucket(SET, 2, 2, 2))
    for key in (b"key", *(b"%d" % number for number in range(150))):
        change(cluster, 1, ADD, key)
    create_again(cluster, [2, 3])
    for request in (Get(1, b"key"), Scan(1, partition_of(b"key"))):
        assert isinstance(cluster.ask(1, request), TooFewReplicas)


def test_the_rows_of_a_deleted_bucket_are_removed_also_after_a_crash(monkeypatch):
    monkeypatch.setattr("ostraka.buckets.background.handover.DROP_ROWS", 1)
    cluster = ready(1, old := bucket(SET, 1, 1, 1, replicas=1))
    for key in range(200):
        change(cluster, 1, ADD, b"%d" % key)
    create_again(cluster, [1])
    cluster.run(0.2)
    assert rows(cluster, 1)
    cluster.buckets = (old,)  # After the start, the default group has an older state.
    cluster.members[1].restart()
    assert isinstance(cluster.ask(1, add(b"x")), TooFewReplicas)
    cluster.run(5)
    assert not rows(cluster, 1)


@pytest.mark.parametrize("delay", range(0, 40, 8))
def test_requests_in_progress_survive_the_deletion_of_their_bucket(delay):
    cluster = ready(3, bucket(BOUNDED, 2, 1, 1))
    cluster.divide([1], [2, 3], noticed=False)
    done = change(cluster, 2, Add(10), session=Session())
    cluster.run(0.1)
    cluster.cut.clear()
    results = []
    for request in (
        Get(1, b"key"),
        Get(1, b"key", session=done.session),
        Change(1, b"key", Add(-5), done.seen),
        Change(1, b"key", Add(1), request=b"id", age=1),
    ):
        cluster.members[1].ask(request, results.append)
    cluster.run(delay / 1000)
    create_again(cluster, [1])
    cluster.run(10)
    assert len(results) == 4 and not rows(cluster, 1)


def test_a_new_bucket_is_served_by_the_owners_that_know_it():
    cluster = ready(2, bucket(SET, 1, 1, 1, replicas=1))
    create_again(cluster, [1])
    results = {type(cluster.ask(1, Get(2, b"%d" % key))) for key in range(10)}
    assert results == {Found, TooFewReplicas}, "the client must try again"


# ---- Limits ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name_bytes", [3_000, 200_000])
@pytest.mark.parametrize("side", ["add", "remove"])
def test_a_change_that_is_too_large_is_refused_before_it_is_built(name_bytes, side):
    """Each element of a field is stored with the field's name."""
    cluster = ready(1, bucket(T.MAP, 1, 1, 1, replicas=1))
    elements = ChangeSet(**{side: tuple(b"%d" % each for each in range(10_000))})
    request = Change(1, b"key", ChangeMap(((bytes(name_bytes), T.REMOVE_WINS_SET, elements),)))
    tracemalloc.start()
    refused = cluster.ask(1, request)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert isinstance(refused, Refused) and "16 MiB" in str(refused) and peak < 1 << 20


def test_one_change_takes_no_value_over_its_limit(monkeypatch):
    monkeypatch.setattr(data, "MAX_ROW_BYTES", 1000)
    cluster = ready(1, bucket(SET, 1, 1, 1, replicas=1))
    change(cluster, 1, ChangeSet((bytes(600),)))
    assert isinstance(cluster.ask(1, add(b"x" * 600)), Refused)


def test_a_value_that_has_outgrown_its_limits_by_a_merge_can_shrink_and_be_restored(monkeypatch):
    monkeypatch.setattr(types, "MAX_ENTRIES", 2)
    cluster = ready(2, bucket(T.REMOVE_WINS_SET, 1, 1, 1, replicas=2))
    cluster.divide([1], [2])
    change(cluster, 1, ChangeSet((b"a", b"b")))
    change(cluster, 2, ChangeSet((b"c", b"d")))
    cluster.heal()
    cluster.run(5)
    assert change(cluster, 1, ChangeSet((), (b"a",))).value == (b"b", b"c", b"d")
    everything = Change(1, b"copy", ChangeSet((b"b", b"c", b"d")))
    assert isinstance(cluster.ask(1, everything), NotExecuted)
    assert isinstance(cluster.ask(1, msgspec.structs.replace(everything, restores=True)), Changed)


@pytest.mark.medium
def test_long_keys_do_not_make_messages_large(monkeypatch):
    """Hundreds of keys of 1 MiB in one message would exceed the largest frame."""
    cluster = ready(2, bucket(SET, 1, 1, 1, replicas=2))
    keys = [key for key in (b"%d" % each + bytes(200_000) for each in range(900)) if partition_of(key) == 0][:12]
    sizes, send = {}, cluster.send

    def observed(sender, receiver, message):
        kind = type(decode(message))
        sizes[kind] = max(sizes.get(kind, 0), len(message))
        send(sender, receiver, message)

    monkeypatch.setattr(cluster, "send", observed)
    cluster.divide([1], [2])
    for key in keys:
        change(cluster, 1, Delete(), key, seen=change(cluster, 1, ADD, key).seen)
    cluster.heal()
    cluster.ask(2, Scan(1, 0, read=2))
    cluster.run(30)
    assert not rows(cluster, 2)
    assert {RowsRead, TombstonesRequest, Store} <= sizes.keys() and max(sizes.values()) < 1_500_000, sizes
