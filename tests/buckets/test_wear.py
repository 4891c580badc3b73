"""Nothing wears out: tombstones, marks and dependencies go."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ostraka.buckets import messages
from ostraka.buckets.causality import Seen
from ostraka.buckets.messages import Compare, Store, Write
from ostraka.buckets.operations import Add, ChangeMap, ChangeSet, Delete
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Get, Session
from ostraka.buckets.serving import pruning
from ostraka.buckets.values import types
from ostraka.errors import Refused, TooFewReplicas
from ostraka.model.buckets import ValueType

from .replicas import COUNTER, SET, are_equal, bucket, change, owners, ready, rows

X, Y = ChangeSet((b"x",)), ChangeSet((b"y",))


@pytest.fixture(autouse=True)
def few_marks(monkeypatch):
    monkeypatch.setattr(pruning, "MAX_MARKS", 20)


def read(cluster, member=1):
    return cluster.ask(member, Get(1, b"key")).value


@pytest.mark.medium
def test_one_pass_removes_all_tombstones():
    cluster = ready(3, bucket(SET, 2, 2, 2))
    for number in range(1200):
        cluster.members[1].ask(Change(1, b"%d" % number, Delete(), Seen({})), lambda _: None)
    assert cluster.members[1].replica.status().tombstones == 1200
    cluster.run(6)
    assert not any(each.replica.status().tombstones for each in cluster.members.values())


VALUES_WITH_MARKS = [
    (COUNTER, Add(100), Delete()),
    (ValueType.REMOVE_WINS_SET, X, ChangeSet((), (b"x",))),
    (ValueType.MAP, ChangeMap(((b"a", COUNTER, Add(100)),)), Delete()),
]


@pytest.mark.parametrize(("kind", "addition", "removal"), VALUES_WITH_MARKS)
def test_a_tombstone_that_some_owners_keep_changes_no_new_value(kind, addition, removal):
    cluster = ready(3, bucket(kind, 2, 2, 2))
    first, second, _ = owners(cluster, b"key")
    added = change(cluster, first, addition)
    change(cluster, second, removal, seen=added.seen)
    cluster.lose(messages.Purge)
    assert cluster.run(15, lambda: not rows(cluster, first))
    change(cluster, first, addition, write=3)
    assert cluster.ask(second, Get(1, b"key", read=1)).value == added.value
    cluster.run(4)
    assert are_equal(cluster) and read(cluster) == added.value


@pytest.mark.parametrize(("kind", "addition", "removal"), VALUES_WITH_MARKS)
def test_a_tombstone_on_an_older_disk_changes_no_new_value(kind, addition, removal):
    cluster = ready(3, bucket(kind, 2, 2, 2))
    added = change(cluster, 1, addition)
    change(cluster, 2, removal, seen=added.seen, write=3, durable_write=3)
    disk = cluster.members[3].copy_disk()
    cluster.run(10)
    assert not rows(cluster, 1)
    change(cluster, 1, addition)
    cluster.members[3].restart(disk)
    cluster.run(5)
    assert are_equal(cluster) and read(cluster) == added.value


@pytest.mark.parametrize("pause", [4, 10])  # The tombstone has lost its marks, or is removed.
def test_a_second_deletion_on_an_older_disk_changes_no_new_counter(pause):
    cluster = ready(3, bucket(COUNTER, 1, 1, 1))
    added = change(cluster, 1, Add(100), write=3, durable_write=3)
    disk = cluster.members[3].copy_disk()
    change(cluster, 2, Delete(), seen=added.seen)
    cluster.run(pause)
    change(cluster, 1, Add(1))
    cluster.run(1)
    cluster.members[3].restart(disk)
    cluster.divide([1, 2], [3])
    change(cluster, 3, Delete(), seen=added.seen)
    cluster.heal()
    cluster.run(5)
    assert are_equal(cluster) and read(cluster) == 1


@pytest.mark.parametrize("writer", [1, 2])
def test_a_second_deletion_by_an_older_disk_changes_no_new_counter(writer):
    cluster = ready(3, bucket(ValueType.MAP, 1, 1, 1))
    added = change(cluster, writer, ChangeMap(((b"a", COUNTER, Add(100)),)), write=3, durable_write=3)
    disk = cluster.members[3].copy_disk()
    change(cluster, writer, Delete(), seen=added.seen)
    assert cluster.run(15, lambda: not cluster.members[writer].replica.data.row(1, b"key").cell.entries)
    change(cluster, writer, ChangeMap(((b"b", SET, X),)))
    again = change(cluster, writer, ChangeMap(((b"a", COUNTER, Add(1)),)))
    cluster.members[3].restart(disk)
    assert cluster.run(1, lambda: cluster.members[3].replica.buckets)
    cluster.divide([1, 2], [3])
    cluster.run(4)
    assert read(cluster, 3) == added.value
    change(cluster, 3, Delete(), seen=added.seen)
    cluster.heal()
    cluster.run(5)
    assert are_equal(cluster) and read(cluster) == again.value


def test_a_map_takes_as_many_counters_after_a_deletion_as_before(monkeypatch):
    monkeypatch.setattr("ostraka.buckets.state.data.MAX_ROW_BYTES", 1000)
    cluster = ready(1, bucket(ValueType.MAP, 1, 1, 1, replicas=1))
    *fitting, excess = [ChangeMap(((b"%d" % number * 200, COUNTER, Add(1)),)) for number in range(5)]
    for _ in range(2):
        for each in fitting:
            last = change(cluster, 1, each)
        assert isinstance(cluster.ask(1, Change(1, b"key", excess)), Refused)
        change(cluster, 1, Delete(), seen=last.seen)
        assert cluster.run(15, lambda: not rows(cluster, 1))


def slide(cluster, members, steps, kind=ValueType.MAP):
    """Keep a window of ten counters or elements."""
    for step in steps:
        new, old = b"%d" % step, b"%d" % (step - 10)
        in_map = ChangeMap(((new, COUNTER, Add(1)),), ((old, COUNTER),))
        operation = in_map if kind is ValueType.MAP else ChangeSet((new,), (old,))
        change(cluster, members[step % len(members)], operation, omits_value=True)


def entries(cluster):
    return len(cluster.members[1].replica.data.row(1, b"key").cell.entries)


@pytest.mark.medium
@pytest.mark.parametrize("kind", [ValueType.MAP, ValueType.REMOVE_WINS_SET])
def test_a_sliding_window_stays_small(kind):
    cluster = ready(3, bucket(kind, 2, 2, 2))
    slide(cluster, [1, 2, 3], range(200), kind)
    assert len(read(cluster)) == 10 and entries(cluster) < 60


def test_marks_stay_until_all_owners_have_seen_them():
    cluster = ready(3, bucket(ValueType.MAP, 1, 1, 1))
    change(cluster, 3, ChangeMap(((b"0", COUNTER, Add(100)),)))
    cluster.run(1)
    cluster.lose(Write, Store, Compare)  # The others answer, but get no writes.
    for step in range(1, 40):
        slide(cluster, [1], [step])
        cluster.run(0.1)
    change(cluster, 3, ChangeMap(((b"0", COUNTER, Add(1)),)))
    cluster.lose()
    cluster.run(10)
    assert are_equal(cluster) and read(cluster)[b"0", COUNTER] == 1


def test_a_counter_that_begins_again_keeps_its_start_when_marks_are_pruned():
    cluster = ready(3, bucket(ValueType.MAP, 1, 1, 1))
    change(cluster, 3, ChangeMap(((b"0", COUNTER, Add(100)),)))
    for step in range(1, 50):
        cluster.run(0.2)
        if cluster.members[1].replica.stable_marks.get((1, b"key")):
            break
        slide(cluster, [1], [step])
    cluster.divide([1, 2], [3])
    before = entries(cluster)
    slide(cluster, [1], [step])
    assert entries(cluster) < before - 10
    change(cluster, 3, ChangeMap(((b"0", COUNTER, Add(1)),)))
    cluster.heal()
    cluster.run(5)
    assert read(cluster)[b"0", COUNTER] == 1


@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize("removes", [False, True])
def test_an_older_disk_brings_back_no_count_whose_mark_was_pruned(is_cut_off, removes):
    """Member 3 goes back to before the removal of a counter, and changes that counter, which has begun again."""
    cluster = ready(3, bucket(ValueType.MAP, 1, 1, 1))
    for member in (1, 3):
        change(cluster, member, ChangeMap(((b"0", COUNTER, Add(100)),)))
    disk = prune_the_first_marks(cluster, ValueType.MAP)
    change(cluster, 1, ChangeMap(((b"0", COUNTER, Add(5)),)))
    cluster.run(1)
    cluster.members[3].restart(disk)
    if is_cut_off:
        cluster.divide([1, 2], [3])
    if removes:
        change(cluster, 3, ChangeMap((), ((b"0", COUNTER),)))
    change(cluster, 3, ChangeMap(((b"0", COUNTER, Add(1)),)))
    cluster.heal()
    cluster.run(5)
    assert are_equal(cluster) and len(read(cluster)) == 11
    assert read(cluster)[b"0", COUNTER] == (1 if removes and not is_cut_off else 6)


def test_an_older_disk_brings_back_no_element_whose_mark_was_pruned():
    cluster = ready(3, bucket(ValueType.REMOVE_WINS_SET, 1, 1, 1))
    change(cluster, 3, ChangeSet((b"0",)))
    cluster.members[3].restart(prune_the_first_marks(cluster, ValueType.REMOVE_WINS_SET))
    cluster.divide([1, 2], [3])
    assert change(cluster, 3, X).value == (b"0", b"x")
    cluster.heal()
    cluster.run(5)
    assert are_equal(cluster) and b"0" not in read(cluster) and b"x" in read(cluster)


def prune_the_first_marks(cluster, kind):
    """Slide the window until nothing is left of the part "0". Returns a copy of member 3's disk from before."""
    cluster.run(3)
    disk = cluster.members[3].copy_disk()
    for step in range(1, 50):
        slide(cluster, [1], [step], kind)
        cluster.run(0.1)
    assert not list(cluster.members[1].replica.data.row(1, b"key").cell.below((b"0",)))
    return disk


def test_stand_ins_do_not_use_up_the_parts_of_a_value(monkeypatch):
    monkeypatch.setattr(types, "MAX_ENTRIES", 2)
    cluster = ready(4, replace(bucket(ValueType.MAP, 2, 2, 2), available=True))
    home = owners(cluster, b"key")
    (stand_in,) = set(cluster.members) - set(home)
    sizes = []
    for _ in range(4):
        cluster.divide(home, [stand_in])
        for _ in range(3):
            change(cluster, stand_in, ChangeMap(((b"a", COUNTER, Add(1)),)))
        cluster.heal()
        cluster.run(4)
        sizes.append(sum(map(len, rows(cluster, home[0]).values())))
    assert sizes[-1] - sizes[-2] <= 60, "one actor for each partition of the network, not for each write"
    both = ChangeMap(((b"a", COUNTER, Add(1)), (b"b", COUNTER, Add(1))))
    assert change(cluster, home[0], both).value == {(b"a", COUNTER): 13, (b"b", COUNTER): 1}
    assert isinstance(cluster.ask(home[0], Change(1, b"key", ChangeMap(((b"c", COUNTER, Add(1)),)))), Refused)


@pytest.mark.medium
@pytest.mark.parametrize("available", [False, True])
def test_rows_keep_few_dependencies_of_a_long_session(available):
    cluster = ready(5, replace(bucket(COUNTER, 2, 2, 2), available=available))
    session = Session()
    for number in range(200):
        session = change(cluster, 1, Add(1), b"%d" % number, session=session).session
        session = change(cluster, 1, Add(1), b"hot", session=session).session
    assert len(session.seen) > 55
    for key in (b"199", b"hot"):
        inherited = cluster.ask(1, Get(1, key, session=Session())).session.seen
        assert len([each for each in inherited if each[1] >= 0]) <= 15


def test_a_dependency_stays_while_an_owner_lacks_it():
    cluster = ready(3, bucket(COUNTER, 1, 1, 1))
    cluster.run(5)  # Owners give receipts once they have compared their data.
    cluster.is_lost = lambda each: isinstance(each, Store | Compare) or (isinstance(each, Write) and each.key != b"key")
    session = Session()
    for key in [*(b"%d" % each for each in range(20)), b"key"]:
        session = change(cluster, 1, Add(1), key, session=session).session
        cluster.run(0.2)
    assert cluster.bytes["ClocksResponse"]
    reader = cluster.ask(3, Get(1, b"key", session=Session()))
    assert reader.value == 1 and isinstance(cluster.ask(3, Get(1, b"0", session=reader.session)), TooFewReplicas)


def inherit_pruned_writes(cluster, through=1, prefix=b""):
    """A session that has read one key of the bucket `through`, whose writer had changed 20 keys of bucket 1."""
    cluster.run(4)
    session = Session()
    for number in range(20):
        session = change(cluster, 1, Add(1), prefix + b"%d" % number, session=session).session
        cluster.run(0.2)
    cluster.ask(1, Change(through, b"key", Add(1), session=session))
    return cluster.ask(1, Get(through, b"key", session=Session())).session


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("through", [1, 2])
@pytest.mark.parametrize("available", [False, True])
def test_a_session_misses_no_inherited_write_on_an_older_disk(available, through, is_older):
    """It inherits through the same bucket, or through another one. With its present disk, the member serves it."""
    first = replace(bucket(COUNTER, 1, 1, 1), available=available)
    cluster = ready(3, first, replace(first, number=2))
    disk = cluster.members[3].copy_disk()
    inherited = inherit_pruned_writes(cluster, through)
    assert (1, partition_of(b"0")) not in [each[:2] for each in inherited.seen]
    cluster.members[3].restart(disk if is_older else None)
    cluster.divide([1, 2], [3])
    found = cluster.ask(3, Get(1, b"0", session=inherited))
    assert isinstance(found, TooFewReplicas) if is_older else found.value == 1
    cluster.heal()
    cluster.run(1.1)
    assert cluster.ask(3, Get(1, b"0", session=inherited)).value == 1


def test_an_older_disk_gives_no_receipt_before_it_has_caught_up():
    cluster = ready(3, bucket(COUNTER, 1, 1, 1))
    disk = cluster.members[3].copy_disk()
    inherited = inherit_pruned_writes(cluster)
    cluster.lose(Store, Compare)
    cluster.members[3].restart(disk)
    inherit_pruned_writes(cluster, prefix=b"later")
    assert isinstance(cluster.ask(3, Get(1, b"0", session=inherited)), TooFewReplicas)


def test_nothing_is_pruned_or_batched_before_all_members_are_upgraded():
    cluster = ready(3, bucket(ValueType.MAP, 2, 2, 2))
    cluster.is_upgraded = False
    cluster.tell_all()
    cluster.run(1)
    cluster.bytes.clear()
    slide(cluster, [1], range(80))
    session = Session()
    for number in range(20):
        session = change(cluster, 1, Delete(), b"%d" % number, seen=Seen({}), session=session).session
    cluster.run(6)
    assert entries(cluster) >= 80
    assert max(getattr(messages, kind).__struct_config__.tag for kind in cluster.bytes) <= 22
