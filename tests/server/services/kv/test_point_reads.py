"""The fast path for single keys gives the same replies as the general one."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ostraka.api import etcd
from ostraka.database.commands import ReadCurrent
from ostraka.errors import NotLeader
from ostraka.server.rpc.keyspaces.kv import parse_point_read
from ostraka.server.services.kv import default
from ostraka.transport.http2.errors import Status
from tests.server.scripted import World

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"

requests = st.builds(
    etcd.RangeRequest,
    key=st.binary(max_size=200),
    serializable=st.booleans(),
    range_end=st.just(b"") | st.binary(max_size=3),
    limit=st.sampled_from((0, 0, 0, 1)),
    revision=st.just(0) | st.integers(-(1 << 63), (1 << 63) - 1),
    count_only=st.sampled_from((False, False, True)),
)


@pytest.mark.medium
@given(requests)
def test_only_requests_for_one_key_are_point_reads(ask):
    found = parse_point_read(ask.SerializeToString())
    if found is None:
        plain = etcd.RangeRequest(key=ask.key, revision=ask.revision, serializable=ask.serializable)
        assert ask != plain or ask.revision < 0 or not 0 < len(ask.key) < 128
    else:
        assert ask == etcd.RangeRequest(key=found.key, revision=found.revision, serializable=found.serializable)


@given(st.binary(max_size=8) | st.binary(max_size=14).map(lambda rest: b"\n" + rest))
def test_other_bytes_are_no_point_reads(message):
    found = parse_point_read(message)
    if found is not None:
        assert etcd.RangeRequest.FromString(message) == etcd.RangeRequest(
            key=found.key, revision=found.revision, serializable=found.serializable
        )


def test_replies_are_those_of_a_range():
    world = World()
    for value in (b"", b"v", b"v" * 300, b"v" * 20_000):
        world.decided(PUT, etcd.PutRequest(key=b"k", value=value))
        for key in (b"k", b"missing"):
            for serializable in (True, False, True):
                ask = etcd.RangeRequest(key=key, serializable=serializable)
                limited = etcd.RangeRequest(key=key, serializable=serializable, limit=1)  # This is no point read.
                both = [world.call(RANGE, each) for each in (ask, limited)]
                world.settle()
                [short], [long] = both
                assert short == long and short.status == 0


def test_only_gets_of_the_same_turn_share_a_read():
    """A later get must not join a read that the group has already started: the reply could be stale."""
    world = World()
    first = [world.call(RANGE, etcd.RangeRequest(key=b"k")) for _ in range(3)]
    assert len(world.engine.reads) == 1
    world.engine.turn()  # The group starts the read.
    later = world.call(RANGE, etcd.RangeRequest(key=b"k"))
    assert len(world.engine.reads) == 2
    world.engine.answer_reads()
    world.deliver()
    assert all(first) and not later
    world.settle()
    assert later[0].status == 0


def test_a_get_does_not_join_a_finished_read():
    world = World()
    outcomes = world.call(RANGE, etcd.RangeRequest(key=b"k"))
    world.engine.refuse(NotLeader("nobody"))
    world.deliver()
    assert outcomes[0].status == Status.UNAVAILABLE
    assert world.decided(RANGE, etcd.RangeRequest(key=b"k")).count == 0


def test_the_cache_is_limited(monkeypatch):
    monkeypatch.setattr(default, "MAX_CACHE_BYTES", 3_000)
    world = World()
    short = world.member.served.default.kv
    for number in range(40):
        key = b"k%d" % number
        world.decided(PUT, etcd.PutRequest(key=key, value=b"v" * 100))
        assert world.decided(RANGE, etcd.RangeRequest(key=key)).kvs[0].value == b"v" * 100
        assert 0 < len(short._cache) < 12
    _, [row] = world.group.query(ReadCurrent([b"k39"]))
    assert row in short._cache
