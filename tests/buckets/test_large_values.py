"""Changes of large values: they are stored as deltas, and folded into their rows later."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.buckets.operations import ChangeSet, Delete
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Configure, Get, Scan, Session
from ostraka.buckets.state import data

from .replicas import SET, add, are_equal, bucket, change, ready, rows
from .worlds import World


def with_set(size, members=3):
    cluster = ready(members, bucket(SET, 1, members, members, replicas=members))
    cluster.run(3)
    change(cluster, 1, ChangeSet(tuple(b"element %d" % number for number in range(size))))
    return cluster


def deltas(cluster, member):
    return list(cluster.members[member].replica.data.store.scan(b"e", b"f"))


@pytest.mark.medium
def test_an_addition_saves_and_decodes_no_more_in_a_larger_set(monkeypatch):
    costs = []
    for size in (1000, 9900):
        cluster = with_set(size)
        change(cluster, 1, ChangeSet((b"first",)))
        cluster.run(0.2)
        decoded = []
        monkeypatch.setattr(
            data, "_decode_row", lambda row, decode=data._decode_row, to=decoded: to.append(row) or decode(row)
        )
        before = [len(member.records) for member in cluster.members.values()]
        for number in range(10):
            assert change(cluster, 1, ChangeSet((b"%d" % number,)), omits_value=True).value is None
        saved = [member.records[count:] for member, count in zip(cluster.members.values(), before, strict=True)]
        costs.append(len(msgspec.msgpack.encode(saved)) + sum(map(len, decoded)))
        assert len(cluster.ask(2, Get(1, b"key")).value) == size + 11
    assert costs[1] < 1.1 * costs[0] < 30_000


@pytest.mark.parametrize("is_flushed", [False, True])
def test_deltas_survive_a_crash(is_flushed):
    cluster = with_set(1000, members=1)
    for operation in (ChangeSet((b"x", b"y")), ChangeSet((), (b"x",))):
        change(cluster, 1, operation, session=Session(((2, 0, {7: 1}),)))
    row = cluster.members[1].replica.data.row(1, b"key")
    assert len(deltas(cluster, 1)) == 2
    if is_flushed:
        cluster.members[1].flush()
    cluster.members[1].restart()
    assert cluster.members[1].replica.data.row(1, b"key") == row and not deltas(cluster, 1)


def test_scans_and_deletions_include_the_deltas():
    cluster = with_set(1000)
    change(cluster, 1, ChangeSet((b"x",)))
    assert b"x" in cluster.ask(1, Scan(1, partition_of(b"key"))).rows[0][1]
    change(cluster, 1, Delete(), seen=change(cluster, 1, ChangeSet((b"y",))).seen)
    cluster.run(15)
    assert are_equal(cluster) and not rows(cluster, 1) and not deltas(cluster, 1)


def test_nobody_sees_a_delta_before_it_is_saved():
    cluster, answers = with_set(1000, members=1), []
    cluster.members[1].ask(add(b"x"), answers.append)
    cluster.members[1].ask(Get(1, b"key"), answers.append)
    assert not answers


def test_only_a_limited_size_of_rows_stays_decoded(monkeypatch):
    monkeypatch.setattr(data, "MAX_OPEN_BYTES", 1)
    cluster = with_set(1000, members=1)
    change(cluster, 1, ChangeSet((bytes(20_000),)), b"other")
    for key in (b"key", b"other"):
        change(cluster, 1, ChangeSet((b"x",)), key)
    assert len(deltas(cluster, 1)) == 1 and b"x" in cluster.ask(1, Get(1, b"key")).value


def test_a_member_that_may_return_to_an_earlier_version_stores_no_deltas():
    cluster = with_set(1000, members=1)
    cluster.members[1].step(Configure(cluster.ring, cluster.buckets, (1,), stores_deltas=False))
    change(cluster, 1, ChangeSet((b"x",)))
    assert not deltas(cluster, 1)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_random_faults_if_all_changes_are_deltas(monkeypatch, seed):
    monkeypatch.setattr(data, "MIN_OPEN_BYTES", 1)
    World(seed, seconds=15).run()
