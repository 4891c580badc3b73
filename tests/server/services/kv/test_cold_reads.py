"""A read of a row that is only on the disk waits for a thread, and other calls pass it."""

from __future__ import annotations

import resource
from functools import partial
from itertools import count
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from ostraka.api import etcd
from ostraka.api.mapped_ranges import mapped_pairs, mapping_metadata
from ostraka.database.commands import Put
from ostraka.server.services.kv.ranges import SLICE_TIME
from ostraka.storage.rocks import prefetch
from ostraka.storage.rocks.store import RocksStore
from tests.server import scripted
from tests.server.services.kv.direct_calls import KV, do, ended, merged, turn
from tests.stores import needs_rocksdb

pytestmark = needs_rocksdb


@pytest.fixture
def usage(monkeypatch):
    found, real = SimpleNamespace(ru_inblock=0), resource.getrusage(0)
    monkeypatch.setattr(resource, "getrusage", lambda who: type(real)((*real[:9], found.ru_inblock, *real[10:])))
    return found


@pytest.fixture
def world(tmp_path, monkeypatch, usage):
    """The key `cold` is only in a file, and `hot` is in memory. Threads post their results to `world.posted`."""
    posted = SimpleQueue()
    store = RocksStore(tmp_path, posted.put)
    monkeypatch.setattr(scripted, "MemoryStore", lambda post: store)
    made = scripted.World()
    made.posted = posted
    do(made, Put(b"cold", b"old" * 2000), Put(b"cold", b"new" * 2000))
    made.group.commit_table()
    made.group.table = made.group._open_table(made.group.snapshots.prefix)  # Its cache is empty.
    store.flush(lambda error: None)
    posted.get(timeout=60)
    do(made, Put(b"hot", b"hot"))
    yield made
    store.close()


def get(key, **fields):
    return etcd.RangeRequest(key=key, **fields)


@pytest.mark.parametrize(
    ("method", "ask", "loads", "value"),
    [
        ("Range", get(b"cold"), 1, b"new"),
        ("Range", get(b"cold", serializable=True), 1, b"new"),
        ("Range", get(b"cold", revision=2), 2, b"old"),
        ("Txn", etcd.TxnRequest(success=[etcd.RequestOp(request_range=get(b"cold"))]), 1, b"new"),
    ],
)
def test_other_calls_pass_a_read_from_the_disk(world, usage, method, ask, loads, value):
    usage.ru_inblock += 1
    cold = world.call(KV + method, ask)
    for _ in range(loads):
        assert world.decided(KV + "Range", get(b"hot")).count == 1
        world.settle()
        assert not cold
        world.posted.get(timeout=60)()
    world.settle()
    assert value * 2000 in cold[0].body


@pytest.mark.parametrize(("additional_key", "mapped"), [(b"cold", []), (b"hot", [b"hot"])])
def test_a_mapped_range_leaves_out_keys_from_the_disk(world, usage, additional_key, mapped):
    usage.ru_inblock += 1
    empty = get(b"y", range_end=b"x")  # Any other range would load the block of `cold`.
    outcomes = world.call(KV + "Range", empty, **dict(mapping_metadata(b"", additional_key)))
    world.settle()
    assert outcomes[0].status == 0
    assert [pair.key for pair in mapped_pairs(etcd.RangeResponse.FromString(outcomes[0].body))] == mapped


def test_a_read_shows_the_state_after_its_wait(world, usage):
    usage.ru_inblock += 1
    cold = world.call(KV + "Range", get(b"cold"))
    do(world, Put(b"cold", b"meanwhile"))
    world.posted.get(timeout=60)()
    world.settle()
    assert b"meanwhile" in cold[0].body


@pytest.mark.parametrize("is_overloaded", [False, True])
def test_no_thread_is_used_without_reads_from_the_disk_or_above_the_limit(world, usage, monkeypatch, is_overloaded):
    if is_overloaded:
        usage.ru_inblock += 1
        monkeypatch.setattr(prefetch, "MAX_WAITING_LOADS", 0)
    assert world.decided(KV + "Range", get(b"cold")).count == 1


@pytest.mark.parametrize("method", ["Range", "RangeStream"])
@pytest.mark.parametrize("is_cold", [False, True])
def test_a_range_from_a_slow_disk_takes_many_turns(world, usage, method, is_cold):
    keys = [b"k%03d" % number for number in range(200)]
    do(world, *[Put(key, b"") for key in keys])
    usage.ru_inblock += is_cold
    world.clock.now = partial(next, count(step=SLICE_TIME))
    stream = world.stream(KV + method, get(b"k", range_end=b"l", serializable=True))
    stream.call.half_close()
    turn(world, 20)
    assert (stream.outcome is None) == is_cold
    ended(world, stream)
    assert [pair.key for pair in (stream.heard[0] if method == "Range" else merged(stream)).kvs] == keys
