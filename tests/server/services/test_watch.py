"""The Watch service with a scripted group: the requests on a stream, and the responses, message by message."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.database.commands import Compact, DeleteRange, Put, Txn
from ostraka.database.watches.watch import WatchLimits
from ostraka.errors import Corruption
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members
from ostraka.server.monitoring.counters import Activity, Traffic
from ostraka.server.process.metrics import metrics_registry
from ostraka.server.rpc.backpressure import MAX_UNREAD_TOTAL
from ostraka.server.services.watch.service import MIN_PROGRESS_INTERVAL, PATH, TOO_MANY_WATCHES, WATCH_OVERHEAD_BYTES
from ostraka.transport.http2.errors import Status
from tests.server.scripted import LEADER_TIMEOUT, ME, OTHER, World
from tests.server.services.watch_streams import Stream, brief, do, put, turned

MAX_STREAM_BYTES = WatchLimits().stream_bytes
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture
def world() -> World:
    return World()


def test_a_watch_is_created_and_then_gets_events(world):
    stream = Stream(world)
    assert brief(stream.create(b"k")) == "0 at 1 | created"
    put(world, b"k", b"v")
    put(world, b"other", b"v")
    turned(world)
    assert stream.taken() == ["0 at 2 | k=v 2"]
    do(world, DeleteRange(b"k"))
    assert stream.taken() == ["0 at 4 | k gone 4"]


def test_an_event_is_as_etcd_packs_it(world):
    stream = Stream(world)
    stream.create(b"k", prev_kv=True)
    put(world, b"k", b"v")
    put(world, b"k", b"w")
    do(world, DeleteRange(b"k"))
    [response] = stream.take()
    kinds = etcd.Event
    first = {"key": b"k", "create_revision": 2, "mod_revision": 2, "version": 1, "value": b"v"}
    second = {**first, "mod_revision": 3, "version": 2, "value": b"w"}
    assert list(response.events) == [
        etcd.Event(type=kinds.PUT, kv=first),
        etcd.Event(type=kinds.PUT, kv=second, prev_kv=first),
        etcd.Event(type=kinds.DELETE, kv={"key": b"k", "mod_revision": 4}, prev_kv=second),
    ]


def test_watches_on_one_stream_have_their_own_ids(world):
    stream = Stream(world)
    assert [stream.create(b"k").watch_id for _ in range(2)] == [0, 1]
    assert stream.create(b"k", watch_id=3).watch_id == 3
    assert [stream.create(b"k").watch_id for _ in range(2)] == [2, 4]
    put(world, b"k")
    assert sorted(response.watch_id for response in stream.take()) == [0, 1, 2, 3, 4]


def test_a_duplicate_watch_id_is_refused(world):
    stream = Stream(world)
    stream.create(b"k", watch_id=7)
    refused = stream.create(b"l", watch_id=7)
    assert brief(refused) == "-1 at 1 | created | canceled | mvcc: duplicate watch ID provided on the WatchStream"
    stream.send(cancel_request={"watch_id": 7})
    assert stream.create(b"l", watch_id=7).watch_id == 7, "free again"


def test_an_invalid_watch_is_created_and_canceled(world):
    stream = Stream(world)
    assert brief(stream.create(b"b", range_end=b"a")) == "-1 at 1 | created | canceled | mvcc: watcher range is empty"
    text = "etcdserver: mvcc: required revision has been compacted"
    assert brief(stream.create(b"b", start_revision=-1)) == f"-1 at 1 | created | canceled | {text}"
    put(world, b"b")
    assert stream.take() == []


def test_the_memory_of_watches_is_limited(world, monkeypatch):
    monkeypatch.setattr("ostraka.server.services.watch.service.MAX_WATCH_BYTES", 2 * WATCH_OVERHEAD_BYTES + 2)
    first, second = Stream(world), Stream(world)
    first.create(b"a")
    second.create(b"b")
    assert brief(second.create(b"c")) == f"-1 at 1 | created | canceled | {TOO_MANY_WATCHES}"
    first.call.cancel()
    world.deliver()
    assert second.create(b"c").watch_id == 1, "a new watch is accepted again"


def test_a_canceled_watch_gets_no_more_events(world):
    stream = Stream(world)
    stream.create(b"k")
    put(world, b"k")
    assert [brief(each) for each in stream.send(cancel_request={"watch_id": 0})] == ["0 at 2 | canceled"]
    put(world, b"k")
    assert stream.send(cancel_request={"watch_id": 0}) == [], "a second cancellation gets no response"
    assert world.router.routes[PATH] and stream.outcome is None


def test_empty_requests_are_ignored(world):
    stream = Stream(world)
    assert stream.send() == []
    assert brief(stream.create(b"")) == "0 at 1 | created"


def test_past_events_come_after_the_creation(world):
    for value in (b"1", b"2", b"3"):
        put(world, b"k", value)
    stream = Stream(world)
    created, past = stream.send(create_request={"key": b"k", "start_revision": 3, "prev_kv": True})
    assert brief(created) == "0 at 4 | created"
    assert brief(past) == "0 at 4 | k=2 3 was 1 | k=3 4 was 2"


def test_a_compacted_start_revision_cancels_the_watch(world):
    for value in (b"1", b"2", b"3"):
        put(world, b"k", value)
    do(world, Compact(3))
    stream = Stream(world)
    said = stream.send(create_request={"key": b"k", "start_revision": 2})
    assert [brief(each) for each in said] == ["0 at 4 | created", "0 at 0 | canceled | compacted 3"]
    said = stream.send(create_request={"key": b"k", "start_revision": 3, "prev_kv": True})
    assert [brief(each) for each in said] == ["1 at 4 | created", "1 at 4 | k=2 3 | k=3 4 was 2"]


def test_filters_are_applied(world):
    stream = Stream(world)
    stream.create(b"k", filters=["NOPUT"])
    stream.create(b"k", filters=["NODELETE"])
    stream.create(b"k", filters=["NODELETE", "NOPUT"])
    put(world, b"k", b"v")
    assert stream.taken() == ["1 at 2 | k=v 2"]
    do(world, DeleteRange(b"k"))
    assert stream.taken() == ["0 at 3 | k gone 3"]


def test_a_transaction_is_one_response(world):
    stream = Stream(world)
    stream.create(**EVERYTHING)
    do(world, Txn(success=(Put(b"b", b"1"), Put(b"a", b"2"))))
    assert stream.taken() == ["0 at 2 | b=1 2 | a=2 2"]


def test_a_large_response_is_fragmented_on_request():
    world = World(max_request_bytes=100)
    stream = Stream(world)
    stream.create(b"a", range_end=b"z", fragment=True)
    stream.create(b"a", range_end=b"z")
    value = bytes(world.member.max_message_bytes // 3)
    do(world, Txn(success=tuple(Put(key, value) for key in (b"k", b"l", b"m", b"n"))))
    pieces = stream.take()
    found = [(each.watch_id, each.fragment, [event.kv.key for event in each.events]) for each in pieces]
    assert sorted(found) == [
        (0, False, [b"m", b"n"]),
        (0, True, [b"k", b"l"]),
        (1, False, [b"k", b"l", b"m", b"n"]),
    ]
    assert {each.header.revision for each in pieces} == {2}


def test_requested_progress_covers_all_watches(world):
    stream = Stream(world)
    assert [brief(each) for each in stream.send(progress_request={})] == ["-1 at 1"]
    stream.create(b"k")
    stream.create(b"l", range_end=b"m")
    put(world, b"k", b"v")
    assert [brief(each) for each in stream.send(progress_request={})] == ["0 at 2 | k=v 2", "-1 at 2"]


def test_idle_watches_get_progress_notifications(world):
    stream = Stream(world)
    stream.create(b"k", progress_notify=True)
    stream.create(b"l", progress_notify=True)
    stream.create(b"m")
    put(world, b"k", b"v")
    stream.take()
    world.clock.pass_time(660 * SECOND)
    assert stream.taken() == ["1 at 2"]
    world.clock.pass_time(500 * SECOND)
    assert stream.taken() == []
    world.clock.pass_time(160 * SECOND)
    assert sorted(stream.taken()) == ["0 at 2", "1 at 2"]
    stream.call.cancel()
    turned(world)
    world.clock.pass_time(660 * SECOND)
    assert all(timer.when > world.clock.time for timer in world.clock.timers), "the timers of a stream end with it"


def test_ended_watches_get_no_progress_notifications(world):
    stream = Stream(world)
    stream.create(b"k", progress_notify=True)
    stream.call.pause()
    fill(world, 3 * MAX_STREAM_BYTES)
    world.clock.pass_time(660 * SECOND)
    world.clock.pass_time(660 * SECOND)
    do(world, Compact(world.watch.watchers.revision))
    stream.call.resume()
    assert stream.taken()[-1].startswith("0 at 0 | canceled | compacted")


def test_progress_notifications_have_a_minimal_interval():
    assert World(watch_progress_interval=1).watch.progress_interval == MIN_PROGRESS_INTERVAL


def fill(world: World, size: int) -> None:
    for _ in range(size // 10_000):
        put(world, b"k", bytes(10_000))
        turned(world)


def test_a_client_that_does_not_read_delays_no_other_and_misses_no_event(world):
    slow, quick = Stream(world), Stream(world)
    slow.create(b"k")
    quick.create(b"k")
    slow.call.pause()
    fill(world, 4 * MAX_STREAM_BYTES)
    assert world.watch.watchers.slow_count == 1
    [stream] = [each for each in world.server.streams.values() if each.unsent]
    assert MAX_STREAM_BYTES < stream.unsent < 2 * MAX_STREAM_BYTES
    told = [event.kv.mod_revision for each in quick.take() for event in each.events]
    assert told == list(range(2, world.watch.watchers.revision + 1))
    slow.call.resume()
    assert [event.kv.mod_revision for each in slow.take() for event in each.events] == told
    assert world.watch.watchers.slow_count == 0


@pytest.mark.medium
@pytest.mark.parametrize("fragment", [False, True])
def test_a_revision_above_the_buffer_limit_is_sent(world, fragment):
    world.client.largest_message = 64 << 20
    stream = Stream(world)
    stream.create(b"k", range_end=b"l", fragment=fragment)
    stream.call.pause()
    fill(world, MAX_STREAM_BYTES + MAX_STREAM_BYTES // 4)  # The client's window is full, and some bytes are buffered.
    assert 0 < sum(call.unsent for call in world.server.streams.values()) < MAX_STREAM_BYTES
    keys = [b"k%d" % number for number in range(20)]
    do(world, Txn(success=tuple(Put(key, bytes(1 << 20)) for key in keys)))
    turned(world)
    put(world, b"k", b"end")
    stream.call.resume()
    responses = stream.take()
    assert [event.kv.key for each in responses for event in each.events][-21:] == [*keys, b"k"]
    assert any(each.fragment for each in responses) == fragment


def test_a_response_has_at_most_one_revision_or_one_piece():
    world = World()
    stream = Stream(world)
    world.client.largest_message = 64 << 20
    piece = world.watch.limits.batch_bytes
    for _ in range(6):
        put(world, b"k", bytes(piece // 2))
    stream.create(b"k")
    responses = stream.send(create_request={"key": b"k", "start_revision": 1, "prev_kv": True})
    for number in range(6):
        put(world, b"k", b"%d" % number * (piece // 2))
    responses += stream.take()
    assert {max(len(each.events) for each in responses if each.watch_id == watch) for watch in (0, 1)} <= {1, 2, 3}
    assert max(each.ByteSize() for each in responses) < 2.5 * piece
    assert [event.kv.mod_revision for each in responses if each.watch_id for event in each.events] == list(range(2, 14))


def test_all_streams_share_a_limit_of_unread_events(world):
    stream = Stream(world)
    stream.create(b"k")
    stream.call.pause()
    world.member.unread.total = MAX_UNREAD_TOTAL
    world.member.unread.measure = lambda: dict.fromkeys(range(4), MAX_UNREAD_TOTAL // 4)
    fill(world, 2 * MAX_STREAM_BYTES)
    [unsent] = [each.unsent for each in world.server.streams.values()]
    assert 0 < unsent <= 20_000


def test_a_client_that_does_not_read_its_responses_is_not_read_from(world):
    stream = Stream(world)
    stream.create(b"k")
    stream.call.pause()
    fill(world, 3 * MAX_STREAM_BYTES)
    for _ in range(10):
        stream.call.send(etcd.WatchRequest(create_request={"key": b"l"}).SerializeToString())
    turned(world)
    assert world.watch.watchers.count <= 2
    stream.call.resume()
    turned(world)
    assert world.watch.watchers.count == 11


def test_the_end_of_a_stream_ends_its_watches(world):
    stream, other = Stream(world), Stream(world)
    stream.create(b"k")
    stream.create(b"l", range_end=b"m")
    other.create(b"k")
    stream.call.cancel()
    turned(world)
    assert world.watch.watchers.count == 1
    put(world, b"k", b"v")
    assert other.taken() == ["0 at 2 | k=v 2"]
    assert world.member.stats_of(PATH).handled[Status.CANCELLED] == 1


def test_a_client_may_close_its_sending_side(world):
    stream = Stream(world)
    stream.create(b"k")
    stream.call.half_close()
    put(world, b"k", b"v")
    assert stream.taken() == ["0 at 2 | k=v 2"]


def test_an_invalid_message_ends_the_watch_stream(world):
    stream = Stream(world)
    stream.call.send(b"\x0a\xff")
    turned(world)
    assert stream.outcome is not None and stream.outcome.status == Status.INTERNAL
    assert stream.outcome.message.startswith("grpc: error unmarshalling request")


def test_a_stream_that_requires_a_leader_ends_without_one(world):
    stream, content = Stream(world, hasleader="true"), Stream(world)
    stream.create(b"k")
    world.member.expire_calls(10 * SECOND)
    world.group.leader = 0
    world.member.expire_calls(10 * SECOND + LEADER_TIMEOUT - 1)
    assert stream.take() == [] and stream.outcome is None
    world.member.expire_calls(10 * SECOND + LEADER_TIMEOUT)
    assert stream.take() == [] and stream.outcome is not None and content.outcome is None
    assert (stream.outcome.status, stream.outcome.message) == (Status.UNAVAILABLE, "etcdserver: no leader")
    late = Stream(world, hasleader="true")
    assert late.outcome is not None and late.outcome.message == "etcdserver: no leader"
    assert world.watch.watchers.count == 0 and len(world.watch.keyspace.streams) == 1


def test_a_stream_ends_when_its_member_meets_another_lineage(world):
    stream, host = Stream(world), world.member.host
    stream.create(b"k")
    host.suspension, host.suspends_all = "another lineage", True
    world.member.expire_calls(0)
    assert stream.take() == [] and "another lineage" in stream.outcome.message and not world.watch.keyspace.streams


def test_a_learner_refuses_watches(world):
    world.engine.assume(Members((OTHER,), learners=(ME,)))
    stream = Stream(world)
    assert stream.outcome is not None
    assert (stream.outcome.status, stream.outcome.message) == (9, "etcdserver: rpc not supported for learner")


def test_a_stopping_member_ends_its_streams(world):
    stream = Stream(world)
    stream.create(b"k")
    world.member.stop()
    turned(world)
    assert stream.outcome is not None
    assert (stream.outcome.status, stream.outcome.message) == (Status.UNAVAILABLE, "etcdserver: server stopped")


def test_watches_continue_after_an_installed_snapshot(world):
    stream = Stream(world)
    stream.create(b"k")
    world.group.observers.clear()
    put(world, b"k", b"v")
    for installed in world.group.on_installed:
        installed()
    assert stream.taken() == ["0 at 2 | k=v 2"]


def test_an_unreadable_state_stops_the_member(world):
    stream = Stream(world)
    put(world, b"k")
    damage = world.damage_state(Corruption("the table is damaged"))
    stream.create(b"k", start_revision=1)
    assert stream.take() == [] and world.member.failed is damage


def test_watches_and_events_are_counted(world):
    registry = metrics_registry(world.member, Traffic(), Activity(world.member))
    slow, quick = Stream(world), Stream(world)
    slow.create(b"k")
    for key in (b"k", b"l"):
        quick.create(key)
    slow.call.pause()
    fill(world, 3 * MAX_STREAM_BYTES)
    found = [
        registry.get_sample_value(name)
        for name in (
            "etcd_debugging_mvcc_watch_stream_total",
            "etcd_debugging_mvcc_watcher_total",
            "etcd_debugging_mvcc_slow_watcher_total",
            "ostraka_watch_bytes_held",
        )
    ]
    assert found == [2, 3, 1, 0]
    assert registry.get_sample_value("ostraka_watch_events_sent_total") > 300
