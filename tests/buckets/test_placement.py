"""The placement of keys on the ring."""

from __future__ import annotations

from collections import Counter
from functools import partial

from msgspec.structs import replace

from ostraka.buckets.placement import PARTITIONS, Placement
from ostraka.buckets.ring_changes import completed, drop
from ostraka.model.buckets import Bucket, Ring, RingMember, ValueType


def settings(replicas: int, even: bool = False) -> Bucket:
    return Bucket("bucket", 1, ValueType.COUNTER, replicas, 1, 1, 1, even=even)


def placement(count: int, domains: int = 0, before: int = 0) -> Placement:
    members = [RingMember(each, f"rack {each % domains}" if domains else "") for each in range(1, count + 1)]
    return Placement(Ring(1, tuple(members), tuple(members[:before])))


def test_owners_are_distinct_and_have_similar_shares():
    for count in range(1, 8):
        shares: Counter[int] = Counter()
        for partition in range(PARTITIONS):
            owners = placement(count).layout(settings(3))[partition]
            assert len(set(owners.now)) == len(owners.now) == min(3, count)
            assert {*owners.now, *owners.fallbacks} == set(range(1, count + 1))
            shares.update(owners.now)
        assert max(shares.values()) < 2 * min(shares.values())


def test_owners_are_in_different_failure_domains():
    for partition in range(PARTITIONS):
        owners = placement(6, domains=3).layout(settings(3))[partition]
        assert {member % 3 for member in owners.now} == {0, 1, 2}
        assert len(placement(6, domains=2).layout(settings(3))[partition].now) == 3, "a third owner shares a domain"


def test_a_member_that_joins_takes_only_its_own_share():
    old, new = placement(5), placement(6)
    for partition in range(PARTITIONS):
        before, after = set(old.layout(settings(3))[partition].now), set(new.layout(settings(3))[partition].now)
        assert after <= before | {6}


def test_quorums_are_joint_while_the_ring_changes():
    ring = Ring(2, (RingMember(3), RingMember(4)), (RingMember(1), RingMember(2)))
    owners = Placement(ring).layout(settings(2))[0]
    quorum = partial(owners.are_quorum, 2)
    assert quorum({1, 2, 3, 4})
    assert not quorum({3, 4}) and not quorum({1, 2}) and not quorum({1, 3, 4})
    assert set(owners.coordinators) == {1, 2}, "the new owners may lack the data"


def test_new_buckets_have_even_shares_in_distinct_domains():
    for count, domains in [*[(each, 0) for each in range(1, 17)], (6, 3), (12, 3), (12, 4), (7, 3)]:
        layout = placement(count, domains).layout(settings(3, even=True))
        shares = Counter(node for owners in layout for node in owners.now)
        assert all(len({node % (domains or count) for node in owners.now}) == min(3, count) for owners in layout)
        assert all({*owners.now, *owners.fallbacks} == set(range(1, count + 1)) for owners in layout)
        assert count % (domains or 1) or max(shares.values()) <= 1.2 * min(shares.values()), (count, domains)


def test_even_shares_move_little_more_than_the_share_of_a_new_member():
    layouts = {count: placement(count).layout(settings(3, even=True)) for count in range(3, 14)}
    pairs = [pair for count in range(4, 14) for pair in zip(layouts[count - 1], layouts[count], strict=True)]
    moved = sum(len({*new.now} - {*old.now}) for old, new in pairs)
    assert moved < 1.5 * sum(3 * PARTITIONS / count for count in range(4, 14))


def test_a_member_may_have_the_last_copy_of_a_write_that_too_few_other_disks_have():
    whole = placement(3)
    after_drop = Placement(drop(whole.ring, 3))
    majority = Bucket("bucket", 1, ValueType.COUNTER, 3, 2, 2, 2)
    assert not whole.possible_sole_holders(majority)
    assert whole.possible_sole_holders(replace(majority, durable_write=1)) == {1, 2, 3}
    assert whole.possible_sole_holders(replace(majority, available=True)) == {1, 2, 3}
    assert after_drop.possible_sole_holders(majority) == {1, 2}
    assert not Placement(completed(after_drop.ring)).possible_sole_holders(majority)
