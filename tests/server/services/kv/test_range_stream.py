"""RangeStream: the replies of etcd 3.7 in parts, with limited memory for each reader."""

from __future__ import annotations

from copy import copy
from itertools import count
from random import Random

import pytest

from ostraka.api import etcd
from ostraka.database.commands import DeleteRange, Put, encode
from ostraka.model.requests import Members, Request
from ostraka.server.monitoring.counters import Activity, Traffic
from ostraka.server.process.metrics import metrics_registry
from ostraka.server.rpc.admission.reads import MAX_LONG_READS
from ostraka.server.services.kv import ranges
from ostraka.server.services.kv.ranges import CLIENT_BYTES_PER_TURN, ROWS_PER_TURN
from ostraka.transport.http2.client import ClientConnection
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import ServerConnection
from tests.server.scripted import ME, OTHER, Listening, World
from tests.server.services.kv.direct_calls import ended, merged, turn

RANGE, STREAM = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/RangeStream"
COMPACT = "/etcdserverpb.KV/Compact"
KEYS = 3 * ROWS_PER_TURN + 7
LONG_VALUE = bytes(5000)


def propose(world: World, command: Put | DeleteRange) -> None:
    world.group.propose(Request(encode(command)), lambda reply, error: None)


def with_keys() -> World:
    """A member with many keys, each put twice. Its clock advances so fast that every turn reaches its time limit."""
    made = World()
    for version in range(2):
        for number in range(KEYS):
            propose(made, Put(b"k%05d" % number, b"%d" % version))
    made.engine.decide()
    looks = count()
    made.clock.now = lambda: next(looks) * ranges.SLICE_TIME  # type: ignore[method-assign]
    return made


@pytest.fixture
def world() -> World:
    return with_keys()


@pytest.fixture(scope="module")
def unchanged() -> World:
    """A member for tests that only read."""
    return with_keys()


def all_keys(**fields: object) -> object:
    return etcd.RangeRequest(key=b"k", range_end=b"l", **fields)


def asked(world: World, request: object) -> Listening:
    """A stream with this request."""
    stream = world.stream(STREAM, request)
    stream.call.half_close()
    world.deliver()
    return stream


def plain(world: World, request: object) -> object:
    """The reply of `Range`."""
    outcomes = world.call(RANGE, request)
    world.engine.decide()
    while not outcomes:
        turn(world)
    return etcd.RangeResponse.FromString(outcomes[0].body)


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"serializable": True},
        {"sort_order": "ASCEND"},
        {"keys_only": True},
        {"count_only": True},
        {"count_only": True, "limit": 3},
        {"limit": 3},
        {"limit": ROWS_PER_TURN},
        {"limit": ROWS_PER_TURN + 1},
        {"limit": KEYS},
        {"limit": KEYS - 1, "keys_only": True},
        {"limit": KEYS + 1},
        {"limit": -1, "revision": -1},
        {"revision": 1 + KEYS},
        {"revision": 1 + KEYS // 2},
        {"revision": 1 + KEYS // 2, "limit": ROWS_PER_TURN},
        {"sort_target": "MOD", "limit": ROWS_PER_TURN},
        {"key": b"x", "range_end": b"y"},
        {"key": b"k00007", "range_end": b""},
        {"key": b"k00007", "range_end": b"", "revision": 10},
        {"key": b"k00700", "range_end": b"\0"},
        {"key": b"k00700", "range_end": b"a"},
    ],
    ids=str,
)
def test_all_parts_together_are_the_answer_of_a_range(unchanged, fields):
    request = etcd.RangeRequest(**{"key": b"k", "range_end": b"l", **fields})
    found = merged(ended(unchanged, asked(unchanged, request)))
    assert found == plain(unchanged, request)
    assert found == merged(ended(unchanged, asked(unchanged, request))), (
        "the second reply, with a cached count, is the same"
    )


def test_the_last_part_has_keys_if_there_are_any(unchanged):
    for limit in (0, ROWS_PER_TURN, 2 * ROWS_PER_TURN):
        parts = ended(unchanged, asked(unchanged, all_keys(limit=limit))).heard
        assert len(parts) == ((limit or KEYS) + ROWS_PER_TURN - 1) // ROWS_PER_TURN and parts[-1].range_response.kvs


def test_the_last_part_has_keys_although_many_later_keys_are_skipped(unchanged):
    stream = ended(unchanged, asked(unchanged, all_keys(revision=6)))
    assert len(merged(stream).kvs) == 5 and stream.heard[-1].range_response.kvs


def test_a_stream_is_counted_like_a_range():
    world = World()
    registry = metrics_registry(world.member, Traffic(), Activity(world.member))
    ended(world, asked(world, all_keys()))
    plain(world, all_keys())
    assert registry.get_sample_value("etcd_mvcc_range_total") == 2


# The texts are those of etcd 3.7.4.
@pytest.mark.parametrize(
    ("fields", "code", "text"),
    [
        ({"key": b""}, Status.INVALID_ARGUMENT, "etcdserver: key is not provided"),
        ({"sort_order": 7}, Status.INVALID_ARGUMENT, "etcdserver: invalid sort option"),
        ({"sort_order": "DESCEND"}, Status.UNIMPLEMENTED, "RangeStream does not support custom sort orders"),
        (
            {"sort_order": "ASCEND", "sort_target": "MOD"},
            Status.UNIMPLEMENTED,
            "RangeStream does not support custom sort orders",
        ),
        ({"min_mod_revision": 1}, Status.UNIMPLEMENTED, "RangeStream does not support revision filters"),
        ({"max_create_revision": 1}, Status.UNIMPLEMENTED, "RangeStream does not support revision filters"),
        ({"revision": 1 << 40}, Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"),
    ],
    ids=str,
)
def test_unsupported_options_are_refused_as_by_etcd(unchanged, fields, code, text):
    request = etcd.RangeRequest(**{"key": b"k", "range_end": b"l", **fields})
    outcome = ended(unchanged, asked(unchanged, request)).outcome
    assert (outcome.status, outcome.message) == (code, text)


def test_a_compacted_revision_is_refused(world):
    world.decided(COMPACT, etcd.CompactionRequest(revision=KEYS))
    outcome = ended(world, asked(world, all_keys(revision=9))).outcome
    assert (outcome.status, outcome.message) == (11, "etcdserver: mvcc: required revision has been compacted")


def test_a_learner_refuses_even_serializable_streams(world, monkeypatch):
    world.engine.assume(Members((OTHER,), (ME,)))
    stream = ended(world, asked(world, all_keys(serializable=True)))
    assert stream.outcome.message == "etcdserver: rpc not supported for learner"


def long_values(world: World) -> int:
    """Put more data than a slow reader is sent in advance, and return the revision."""
    for number in range(KEYS):
        propose(world, Put(b"k%05d" % number, LONG_VALUE))
    world.engine.decide()
    return 1 + 3 * KEYS


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(5))
def test_a_slow_reader_gets_one_revision_with_limited_memory(world, seed):
    """The keys change while the reader gets the parts one by one."""
    revision, rng = long_values(world), Random(seed)
    stream = asked(world, all_keys())
    stream.call.pause()
    world.engine.decide()
    turn(world, 200)
    [call] = world.server.streams.values()
    assert 0 < call.unsent < 3 * CLIENT_BYTES_PER_TURN
    assert not world.clock.soon, "no work is done until the client reads"
    while stream.outcome is None:
        number = rng.randrange(KEYS)
        propose(world, rng.choice((Put(b"k%05d" % number, b"new"), DeleteRange(b"k%05d" % number), Put(b"ka", b""))))
        world.engine.decide()
        stream.call.resume()
        world.deliver()
        if stream.outcome is None:
            stream.call.pause()
        turn(world, 5)
    found = merged(stream)
    assert (found.header.revision, found.count, found.more) == (revision, KEYS, False)
    assert [(kv.key, kv.value) for kv in found.kvs] == [(b"k%05d" % number, LONG_VALUE) for number in range(KEYS)]


@pytest.mark.medium
def test_many_slow_readers_block_no_other_reader(world):
    long_values(world)
    slow = [asked(world, all_keys(serializable=True)) for _ in range(2 * MAX_LONG_READS)]
    for stream in slow:
        stream.call.pause()
    turn(world, 500)
    other = copy(world)
    other.server, other.client = ServerConnection(world.router, lambda: None, 0), ClientConnection("x", lambda: None, 0)
    assert merged(ended(other, asked(other, all_keys()))).count == KEYS


def test_a_stream_ends_with_an_error_if_its_revision_is_compacted(world):
    long_values(world)
    stream = asked(world, all_keys())
    stream.call.pause()
    world.engine.decide()
    turn(world, 100)
    propose(world, Put(b"k", b""))
    world.decided(COMPACT, etcd.CompactionRequest(revision=2 + 3 * KEYS))
    stream.call.resume()
    assert ended(world, stream).outcome.message == "etcdserver: mvcc: required revision has been compacted"
    assert stream.heard


def test_a_cancelled_stream_leaves_no_work(world):
    long_values(world)
    for turns in (0, 2, 100):
        stream = asked(world, all_keys(serializable=True))
        stream.call.pause()
        turn(world, turns)
        stream.call.cancel()
        turn(world, 5)
        assert not world.clock.soon and not world.server.streams


@pytest.mark.medium
def test_a_value_above_the_buffer_limit_is_sent():
    world = World(max_request_bytes=32 << 20)
    for number in range(2):
        propose(world, Put(b"k%d" % number, bytes(9 << 20)))
    world.engine.decide()
    found = merged(ended(world, asked(world, all_keys())))
    assert [len(kv.value) for kv in found.kvs] == [9 << 20] * 2
