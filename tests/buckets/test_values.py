"""The value types of buckets, one by one. `test_laws` tries them in random histories."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.buckets.causality import Seen
from ostraka.buckets.operations import Add, AnyOperation, Assign, ChangeMap, ChangeSet, Delete, SetFlag, Transfer
from ostraka.buckets.values import Cell, applied, change, is_deleted, merge, rights, value
from ostraka.buckets.values.counters import MAX_TOTAL
from ostraka.buckets.values.registers import MAX_SIBLINGS
from ostraka.buckets.values.types import MAX_DEPTH, MAX_ENTRIES
from ostraka.errors import Conflict, Refused, RightsElsewhere
from ostraka.model.buckets import ValueType as T

A, B, C = 11, 22, 33


class Replica:
    """A replica of one key, which coordinates writes."""

    def __init__(self, kind, actor, cell=None):
        self.kind, self.actor, self.cell = kind, actor, cell or Cell({})

    def write(self, operation, seen=None, time=0):
        """Write, and return the delta."""
        number = self.cell.context.get(self.actor, 0) + 1
        delta = change(self.kind, self.cell, operation, (self.actor, number), seen, time)
        self.cell = applied(self.cell, delta)
        return delta

    def read(self):
        return Seen(self.cell.context)

    def copy(self, actor):
        return Replica(self.kind, actor, self.cell)

    def merge(self, other):
        self.cell = merge(self.cell, other.cell)

    @property
    def value(self):
        return value(self.kind, self.cell)


def test_two_clients_that_take_turns_leave_two_siblings():
    """Each client replaces its own value, without reading the other's."""
    replica, own = Replica(T.MULTI_VALUE_REGISTER, A), {}
    for number in range(1, 11):
        seen = Seen({}, own[number % 2]) if number > 2 else None
        own[number % 2] = replica.write(Assign(b"%d" % number), seen).dot
        assert len(replica.value) == min(number, 2)
    assert replica.value == (b"10", b"9")


def test_a_client_that_replaces_its_own_value_keeps_others():
    """Its own write has a higher number than the other one, but the client has not seen that."""
    replica = Replica(T.MULTI_VALUE_REGISTER, A)
    replica.write(Assign(b"unseen"))
    own = replica.write(Assign(b"old")).dot
    replica.write(Assign(b"new"), Seen({}, own))
    assert replica.value == (b"new", b"unseen")


def test_a_client_replaces_only_values_that_it_has_seen():
    replica = Replica(T.MULTI_VALUE_REGISTER, A)
    replica.write(Assign(b"first"))
    seen = replica.read()
    replica.write(Assign(b"second"))
    assert replica.value == (b"first", b"second")
    replica.write(Assign(b"third"), seen)
    assert replica.value == (b"second", b"third")
    replica.write(Delete(), replica.read())
    assert replica.value == () and is_deleted(replica.cell)


def test_a_register_refuses_more_siblings_until_a_client_has_read_them():
    replica = Replica(T.MULTI_VALUE_REGISTER, A)
    for number in range(MAX_SIBLINGS):
        replica.write(Assign(b"%d" % number))
    with pytest.raises(Refused, match="100 concurrent values"):
        replica.write(Assign(b"one too many"))
    replica.write(Assign(b"all"), replica.read())
    assert replica.value == (b"all",)


def test_the_last_writer_wins_though_its_clock_is_an_hour_behind():
    """It has seen the value that it replaces, so it also wins over a value that this one has defeated."""
    fast = Replica(T.LAST_WRITER_WINS_REGISTER, A)
    fast.write(Assign(b"an hour ahead"), time=3_600)
    slow, other = fast.copy(B), Replica(T.LAST_WRITER_WINS_REGISTER, C)
    slow.write(Assign(b"later"), time=1)
    other.write(Assign(b"concurrent"), time=2)
    slow.merge(other)
    assert slow.value == b"later"


def test_dots_decide_between_writers_with_equal_clocks():
    first, second = Replica(T.LAST_WRITER_WINS_REGISTER, A), Replica(T.LAST_WRITER_WINS_REGISTER, B)
    first.write(Assign(b"z"), time=5)
    second.write(Assign(b"a"), time=5)
    first.merge(second)
    assert first.value == b"a"


def test_a_merge_keeps_the_changes_of_both_replicas():
    here = Replica(T.ADD_WINS_SET, A)
    here.write(ChangeSet(add=(b"old",)))
    there = here.copy(B)
    here.write(ChangeSet(add=(b"here",)))
    there.write(ChangeSet(add=(b"there",), remove=(b"old",)))
    for one, other in ((here.copy(A), there), (there.copy(B), here)):
        one.merge(other)
        assert one.value == (b"here", b"there")


def test_a_repeated_delta_does_not_bring_back_a_removed_element():
    replica = Replica(T.ADD_WINS_SET, A)
    added = replica.write(ChangeSet(add=(b"x",)))
    replica.write(ChangeSet(remove=(b"x",)))
    assert applied(replica.cell, added) == replica.cell


def test_a_removal_wins_over_concurrent_additions_that_arrive_later():
    here, there = Replica(T.REMOVE_WINS_SET, A), Replica(T.REMOVE_WINS_SET, B)
    there.write(ChangeSet(add=(b"x",)))
    here.write(ChangeSet(remove=(b"x",)))
    here.merge(there)
    assert here.value == () and is_deleted(here.cell)
    here.write(ChangeSet(add=(b"x",)))
    assert here.value == (b"x",)


@pytest.mark.parametrize("kind", [T.ADD_WINS_SET, T.MAP])
def test_removed_parts_leave_only_the_context(kind):
    replica = Replica(kind, A)
    for number in range(20):
        name = b"%d" % number
        if kind == T.MAP:
            replica.write(ChangeMap(((name, T.ENABLE_WINS_FLAG, SetFlag(True)),)))
            replica.write(ChangeMap(remove=((name, T.ENABLE_WINS_FLAG),)))
        else:
            replica.write(ChangeSet(add=(name,)))
            replica.write(ChangeSet(remove=(name,)))
    assert replica.cell == Cell({A: 40}) and is_deleted(replica.cell)


def test_a_removal_keeps_concurrent_changes_of_the_field():
    here = Replica(T.MAP, A)
    here.write(ChangeMap(((b"shoes", T.COUNTER, Add(5)), (b"color", T.MULTI_VALUE_REGISTER, Assign(b"red")))))
    there = here.copy(B)
    here.write(ChangeMap(((b"shoes", T.COUNTER, Add(1)),)))
    there.write(ChangeMap(remove=((b"shoes", T.COUNTER), (b"color", T.MULTI_VALUE_REGISTER))))
    assert there.value == {}
    here.merge(there)
    assert here.value == {(b"shoes", T.COUNTER): 1}
    here.write(ChangeMap(((b"shoes", T.COUNTER, Add(2)),)))
    assert here.value == {(b"shoes", T.COUNTER): 3}


def test_a_removed_counter_begins_at_zero():
    replica = Replica(T.COUNTER, A)
    for amount in (3, 4):
        replica.write(Add(amount))
        assert replica.value == amount
        replica.write(Delete(), replica.read())
        assert replica.value == 0 and is_deleted(replica.cell)
    assert len(replica.cell.entries) == 1, "the marks of removals pile up"


def test_a_client_can_not_remove_additions_that_it_has_not_seen():
    replica = Replica(T.COUNTER, A)
    replica.write(Add(3))
    seen = replica.read()
    replica.write(Add(1))
    with pytest.raises(Conflict, match="Read it again"):
        replica.write(Delete(), seen)


def test_a_bounded_counter_needs_rights():
    here = Replica(T.BOUNDED_COUNTER, A)
    here.write(Add(10))
    there = here.copy(B)
    with pytest.raises(RightsElsewhere, match=r"is 10, but this member can subtract at most 0.*ask another member"):
        there.write(Add(-1))
    here.write(Transfer(4, B))
    there.merge(here)
    there.write(Add(-4))
    here.write(Add(-6))
    with pytest.raises(RightsElsewhere):
        here.write(Add(-1))  # It does not know yet that the other member has taken its part.
    here.merge(there)
    assert here.value == 0 and rights(here.cell.entries) == {A: 0, B: 0}
    with pytest.raises(Refused, match="The counter is 0"):
        here.write(Add(-1))


def test_a_lost_disk_loses_its_rights_but_creates_none():
    """The member returns with an empty disk, and so as another actor."""
    old = Replica(T.BOUNDED_COUNTER, A)
    old.write(Add(10))
    other = old.copy(B)
    other.write(Add(3))
    old.write(Add(-10))  # Lost with the disk.
    new = other.copy(C)
    with pytest.raises(RightsElsewhere):
        new.write(Add(-1))
    other.write(Transfer(2, C))
    new.merge(other)
    new.write(Add(-2))
    assert new.value == 11, "10 of it can never be taken"


def test_late_and_repeated_transfers_create_no_rights():
    donor = Replica(T.BOUNDED_COUNTER, A)
    first = donor.write(Add(5))
    transfers = [donor.write(Transfer(1, B)) for _ in range(3)]
    receiver = Replica(T.BOUNDED_COUNTER, B)
    assert applied(receiver.cell, transfers[2]) is None, "it lacks the writes before"
    for delta in (first, *transfers, transfers[0], transfers[2], first):
        receiver.cell = applied(receiver.cell, delta)
    assert rights(receiver.cell.entries) == {A: 2, B: 3}


def test_a_delta_after_a_lost_one_is_not_applied():
    replica = Replica(T.ADD_WINS_SET, A)
    first, second = replica.write(ChangeSet(add=(b"x",))), replica.write(ChangeSet(add=(b"y",)))
    assert applied(None, second) is None
    assert applied(applied(None, first), second) == replica.cell


FITTING = {
    T.GROW_ONLY_COUNTER: Add(1),
    T.COUNTER: Add(-1),
    T.BOUNDED_COUNTER: Add(1),
    T.ENABLE_WINS_FLAG: SetFlag(True),
    T.DISABLE_WINS_FLAG: SetFlag(True),
    T.ADD_WINS_SET: ChangeSet(add=(b"x",)),
    T.REMOVE_WINS_SET: ChangeSet(add=(b"x",)),
    T.MULTI_VALUE_REGISTER: Assign(b"x"),
    T.LAST_WRITER_WINS_REGISTER: Assign(b"x"),
    T.MAP: ChangeMap(((b"x", T.COUNTER, Add(1)),)),
}


@pytest.mark.parametrize("kind", list(T))
def test_only_fitting_operations_are_accepted(kind):
    for other in FITTING.values():
        if type(other) is type(FITTING[kind]):
            Replica(kind, A).write(FITTING[kind])
        else:
            with pytest.raises(Refused, match=f"^The bucket has the type {kind}. Its operation is to "):
                Replica(kind, A).write(other)


@pytest.mark.parametrize(
    ("kind", "operation", "message"),
    [
        (T.GROW_ONLY_COUNTER, Add(-1), "Add 0 or more, or use the type counter"),
        (T.COUNTER, Add(MAX_TOTAL + 1), "at its limit"),
        (T.BOUNDED_COUNTER, Add(MAX_TOTAL + 1), "at its limit"),
        (T.BOUNDED_COUNTER, Transfer(0, B), "positive amount"),
        (T.BOUNDED_COUNTER, Transfer(1, A), "another member"),
        (T.COUNTER, Delete(), "Read the key"),
        (T.ADD_WINS_SET, ChangeSet((b"x",), (b"x",)), "'x' can't be added and removed"),
        (T.ADD_WINS_SET, ChangeSet(tuple(b"%d" % each for each in range(MAX_ENTRIES + 1))), "more than 10000 parts"),
        (T.MAP, ChangeMap(((b"x", T.COUNTER, Add(1)),), ((b"x", T.COUNTER),)), "each field only once"),
        (T.MAP, ChangeMap(((b"x", T.COUNTER, Assign(b"1")),)), "The field b'x' has the type counter"),
    ],
)
def test_bad_requests_name_the_cause_and_the_remedy(kind, operation, message):
    with pytest.raises(Refused, match=message):
        Replica(kind, A).write(operation)


def test_a_bounded_counter_can_not_be_deleted():
    replica = Replica(T.MAP, A)
    replica.write(ChangeMap(((b"stock", T.BOUNDED_COUNTER, Add(1)),)))
    with pytest.raises(Refused, match="Subtract its value"):
        replica.write(Delete(), replica.read())


def test_the_depth_of_maps_is_limited():
    operation = Add(1)
    for depth in range(MAX_DEPTH + 1):
        operation = ChangeMap(((b"x", T.MAP if depth else T.COUNTER, operation),))
    with pytest.raises(Refused, match="More than 8 maps"):
        Replica(T.MAP, A).write(operation)


def test_the_encodings_are_stable():
    """Members of several versions exchange these bytes, and compare their digests."""
    replica = Replica(T.MAP, A)
    replica.write(ChangeMap(((b"n", T.COUNTER, Add(5)),)))
    delta = replica.write(ChangeMap(((b"f", T.ENABLE_WINS_FLAG, SetFlag(True)),), ((b"n", T.COUNTER),)))
    cell = [{11: 2}, [[[b"f", b"flag"], [11, 2], True], [[b"n", b"counter", 11, 1, 5], [11, 2], None]]]
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(replica.cell), strict=False) == cell
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(replica.cell), type=Cell) == replica.cell
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(delta), type=type(delta)) == delta
    operation = FITTING[T.MAP]
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(operation), type=AnyOperation) == operation
