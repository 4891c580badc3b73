"""Sloppy quorums with durable hinted handoff."""

from __future__ import annotations

from itertools import count

import pytest
from msgspec.structs import replace

from ostraka.buckets.background import handoff
from ostraka.buckets.messages import Compare, HandOff, KeepHint, NewerRing, Read, Write
from ostraka.buckets.operations import Add, Assign, ChangeMap, ChangeSet, Delete, SetFlag
from ostraka.buckets.placement import partition_of, position_of
from ostraka.buckets.requests import Change, Configure, Get, Scan, Session
from ostraka.errors import OutcomeUnknown, PartlyWritten, TooFewReplicas
from ostraka.model.buckets import ValueType
from ostraka.model.events import Receive
from ostraka.model.ids import MILLISECOND
from ostraka.simulation.oracles.buckets import differences

from .replicas import BOUNDED, COUNTER, SET, bucket, change, owners, ready, rows

NEIGHBOUR = next(key for key in (b"%d" % each for each in count()) if partition_of(key) == partition_of(b"key"))
X, Y = ChangeSet((b"x",)), ChangeSet((b"y",))


def five(kind=SET):
    """A cluster, the three owners of `key`, and the two other members."""
    cluster = ready(5, replace(bucket(kind, 2, 2, 2), available=True))
    homes = owners(cluster, b"key")
    return cluster, homes, sorted(cluster.members.keys() - homes)


def read(cluster, member, key=b"key", **fields):
    return cluster.ask(member, Get(1, key, **fields)).value


def settle(cluster):
    cluster.heal()
    for _ in range(30):
        cluster.run(1)
        if not differences({number: each.replica for number, each in cluster.members.items()}, cluster.buckets):
            return
    pytest.fail("the replicas differ, or hints are left")


@pytest.mark.medium
@pytest.mark.parametrize("noticed", [True, False])
@pytest.mark.parametrize("sides", [([1, 2, 3], [4, 5]), ([1], [2], [3], [4], [5])])
def test_each_member_writes_and_its_side_reads_it(sides, noticed):
    cluster, _, _ = five(COUNTER)
    cluster.divide(*sides, noticed=noticed)
    cluster.run(0.06)
    keys = [b"%d" % each for each in range(20)]
    for key in keys:
        for side in sides:
            for member in side:
                change(cluster, member, Add(1), key)
            assert [read(cluster, member, key) for member in side] == [len(side)] * len(side)
    settle(cluster)
    assert {read(cluster, 1, key) for key in keys} == {5}


def test_no_change_is_forwarded_to_an_owner_that_has_just_been_cut_off():
    cluster, homes, others = five()
    cluster.divide(homes, others, noticed=False)
    cluster.run(0.06)
    assert change(cluster, others[0], X).value == (b"x",)


def test_a_hint_is_on_disk_before_it_is_acknowledged():
    cluster, homes, others = five()
    cluster.divide([*homes, others[1]], others[:1])
    change(cluster, others[0], X)
    member = cluster.members[others[0]]
    member.restart(member.copy_disk())
    settle(cluster)
    assert read(cluster, homes[0]) == (b"x",)


@pytest.mark.parametrize("is_owner", [True, False])
@pytest.mark.parametrize("pause", [0, 9])
def test_a_write_on_two_members_survives_an_older_disk_of_its_coordinator(is_owner, pause):
    cluster, homes, others = five()
    coordinator = homes[0] if is_owner else others[0]
    change(cluster, coordinator, ChangeSet((b"a",)))
    disk = cluster.members[coordinator].copy_disk()
    cluster.divide([coordinator, others[1]], cluster.members.keys() - {coordinator, others[1]})
    change(cluster, coordinator, X)
    cluster.divide(others[1:], [*homes, others[0]])
    cluster.members[coordinator].restart(disk)
    cluster.run(pause)
    change(cluster, coordinator, Y)
    settle(cluster)
    assert read(cluster, homes[1]) == (b"a", b"x", b"y")


def test_a_stand_in_reads_its_write_before_the_handoff():
    cluster, homes, others = five()
    cluster.divide(homes, others)
    change(cluster, others[0], X)
    cluster.lose(HandOff)
    cluster.heal()
    assert read(cluster, others[0]) == (b"x",)


def test_a_stand_in_takes_a_new_actor_after_a_handoff():
    cluster, homes, others = five(COUNTER)
    for _ in range(2):
        cluster.divide(homes, others)
        change(cluster, others[0], Add(1))
        settle(cluster)
    assert read(cluster, homes[0]) == 2


def test_a_hint_stays_until_w_owners_have_it():
    cluster, homes, others = five()
    cluster.divide(homes, others)
    change(cluster, others[0], X)
    cluster.divide(homes[1:], [homes[0], *others])
    cluster.run(5)
    assert read(cluster, homes[0]) == (b"x",)
    sent = cluster.bytes["HandOff"]
    cluster.run(5)
    assert cluster.members[others[0]].replica.status().hints == 1 and cluster.bytes["HandOff"] == sent


@pytest.mark.parametrize("created_again", [False, True])
@pytest.mark.parametrize(("kind", "first", "second", "value"), [(SET, X, Y, (b"y",)), (COUNTER, Add(5), Add(1), 1)])
def test_a_late_hint_revives_no_deleted_key(kind, first, second, value, created_again):
    cluster, homes, others = five(kind)
    cluster.divide(homes, others)
    written = change(cluster, others[0], first)
    disk = cluster.members[others[0]].copy_disk()
    settle(cluster)
    change(cluster, homes[0], Delete(), seen=written.seen)
    cluster.run(12)
    assert not any(rows(cluster, each) for each in homes), "the tombstone should be gone"
    if created_again:
        change(cluster, homes[1], second)
    cluster.members[others[0]].restart(disk)
    assert cluster.members[others[0]].replica.status().hints == 1
    settle(cluster)
    assert read(cluster, homes[0], read=3) == (value if created_again else None)


def test_a_tombstone_waits_until_the_clocks_have_its_writes():
    """Only a copy of the hint arrives, without the clock. A second copy is delayed in the network."""
    cluster, homes, others = five()
    cluster.run(5)
    disk = cluster.members[others[0]].copy_disk()
    cluster.divide(homes, others)
    written = change(cluster, others[0], X)
    late = KeepHint(0, 1, 1, b"key", cluster.members[others[0]].replica.durable_hints.row(1, b"key"))
    cluster.members[others[0]].restart(disk)
    cluster.lose(Compare)
    settle(cluster)
    change(cluster, homes[0], Delete(), seen=written.seen)
    cluster.run(12)
    cluster.members[others[1]].step(Receive(others[0], late))
    settle(cluster)
    assert read(cluster, homes[0]) is None
    cluster.lose()
    cluster.run(30)
    assert not any(rows(cluster, each) for each in homes)


def test_a_tombstone_waits_for_concurrent_writes_in_hints():
    cluster, homes, others = five(ValueType.REMOVE_WINS_SET)
    cluster.divide(homes, others)
    change(cluster, others[0], X)
    change(cluster, homes[0], ChangeSet(remove=(b"x",)))
    cluster.run(15)
    settle(cluster)
    assert read(cluster, homes[0]) is None


def test_a_write_in_a_hint_is_not_taken_for_lost():
    cluster, homes, others = five()
    cluster.divide(homes, others)
    first = change(cluster, others[0], X, NEIGHBOUR)
    change(cluster, others[0], Y)
    cluster.lose(HandOff)
    cluster.heal()
    assert read(cluster, others[0]) == (b"y",)  # The owners get the second write without the first.
    cluster.divide(homes, others)
    cluster.run(15)
    assert isinstance(cluster.ask(homes[0], Get(1, NEIGHBOUR, session=first.session)), TooFewReplicas)
    cluster.lose()
    cluster.divide([*homes, others[0]], others[1:])
    cluster.run(3)
    assert read(cluster, homes[0], NEIGHBOUR, session=first.session) == (b"x",)


def test_an_owner_adopts_the_clock_only_with_the_last_batch(monkeypatch):
    monkeypatch.setattr(handoff, "BATCH_ROWS", 1)
    cluster, homes, others = five()
    cluster.divide(homes, others)
    early, late = sorted([b"key", NEIGHBOUR], key=position_of)
    change(cluster, others[0], X, early)
    session = change(cluster, others[0], X, late).session
    cluster.is_lost = lambda message: isinstance(message, HandOff) and late in dict(message.rows)
    cluster.heal()
    cluster.run(3)
    assert isinstance(cluster.ask(homes[0], Get(1, late, session=session)), TooFewReplicas)


def test_an_owner_that_restarts_in_a_round_adopts_no_clock(monkeypatch):
    """Its older disk lacks the first batch."""
    monkeypatch.setattr(handoff, "BATCH_ROWS", 1)
    cluster, homes, others = five()
    cluster.divide(homes, others[:1], others[1:])
    early, late = sorted([b"key", NEIGHBOUR], key=position_of)
    session = change(cluster, others[0], X, early).session
    change(cluster, others[0], X, late)
    owner = cluster.members[homes[0]]
    disk = owner.copy_disk()
    cluster.is_lost = lambda message: isinstance(message, HandOff) and late in dict(message.rows)
    cluster.divide([owner.id, others[0]], [*homes[1:], others[1]])
    assert cluster.run(3, lambda: rows(cluster, owner.id))
    cluster.run(0.2)
    owner.restart(disk)
    owner.step(Configure(cluster.ring, cluster.buckets, tuple(cluster.members)))
    cluster.is_lost = lambda message: isinstance(message, HandOff) and early in dict(message.rows)
    cluster.run(3)
    assert not owner.replica.has_seen(session)


def test_a_write_during_a_round_keeps_its_clock_for_the_next_one():
    cluster, homes, others = five()
    cluster.divide(homes, others)
    change(cluster, others[0], X)
    cluster.divide([*homes, others[0]], others[1:])
    life = cluster.members[homes[0]].replica.incarnation
    cluster.is_lost = lambda message: isinstance(message, HandOff) and message.life != life  # The round stays open.
    assert cluster.run(6, lambda: rows(cluster, homes[0]))
    cluster.run(0.2)
    cluster.divide(homes, others)
    session = change(cluster, others[0], Y).session
    cluster.run(3)
    cluster.lose()
    cluster.divide([*homes, others[0]], others[1:])
    cluster.run(3)
    assert cluster.members[homes[0]].replica.has_seen(session)


def field(operation):
    return ChangeMap(((b"f", SET, operation),))


@pytest.mark.parametrize("at_owner", [False, True])
@pytest.mark.parametrize(
    ("kind", "first", "second", "value"),
    [
        (SET, ChangeSet((b"x", b"y")), ChangeSet(remove=(b"x",)), (b"y",)),
        (SET, X, Delete(), None),
        (ValueType.REMOVE_WINS_SET, ChangeSet(remove=(b"x",)), X, (b"x",)),
        (ValueType.ENABLE_WINS_FLAG, SetFlag(True), SetFlag(False), False),
        (ValueType.MULTI_VALUE_REGISTER, Assign(b"a"), Assign(b"b"), (b"b",)),
        (ValueType.MAP, field(ChangeSet((b"x", b"y"))), field(ChangeSet(remove=(b"x",))), {(b"f", SET): (b"y",)}),
    ],
)
def test_a_change_overrides_what_its_client_has_seen_on_the_other_side(kind, first, second, value, at_owner):
    cluster, homes, others = five(kind)
    cluster.divide(homes, others)
    one, other = (others[0], homes[0]) if at_owner else (homes[0], others[0])
    change(cluster, other, second, seen=change(cluster, one, first).seen)
    settle(cluster)
    assert read(cluster, homes[0]) == value
    row = cluster.members[homes[0]].replica.data.row(1, b"key")
    assert row is None or not row.deferred


def test_a_deferred_removal_keeps_later_writes():
    cluster, homes, others = five()
    cluster.divide(homes, others)
    change(cluster, others[0], Delete(), seen=change(cluster, homes[0], X).seen)
    change(cluster, homes[0], Y)
    settle(cluster)
    assert read(cluster, homes[0]) == (b"y",)


def test_a_stand_in_refuses_what_needs_an_owner():
    cluster, homes, others = five(ValueType.MAP)
    seen = change(cluster, homes[0], ChangeMap(((b"n", COUNTER, Add(5)), (b"stock", BOUNDED, Add(5))))).seen
    cluster.divide(homes, others)
    for request in (
        Get(1, b"key", session=Session()),
        Scan(1, partition_of(b"key")),
        Change(1, b"key", ChangeMap(remove=((b"n", COUNTER),)), seen),
        Change(1, b"key", ChangeMap(((b"stock", BOUNDED, Add(-1)),))),
    ):
        assert isinstance(cluster.ask(others[0], request), TooFewReplicas), request


@pytest.mark.parametrize("at_owner", [False, True])
def test_a_retry_on_the_other_side_is_not_counted_again(at_owner):
    cluster, homes, others = five(COUNTER)
    cluster.divide(homes, others)
    one, other = (others[0], homes[0]) if at_owner else (homes[0], others[0])
    change(cluster, one, Add(1), request=b"id")
    retry = Change(1, b"key", Add(1), request=b"id", age=100 * MILLISECOND)
    assert cluster.ask(one, retry).value == 1
    assert isinstance(cluster.ask(other, retry), OutcomeUnknown)
    settle(cluster)
    assert cluster.ask(other, retry).value == 1


def test_a_member_leaves_only_without_hints_and_then_uses_other_stand_ins():
    cluster, homes, others = five()
    cluster.divide(homes, others)
    change(cluster, others[0], X)
    cluster.lose(HandOff)
    cluster.heal()
    cluster.change_ring([*homes, others[1]])
    cluster.run(8)
    assert not cluster.finish_ring_change()
    cluster.lose()
    cluster.run(8)
    assert cluster.finish_ring_change()
    cluster.run(2)
    cluster.divide(homes, others)
    change(cluster, others[0], Y)
    assert not cluster.members[others[0]].replica.status().hints
    settle(cluster)
    assert read(cluster, homes[0]) == (b"x", b"y")


def test_an_owner_that_misses_the_end_of_a_handover_loses_no_write():
    cluster, homes, others = five()
    cluster.update(replicas=2)
    cluster.run(8)
    cluster.divide(homes[2:], [*homes[:2], *others])
    assert cluster.finish_ring_change()
    change(cluster, homes[2], X)
    cluster.run(1)
    settle(cluster)
    assert read(cluster, homes[0]) == (b"x",)


def test_a_stand_in_that_learns_a_newer_ring_reads_again():
    cluster, homes, others = five()
    cluster.divide(homes, others)
    change(cluster, others[0], X)
    cluster.run(0.3)
    hints = cluster.members[others[1]].replica.durable_hints
    hints.remove(list(hints.scan(1, partition_of(b"key"))))
    cluster.members[others[0]].step(Receive(homes[0], NewerRing(0, replace(cluster.ring, epoch=2), cluster.buckets)))
    assert read(cluster, others[1]) == (b"x",)


def test_removals_are_deferred_until_sloppy_quorums_have_ended_everywhere():
    cluster, homes, others = five()
    cluster.divide(homes, others)
    cluster.update(available=False)
    cluster.run(1)
    change(cluster, homes[0], Delete(), seen=change(cluster, others[0], X).seen)
    settle(cluster)
    assert read(cluster, homes[0]) is None


def test_nobody_stands_in_for_owners_that_do_not_know_of_sloppy_quorums():
    cluster = ready(3, bucket(SET, 1, 1, 1, replicas=1))
    homes = owners(cluster, b"key")
    others = sorted(cluster.members.keys() - homes)
    cluster.divide(homes, others)
    cluster.update(available=True)
    cluster.run(1)
    assert isinstance(cluster.ask(others[0], Change(1, b"key", X)), TooFewReplicas)


def test_a_member_that_has_left_keeps_no_hint_after_a_start_with_an_earlier_ring():
    cluster, homes, others = five()
    earlier = Configure(cluster.ring, cluster.buckets, tuple(cluster.members), True, True)
    cluster.change_ring([*homes, others[1]])
    cluster.run(8)
    assert cluster.finish_ring_change()
    cluster.divide([*homes, others[1]], others[:1])
    cluster.members[others[0]].restart()
    cluster.members[others[0]].step(earlier)  # Its default group lags.
    assert isinstance(cluster.ask(others[0], Change(1, b"key", X)), TooFewReplicas)


def test_a_hint_stays_while_only_joining_owners_have_it():
    cluster = ready(4, replace(bucket(SET, 1, 1, 1, replicas=1), available=True))
    homes = owners(cluster, b"key")
    others = sorted(cluster.members.keys() - homes)
    cluster.divide(homes, others)
    change(cluster, others[0], X)
    cluster.replace(homes[0])
    cluster.run(5)
    cluster.configure(replace(cluster.ring, epoch=cluster.ring.epoch + 1))  # Joining owners begin again.
    cluster.run(8)
    assert cluster.finish_ring_change()
    settle(cluster)
    assert read(cluster, others[0]) == (b"x",)


def hand_off_to_joining_owners(leaves):
    """The only owner is lost, and the member with the hint may no longer stand in. Returns the cluster and it."""
    cluster = ready(4, replace(bucket(SET, 1, 1, 1, replicas=1), available=True))
    (home,) = owners(cluster, b"key")
    keeper = cluster.members[home].replica.owners(cluster.buckets[0], partition_of(b"key")).fallbacks[-1]
    cluster.divide([keeper], cluster.members.keys() - {keeper})
    change(cluster, keeper, X)
    cluster.members.pop(home).crash()
    if not leaves:
        cluster.buckets = tuple(replace(each, available=False, earlier=each.as_earlier()) for each in cluster.buckets)
    cluster.change_ring(cluster.members.keys() - ({keeper} if leaves else set()))
    cluster.heal()
    cluster.run(8)
    return cluster, keeper


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("leaves", [False, True])
def test_a_former_stand_in_hands_off_again_when_joining_owners_begin_again(leaves, restarts):
    cluster, keeper = hand_off_to_joining_owners(leaves)
    cluster.lose(HandOff)
    cluster.configure(replace(cluster.ring, epoch=cluster.ring.epoch + 1))
    if restarts:
        cluster.members[keeper].restart()
    cluster.run(5)
    has_ended_early = cluster.finish_ring_change()
    cluster.lose()
    cluster.run(8)
    assert cluster.finish_ring_change()
    cluster.members[keeper].crash()  # The owners no longer need it.
    cluster.run(1)
    assert read(cluster, min(cluster.members.keys() - {keeper})) == (b"x",) and not has_ended_early


@pytest.mark.parametrize("leaves", [False, True])
def test_a_hint_that_outlasts_its_handover_goes_and_revives_nothing(leaves):
    cluster, keeper = hand_off_to_joining_owners(leaves)
    cluster.lose(HandOff)
    cluster.configure(replace(cluster.ring, epoch=cluster.ring.epoch + 1))  # The owners lose the hint's clock.
    cluster.run(1)
    cluster.lose()
    cluster.run(8)
    cluster.lose(HandOff)
    assert cluster.finish_ring_change()
    cluster.run(1)
    change(cluster, keeper, Delete(), seen=cluster.ask(keeper, Get(1, b"key")).seen)
    cluster.run(15)
    assert not any(rows(cluster, each) for each in cluster.members), "the tombstone should be gone"
    assert read(cluster, keeper) is None
    cluster.lose()
    cluster.run(5)
    assert read(cluster, keeper) is None and not cluster.members[keeper].replica.status().hints


def test_a_tombstone_waits_for_a_gap_after_sloppy_quorums_have_ended():
    """Two copies of a hint arrive without its clock: one before the deletion, and one long after it."""
    cluster, homes, others = five()
    cluster.divide(homes, others)
    written = change(cluster, others[0], X)
    hint = cluster.members[others[0]].replica.durable_hints.row(1, b"key")
    strict = ready(3, bucket(SET, 2, 2, 2))
    strict.lose(Compare)
    strict.members[1].replica.durable_hints.keep(1, b"key", hint)
    strict.run(2)
    change(strict, 1, Delete(), seen=written.seen)
    strict.run(12)
    strict.members[2].replica.durable_hints.keep(1, b"key", hint)
    strict.run(2)
    assert read(strict, 1) is None


@pytest.mark.parametrize("reached", [0, 1, 2, 3])
def test_a_call_counts_its_owners_and_can_demand_them(reached):
    cluster, homes, others = five()
    cluster.divide([*others, *homes[:reached]], homes[reached:])
    calls = [Get(1, b"key"), Change(1, b"key", X), Change(1, b"key", ChangeSet((), (b"x",)))]
    if reached:
        calls.append(Scan(1, partition_of(b"key")))
    for call in calls:
        assert cluster.ask(others[0], call).owners == min(reached, 2)
        assert cluster.ask(others[0], replace(call, min_owners=reached)).owners == reached
        if reached < 3:
            assert isinstance(cluster.ask(others[0], replace(call, min_owners=reached + 1)), TooFewReplicas)


def test_silent_owners_meet_no_demand():
    cluster, homes, _ = five()
    cluster.lose(Read)
    for call in (Get(1, b"key"), Change(1, b"key", ChangeSet((), (b"x",)))):
        assert isinstance(cluster.ask(homes[0], replace(call, min_owners=2)), TooFewReplicas)
    cluster.lose(Write)
    assert isinstance(cluster.ask(homes[0], Change(1, b"key", X, min_owners=2)), PartlyWritten)
