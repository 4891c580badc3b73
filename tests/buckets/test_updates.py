"""Changes of a bucket's settings, and orderly stops, while clients use it."""

from __future__ import annotations

import pytest

from ostraka.buckets.messages import Compare, Store, Write
from ostraka.buckets.operations import Add
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Get, Scan, Scanned, Stopping
from ostraka.errors import PartlyWritten, TooFewReplicas

from .replicas import COUNTER, are_equal, bucket, change, owners, ready, rows


def test_a_bucket_gains_and_loses_replicas_while_it_is_written():
    cluster = ready(3, bucket(COUNTER, 1, 1, 1, replicas=1))
    change(cluster, 1, Add(1), b"old")
    total = 0
    for replicas, quorum in ((3, 2), (1, 1)):
        cluster.update(replicas=replicas, read=quorum, write=quorum, durable_write=quorum)
        for step in range(30):
            total += 1
            change(cluster, step % 3 + 1, Add(1))
            assert cluster.ask((step + 1) % 3 + 1, Get(1, b"key")).value == total
            cluster.run(0.2)
            cluster.finish_ring_change()
        assert sum(len(rows(cluster, each)) for each in cluster.members) == 2 * replicas


def test_a_lower_r_misses_no_earlier_write():
    cluster = ready(3, bucket(COUNTER, 3, 1, 1))
    cluster.lose(Write, Store, Compare)
    change(cluster, 1, Add(1))
    cluster.update(read=1, write=3, durable_write=3)
    cluster.run(5)
    assert not cluster.finish_ring_change()
    assert cluster.ask(2, Get(1, b"key")).value == 1
    cluster.lose()
    assert cluster.run(20, cluster.finish_ring_change) and are_equal(cluster)


def test_a_read_that_needs_the_earlier_r_says_so():
    cluster = ready(3, bucket(COUNTER, 3, 1, 1))
    change(cluster, 1, Add(1))
    cluster.divide([1, 2], [3])
    cluster.update(read=1)
    cluster.run(1)
    assert "the earlier R = 3 holds" in str(cluster.ask(1, Get(1, b"key")))
    assert cluster.ask(1, Get(1, b"key", read=1)).value == 1


def test_a_member_that_lags_gets_the_settings_with_the_ring():
    cluster = ready(3, bucket(COUNTER, 1, 1, 1, replicas=1))
    tell = cluster.tell
    cluster.tell = lambda member: None if member.id == 3 else tell(member)
    cluster.update(replicas=3)
    cluster.run(3)
    assert cluster.members[3].replica.buckets[1].replicas == 3


def test_no_change_is_forwarded_to_a_member_that_stops():
    cluster = ready(4, bucket(COUNTER, 2, 2, 2))
    homes = owners(cluster, b"key")
    [other] = cluster.members.keys() - homes
    cluster.run(0.5)  # No earlier heartbeat overtakes the notice.
    cluster.members[homes[0]].step(Stopping())
    cluster.run(0.25)
    cluster.members[homes[0]].crash()
    assert change(cluster, other, Add(1)).value == 1


def test_no_change_is_forwarded_to_the_former_life_of_a_member():
    cluster = ready(4, bucket(COUNTER, 2, 2, 2))
    homes = owners(cluster, b"key")
    [other] = cluster.members.keys() - homes
    cluster.divide(homes, [other])
    cluster.members[homes[0]].restart()
    cluster.run(0.2)
    cluster.heal()
    assert change(cluster, other, Add(1)).value == 1


@pytest.mark.parametrize("noticed", [True, False])
def test_a_lower_w_waits_until_no_member_has_the_earlier_r(noticed):
    cluster = ready(3, bucket(COUNTER, 1, 3, 3))
    cluster.divide([1, 2], [3], noticed=noticed)
    cluster.update(read=2, write=2, durable_write=2)
    cluster.run(1)
    assert isinstance(cluster.ask(1, Change(1, b"key", Add(1))), TooFewReplicas if noticed else PartlyWritten)
    change(cluster, 1, Add(1), write=2)


@pytest.mark.parametrize(("durable_write", "result"), [(1, TooFewReplicas), (2, Scanned)])
@pytest.mark.parametrize("replicas", [2, 3, 5])
def test_a_backup_needs_the_earlier_owners_of_each_write(replicas, durable_write, result):
    cluster = ready(5, bucket(COUNTER, 2, 2, durable_write))
    first, _, away = owners(cluster, b"key")
    cluster.divide(cluster.members.keys() - {away}, [away])
    cluster.update(replicas=replicas, durable_write=2)
    cluster.run(1)
    assert isinstance(cluster.ask(first, Scan(1, partition_of(b"key"), read=replicas - 1, waits=True)), result)
