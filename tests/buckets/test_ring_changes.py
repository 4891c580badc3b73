"""Calls at the end of a ring change, which the members learn one after another."""

from __future__ import annotations

import pytest

from ostraka.buckets.operations import Add
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Changed, Get
from ostraka.model.buckets import Ring

from .cluster import Member
from .replicas import COUNTER, bucket, ready


def after_handover(before, after):
    """A cluster whose new owners have their data, and the owners of some keys."""
    cluster = ready(before, bucket(COUNTER, 2, 2, 2))
    for number in range(before + 1, after + 1):
        cluster.members[number] = Member(cluster, number)
        cluster.members[number].start()
    cluster.change_ring(range(1, after + 1))
    replica = cluster.members[1].replica
    assert cluster.run(30, lambda: replica.epoch == cluster.ring.epoch and replica.status().handed_over)
    keys = [b"%d" % number for number in range(64)]
    return cluster, {key: replica.owners(cluster.buckets[0], partition_of(key)) for key in keys}


@pytest.mark.medium
@pytest.mark.parametrize(("before", "after", "late"), [(3, 5, {1}), (5, 4, {4, 5})], ids=["two join", "one leaves"])
def test_no_call_fails_at_the_end_of_a_ring_change(before, after, late):
    """The members in `late` don't know of the end yet, and get calls for keys that they lose, keep, or never had."""
    cluster, owners = after_handover(before, after)
    cluster.ring = Ring(cluster.ring.epoch + 1, cluster.ring.members)
    for number in sorted(cluster.members.keys() - late):
        cluster.tell(cluster.members[number])
    results = []
    for key in owners:
        for request in (Change(1, key, Add(5), request=b"id" + key), Get(1, key)):
            cluster.members[min(late)].ask(request, results.append)
    assert cluster.run(10, lambda: len(results) == 2 * len(owners))
    assert not [result for result in results if isinstance(result, Exception)]
    assert {cluster.ask(2, Get(1, key, read=3)).value for key in owners} == {5}


@pytest.mark.medium
def test_a_leaving_owner_coordinates_while_the_staying_one_is_away():
    cluster, owners = after_handover(3, 5)
    key = next(key for key in owners if {*owners[key].now} == {2, 4, 5})
    cluster.divide([2], [1, 3, 4, 5])
    assert isinstance(cluster.ask(1, Change(1, key, Add(5))), Changed)
