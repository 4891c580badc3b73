"""Members that start from an older copy of their disk, and rights of bounded counters whose actor has ended."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.buckets.operations import Add, ChangeMap, ChangeSet, Delete
from ostraka.buckets.requests import Change, DataLost, Get
from ostraka.errors import NotExecuted, Refused, RightsElsewhere
from ostraka.model.buckets import ValueType
from ostraka.model.ids import SECOND

from .replicas import BOUNDED, COUNTER, SET, add, bucket, change, owners, ready

KEYS = [b"key%d" % number for number in range(20)]


# ---- Older disks -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize("kind", [SET, COUNTER])
def test_a_member_with_an_older_disk_loses_no_write(kind, is_cut_off):
    """It is asked at once, before anybody can tell it of its loss. Its clock has gone back, too."""
    cluster = ready(3, bucket(kind, 2, 2, 2))
    operations = [ChangeSet((b"%d" % each,)) if kind is SET else Add(1) for each in range(6)]
    for number, operation in enumerate(operations[:4]):
        if number == 2:
            disk = cluster.members[1].copy_disk()
        change(cluster, 1, operation, write=3)
    cluster.members[1].restart(disk)
    cluster.members[1].skew = -SECOND
    if is_cut_off:
        cluster.divide([1], [2, 3], noticed=False)
    for operation in operations[4:]:
        change(cluster, 1, operation, write=1 if is_cut_off else 2)
    cluster.heal()
    cluster.run(8)
    for member in cluster.members:
        found = cluster.ask(member, Get(1, b"key", read=3)).value
        assert (len(found) if kind is SET else found) == 6


def test_the_number_of_a_write_that_no_owner_has_is_not_used_again():
    """A client's context has that number, and must not remove a later write."""
    cluster = ready(3, bucket(SET, 1, 1, 1))
    disk = cluster.members[1].copy_disk()
    cluster.divide([1], [2, 3])
    lost = change(cluster, 1, ChangeSet((b"lost",)))
    cluster.members[1].restart(disk)
    cluster.heal()
    cluster.run(5)
    change(cluster, 1, ChangeSet((b"new",)))
    assert change(cluster, 1, Delete(), seen=lost.seen).value == (b"new",)


def test_a_member_with_an_older_disk_does_not_spend_its_rights_again():
    cluster = ready(3, bucket(BOUNDED, 1, 1, 1))
    change(cluster, 1, Add(10))
    disk = cluster.members[1].copy_disk()
    change(cluster, 1, Add(-8), write=3, durable_write=3)
    cluster.members[1].restart(disk)
    cluster.divide([1], [2, 3])
    assert isinstance(cluster.ask(1, Change(1, b"key", Add(-10))), RightsElsewhere)
    cluster.heal()
    assert change(cluster, 1, Add(-2)).value == 0


def test_an_older_disk_brings_back_no_deleted_key():
    """All owners have confirmed the tombstone, and removed it."""
    cluster = ready(3, bucket(SET, 2, 2, 2))
    done = cluster.ask(2, add(b"x", write=3, durable_write=3))
    disk = cluster.members[1].copy_disk()
    change(cluster, 2, Delete(), seen=done.seen)
    cluster.run(15)
    assert not any(member.replica.data.row(1, b"key") for member in cluster.members.values())
    cluster.members[1].restart(disk)
    assert cluster.ask(2, Get(1, b"key", read=3)).value is None
    cluster.run(15)
    assert not any(member.replica.data.row(1, b"key") for member in cluster.members.values())


def test_a_member_that_is_told_of_its_loss_takes_no_part_in_reads():
    cluster = ready(3, bucket(SET, 2, 2, 2))
    disk = cluster.members[1].copy_disk()
    cluster.divide([1, 2], [3])
    change(cluster, 2, ChangeSet((b"x",)))
    cluster.divide([1, 3], [2])
    cluster.members[1].restart(disk)
    cluster.members[1].step(DataLost())
    assert isinstance(cluster.ask(3, Get(1, b"key")), NotExecuted)
    cluster.heal()
    cluster.run(5)
    assert cluster.ask(1, Get(1, b"key", read=3)).value == (b"x",)


def test_restarts_do_not_make_contexts_longer():
    cluster = ready(3, bucket(COUNTER, 2, 2, 2))
    for _ in range(5):
        cluster.members[1].restart()
        done = change(cluster, 1, Add(1))
    assert (done.value, len(done.seen.context)) == (5, 1)


# ---- Rights ----------------------------------------------------------------------------------------------------------


def stock(kind, amount):
    """A change of a bounded counter, which may be the field of a map."""
    return Add(amount) if kind is BOUNDED else ChangeMap(((b"stock", BOUNDED, Add(amount)),))


def change_ring(cluster, members):
    cluster.change_ring(members)
    assert cluster.run(30, cluster.finish_ring_change)
    cluster.run(1)


@pytest.mark.medium
@pytest.mark.parametrize("kind", [BOUNDED, ValueType.MAP])
def test_rights_move_with_their_partition(kind):
    cluster = ready(4, bucket(kind, 2, 2, 2))
    change_ring(cluster, [1, 2, 3])
    for key in KEYS:
        for member in (1, 2, 3):
            change(cluster, member, stock(kind, 10), key)
    change_ring(cluster, [1, 2, 3, 4])
    for number, key in enumerate(KEYS):
        change(cluster, 1 + number % 4, stock(kind, -30), key)
        assert isinstance(cluster.ask(1, Change(1, key, stock(kind, -1))), Refused | RightsElsewhere)


def test_the_rights_of_a_dropped_member_are_taken_over_once():
    cluster = ready(3, bucket(BOUNDED, 2, 2, 2))
    change(cluster, 1, Add(10))
    cluster.members[1].crash()
    assert isinstance(cluster.ask(2, Change(1, b"key", Add(-10))), RightsElsewhere), "it may come back"
    cluster.replace(1)
    assert cluster.run(30, cluster.finish_ring_change)
    cluster.run(1)
    results = []
    for member in cluster.members.values():
        member.ask(Change(1, b"key", Add(-10)), results.append)
    cluster.run(8)
    assert sorted(isinstance(each, NotExecuted) for each in results) == [False, True, True]
    assert cluster.ask(2, Get(1, b"key", read=3)).value == 0


def test_an_owner_that_leaves_spends_no_rights_after_its_handover():
    """It does not know yet that the handover has ended, and that another owner has taken over its rights."""
    cluster = ready(4, bucket(BOUNDED, 1, 1, 1))
    leaving, *staying = owners(cluster, b"key")
    change(cluster, leaving, Add(10))
    others = sorted(cluster.members.keys() - {leaving})
    cluster.members[leaving].replica.peers.avoided = frozenset(others)  # So it would rather coordinate than forward.
    cluster.change_ring(others)
    assert cluster.run(30, cluster.finish_ring_change)
    cluster.divide([leaving], others, noticed=False)
    cluster.run(1)
    change(cluster, staying[0], Add(-10))
    cluster.members[leaving].ask(Change(1, b"key", Add(-10)), print)
    cluster.run(0.5)
    cluster.heal()
    cluster.run(8)
    assert cluster.ask(staying[0], Get(1, b"key", read=3)).value == 0


def test_an_owner_at_the_limit_of_its_transfers_refuses_more():
    cluster = ready(2, bucket(BOUNDED, 2, 2, 2, replicas=2))
    change(cluster, 1, Add(1 << 53))
    change(cluster, 2, Add(-(1 << 53)))
    change(cluster, 2, Add(1 << 53))
    change(cluster, 1, Add(-1))  # Member 1 gets half of the rights.
    assert isinstance(cluster.ask(2, Change(1, b"key", Add(1 - (1 << 53)))), NotExecuted)


def test_the_rights_in_a_new_bucket_can_be_used_during_a_partition():
    """The partition begins before anti-entropy has confirmed any actor."""
    cluster = ready(3, bucket(BOUNDED, 1, 1, 1))
    cluster.buckets += (msgspec.structs.replace(cluster.buckets[0], name="new", number=2),)
    for member in cluster.members.values():
        cluster.tell(member)
    assert cluster.ask(1, Change(2, b"key", Add(5))).value == 5
    cluster.divide([1], [2, 3])
    assert cluster.ask(1, Change(2, b"key", Add(-5))).value == 0
