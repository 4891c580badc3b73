"""Expiry on a simulated cluster. `test_expiry_laws` has the model."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ostraka.buckets import messages
from ostraka.buckets.causality import Seen
from ostraka.buckets.messages import Compare, Store
from ostraka.buckets.operations import Add, Assign, ChangeMap, ChangeSet, Delete
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Get, Scan
from ostraka.errors import Refused
from ostraka.model.buckets import ValueType
from ostraka.model.ids import SECOND

from .replicas import BOUNDED, COUNTER, SET, are_equal, bucket, change, owners, ready, rows

REGISTER = ValueType.MULTI_VALUE_REGISTER
X, Y = ChangeSet((b"x",)), ChangeSet((b"y",))


def with_ttl(kind=SET):
    return ready(3, replace(bucket(kind, 2, 2, 2), ttl=10 * SECOND))


def read(cluster, member=1):
    return cluster.ask(member, Get(1, b"key")).value


def test_a_key_expires_after_its_last_write_and_leaves_no_row():
    cluster = with_ttl()
    change(cluster, 1, X)
    cluster.run(8)
    change(cluster, 2, Y)
    cluster.run(9.7)
    assert read(cluster) == (b"x", b"y")
    cluster.run(0.4)
    assert read(cluster) is None and not cluster.ask(1, Scan(1, partition_of(b"key"))).rows
    cluster.run(11)
    assert not any(rows(cluster, each) for each in cluster.members)


@pytest.mark.parametrize(("kind", "first", "second", "value"), [(SET, X, Y, (b"y",)), (COUNTER, Add(5), Add(1), 1)])
def test_a_write_does_not_renew_an_expired_value(kind, first, second, value):
    cluster = with_ttl(kind)
    change(cluster, 1, first)
    cluster.run(1)
    cluster.divide([1, 2], [3])
    cluster.run(10)
    assert change(cluster, 1, second).value == value
    cluster.heal()
    cluster.run(1.1)
    assert read(cluster, 3) == value


@pytest.mark.parametrize("quorums", [(2, 2, 2), (3, 1, 1), (1, 1, 1)])
def test_an_outdated_owner_does_not_delete_a_renewed_key(quorums):
    cluster = ready(3, replace(bucket(SET, *quorums), ttl=10 * SECOND))
    first, *others = owners(cluster, b"key")
    change(cluster, first, X)
    cluster.run(1)
    cluster.lose(Store, Compare)
    cluster.divide([first], others)
    for _ in range(3):
        cluster.run(6)
        change(cluster, others[0], Y)
    cluster.heal()
    cluster.run(7)
    assert change(cluster, first, Y).value == (b"x", b"y")


@pytest.mark.parametrize("ttls", [[0], [100], [100, 0], [0, 100, 200]])
def test_another_ttl_revives_no_expired_value(ttls):
    cluster = with_ttl()
    change(cluster, 1, X)
    cluster.lose(messages.TombstonesRequest)
    cluster.run(8)
    change(cluster, 1, X, b"young")
    cluster.run(3)
    for ttl in ttls:
        cluster.buckets = (cluster.buckets[0].with_ttl(ttl * SECOND, cluster.members[1].wall_clock()),)
        cluster.update()
        assert cluster.run(20, cluster.finish_ring_change)
    cluster.run(9)
    assert read(cluster) is None and cluster.ask(1, Get(1, b"young")).value == (b"x",)
    assert change(cluster, 2, Y).value == (b"y",)


def with_stand_in(kind, first):
    """A key with a TTL of 10 s, its owners, and a member that is cut off from them."""
    cluster = ready(4, replace(bucket(kind, 2, 2, 2), ttl=10 * SECOND, available=True))
    home = owners(cluster, b"key")
    (stand_in,) = set(cluster.members) - set(home)
    change(cluster, home[0], first)
    cluster.divide(home, [stand_in])
    return cluster, home, stand_in


@pytest.mark.parametrize("pause", [0, 3])  # The hint arrives with the read, or by the handoff.
@pytest.mark.parametrize(
    ("kind", "first", "second", "value"), [(SET, X, Y, (b"y",)), (COUNTER, Add(5), Add(1), 1), (SET, X, Delete(), None)]
)
def test_a_hint_revives_no_expired_value(kind, first, second, value, pause):
    cluster, home, stand_in = with_stand_in(kind, first)
    cluster.run(11)
    change(cluster, stand_in, second, seen=Seen({}))
    cluster.heal()
    cluster.run(pause)
    assert read(cluster, stand_in) == value
    cluster.run(4)
    assert read(cluster, home[2]) == value and not cluster.members[stand_in].replica.status().hints


@pytest.mark.parametrize(("written", "healed", "value"), [(8, 12, (b"x", b"y")), (11, 22, None)])
def test_a_hint_counts_from_the_time_of_its_write(written, healed, value):
    cluster, _, stand_in = with_stand_in(SET, X)
    cluster.run(written)
    change(cluster, stand_in, Y)
    cluster.run(healed - written)
    cluster.heal()
    cluster.run(3)
    assert read(cluster) == value


def test_a_stand_in_keeps_a_counter_alive_until_its_writes_end():
    cluster, home, stand_in = with_stand_in(COUNTER, Add(100))
    for _ in range(2):
        cluster.run(8)
        change(cluster, stand_in, Add(1))
    cluster.heal()
    cluster.run(3)
    assert read(cluster) == 102
    cluster.run(20)
    assert not rows(cluster, home[0])


@pytest.mark.medium
@pytest.mark.parametrize(("renewed", "value"), [(8, 111), (11, 11)])
def test_a_timely_hint_renews_a_value_though_a_late_one_arrives_first(renewed, value):
    cluster = ready(5, replace(bucket(COUNTER, 2, 2, 2), ttl=10 * SECOND, available=True))
    home = owners(cluster, b"key")
    early, late = sorted(set(cluster.members) - set(home))
    change(cluster, home[0], Add(100))
    cluster.divide(home, [early], [late])
    cluster.run(renewed)
    change(cluster, early, Add(10))
    cluster.run(12 - renewed)
    change(cluster, late, Add(1))
    cluster.heal()
    cluster.lose(messages.HandOff)
    cluster.run(2)
    read(cluster, late)  # A request brings its member's hint.
    assert read(cluster, early) == value


def test_a_hint_for_an_outdated_owner_deletes_no_renewed_value():
    cluster, (first, *others), stand_in = with_stand_in(COUNTER, Add(100))
    cluster.divide([first], others, [stand_in])
    cluster.run(8)
    change(cluster, others[0], Add(10))
    cluster.run(3)
    change(cluster, stand_in, Add(1))
    cluster.divide([first, stand_in], others)
    cluster.run(3)
    cluster.heal()
    cluster.run(4)
    assert read(cluster) == 111


@pytest.mark.parametrize("skew", [-3600, 3600])
def test_one_wrong_clock_changes_no_expiry(skew):
    cluster = with_ttl()
    first = owners(cluster, b"key")[0]
    cluster.members[first].skew = skew * SECOND
    cluster.run(2)
    change(cluster, first, X)
    cluster.run(9)
    assert [read(cluster, each) for each in cluster.members] == [(b"x",)] * 3
    cluster.run(2)
    assert [read(cluster, each) for each in cluster.members] == [None] * 3


def test_a_new_ttl_counts_from_the_update():
    cluster = ready(3, bucket(SET, 2, 2, 2))
    change(cluster, 1, X)
    cluster.run(15)
    cluster.update(ttl=10 * SECOND, ttl_since=cluster.members[1].wall_clock())
    cluster.run(9)
    assert read(cluster) == (b"x",)
    cluster.run(2)
    assert read(cluster) is None


def test_a_change_that_learns_of_a_removed_ttl_deletes_nothing():
    cluster = with_ttl()
    change(cluster, 1, X)
    cluster.divide([1], [2, 3])
    cluster.update(ttl=0)
    cluster.run(11.5)
    cluster.lose(messages.NewerRing)
    cluster.divide()
    cluster.run(1)
    cluster.lose()
    assert change(cluster, 1, Y).value == (b"x", b"y")


def test_a_map_with_a_bounded_counter_does_not_expire():
    cluster = with_ttl(ValueType.MAP)
    change(cluster, 1, ChangeMap(((b"stock", BOUNDED, Add(1)),)))
    cluster.run(20)
    assert read(cluster) == {(b"stock", BOUNDED): 1}


EACH_TYPE = pytest.mark.parametrize(
    ("kind", "writes", "last", "whole"),
    [
        (SET, (X, Y, ChangeSet((b"z",))), (b"z",), (b"x", b"y", b"z")),
        (COUNTER, (Add(100), Add(10), Add(1)), 1, 111),
    ],
)


@EACH_TYPE
def test_an_owner_without_the_row_revives_nothing(kind, writes, last, whole):
    cluster = with_ttl(kind)
    cluster.members[3].crash()
    change(cluster, 1, writes[0])
    cluster.run(11)
    cluster.lose(Store, Compare, messages.ReadDone)
    cluster.members[3].start()
    change(cluster, 3, writes[2])
    cluster.lose()
    for _ in range(8):
        assert [read(cluster, each) for each in cluster.members] == [last] * 3
        cluster.run(1)


@EACH_TYPE
@pytest.mark.parametrize(("renewing", "late"), [(1, 2), (2, 1)])
def test_a_side_that_misses_a_renewal_deletes_nothing(kind, writes, last, whole, renewing, late):
    cluster = ready(3, replace(bucket(kind, 2, 2, 2), ttl=10 * SECOND, available=True))
    change(cluster, 1, writes[0], write=3)
    cluster.divide([1], [2, 3])
    cluster.run(8)
    change(cluster, renewing, writes[1])
    cluster.run(4)
    assert change(cluster, late, writes[2]).value == last
    cluster.heal()
    cluster.run(8)
    assert are_equal(cluster) and read(cluster) == whole


@pytest.mark.parametrize(
    ("kind", "first", "renewal", "last", "value"),
    [
        (SET, X, Y, Delete(), (b"y",)),
        (COUNTER, Add(100), Add(10), Delete(), 10),
        (REGISTER, Assign(b"x"), Assign(b"y"), Assign(b"z"), (b"y", b"z")),
    ],
)
def test_replacing_a_value_that_only_looks_expired_keeps_the_renewing_write(kind, first, renewal, last, value):
    cluster, (late, *others), stand_in = with_stand_in(kind, first)
    cluster.run(0.1)
    cluster.divide([late], others, [stand_in])
    cluster.run(8)
    change(cluster, others[0], renewal)
    cluster.run(3)
    found = cluster.ask(late, Get(1, b"key"))
    change(cluster, late, last, seen=found.seen)
    cluster.heal()
    cluster.run(4)
    assert found.value is None and read(cluster) == value


@pytest.mark.parametrize(
    ("kind", "first", "last", "value"),
    [(SET, X, Delete(), None), (COUNTER, Add(5), Delete(), None), (REGISTER, Assign(b"x"), Assign(b"z"), (b"z",))],
)
def test_replacing_an_expired_value_at_a_slower_clock_does_not_revive_it(kind, first, last, value):
    cluster = with_ttl(kind)
    cluster.members[2].skew = -SECOND // 5
    cluster.run(2)
    change(cluster, 1, first)
    cluster.run(10.05)
    found = cluster.ask(1, Get(1, b"key"))
    change(cluster, 2, last, seen=found.seen)
    cluster.run(1)
    assert found.value is None and read(cluster) == value


def expired(kind, first):
    """A cluster with an expired value that it can't remove."""
    cluster = with_ttl(kind)
    cluster.lose(messages.TombstonesRequest)
    change(cluster, 1, first)
    cluster.run(10.1)
    return cluster


@EACH_TYPE
def test_expired_entries_leave_a_live_row_and_do_not_renew_it(kind, writes, last, whole):
    cluster = expired(kind, writes[0])
    change(cluster, 1, writes[2])
    cluster.lose()
    cluster.run(9.5)
    entries = cluster.members[2].replica.data.row(1, b"key").cell.entries
    assert read(cluster) == last and len([each for each in entries if each[2] is not None]) == 1
    cluster.run(0.6)
    assert read(cluster) is None
    cluster.run(16)
    assert not any(rows(cluster, each) for each in cluster.members)


@pytest.mark.parametrize(("limit", "size"), [("values.types.MAX_ENTRIES", 1), ("state.data.MAX_ROW_BYTES", 1500)])
def test_expired_entries_count_for_no_limit(monkeypatch, limit, size):
    monkeypatch.setattr(f"ostraka.buckets.{limit}", size)
    first, second, third = [ChangeSet((each * 1000,)) for each in (b"x", b"y", b"z")]
    cluster = expired(SET, first)
    change(cluster, 1, second)
    assert isinstance(cluster.ask(1, Change(1, b"key", third)), Refused)


@EACH_TYPE
@pytest.mark.parametrize("writer", [1, 2])
def test_a_key_that_is_deleted_beside_expired_entries_leaves_no_row(kind, writes, last, whole, writer):
    cluster = expired(kind, writes[0])
    for member in (writer, 1, 2):
        changed = change(cluster, member, writes[2])
        change(cluster, 3, Delete(), seen=changed.seen, write=3)
        assert changed.value == last and read(cluster) is None
    cluster.lose()
    cluster.run(30)
    assert not any(rows(cluster, each) for each in cluster.members)


def test_expired_values_never_block_a_client_that_reads_before_it_assigns(monkeypatch):
    monkeypatch.setattr("ostraka.buckets.state.data.MAX_ROW_BYTES", 1500)
    cluster = expired(REGISTER, Assign(b""))
    for number in range(8):
        value = b"%d" % number * 1000
        assert change(cluster, 1, Assign(value), seen=cluster.ask(1, Get(1, b"key")).seen).value == (value,)
        cluster.run(10.1)


def test_a_large_row_keeps_its_lifetimes_in_a_crash():
    cluster = expired(SET, ChangeSet((bytes(10_000),)))
    change(cluster, 1, Y, write=3, durable_write=3)
    for member in cluster.members.values():
        member.restart()
    assert read(cluster) == (b"y",)


def test_a_bounded_counter_revives_no_expired_field():
    cluster = expired(ValueType.MAP, ChangeMap(((b"old", SET, X),)))
    change(cluster, 1, ChangeMap(((b"stock", BOUNDED, Add(1)),)))
    cluster.lose()
    for _ in range(3):
        assert read(cluster) == {(b"stock", BOUNDED): 1}
        cluster.run(11)


def test_a_slow_clock_undoes_no_expiry_that_a_writer_has_seen():
    cluster = expired(COUNTER, Add(100))
    cluster.members[2].skew = -2 * SECOND
    change(cluster, 1, Add(1), write=3)
    assert change(cluster, 2, Add(1)).value == 2


def test_a_lone_member_whose_clock_is_far_ahead_ends_no_value():
    cluster, _, stand_in = with_stand_in(SET, X)
    cluster.members[stand_in].skew = 3600 * SECOND
    change(cluster, stand_in, Y)
    cluster.heal()
    cluster.run(9)
    assert read(cluster) == (b"x", b"y")


@EACH_TYPE
def test_rows_keep_their_format_until_all_members_are_upgraded(kind, writes, last, whole):
    cluster = with_ttl(kind)
    cluster.records_lifetimes = False
    cluster.tell_all()
    cluster.lose(messages.TombstonesRequest)
    cluster.run(1)
    change(cluster, 1, writes[0])
    cluster.run(11)
    assert change(cluster, 1, writes[2]).value == last
    assert not cluster.members[1].replica.data.row(1, b"key").lifetimes
    cluster.records_lifetimes = True
    cluster.tell_all()
    cluster.run(8)
    change(cluster, 1, writes[0])
    assert change(cluster, 1, writes[1]).value == whole


def test_a_member_that_has_missed_a_longer_ttl_renews_by_it():
    cluster, home, stand_in = with_stand_in(SET, X)
    cluster.buckets = (cluster.buckets[0].with_ttl(20 * SECOND, cluster.members[1].wall_clock()),)
    cluster.update()
    cluster.run(14)
    change(cluster, stand_in, Y)
    cluster.heal()
    cluster.run(12)
    assert read(cluster, home[0]) == (b"x", b"y")
