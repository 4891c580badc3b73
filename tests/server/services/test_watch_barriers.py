"""New watches at a follower whose read indexes come when the test says so: shared reads, order, and limits."""

import pytest
from msgspec.structs import replace

from ostraka.api import etcd
from ostraka.database.commands import Put, encode
from ostraka.errors import NotLeader
from ostraka.model import effects
from ostraka.model.engine import Settings
from ostraka.model.requests import Request
from ostraka.server.rpc.admission.request_queues import MAX_QUEUED_BYTES
from ostraka.server.services.watch.service import WATCH_OVERHEAD_BYTES
from ostraka.translation.watches import DUPLICATE, EMPTY
from tests.server.scripted import ME, OTHER, Caller, World
from tests.server.services.watch_streams import Stream, put, turned
from tests.server.users import enable, log_in

HEARTBEAT = Settings().heartbeat
PUT = "/etcdserverpb.KV/Put"


def follow(world):
    world.group.role, world.group.leader = "follower", OTHER
    return world


@pytest.fixture
def world():
    return follow(World())


def send(stream, **request):
    """Send a request, and run no turn."""
    stream.call.send(etcd.WatchRequest(**request).SerializeToString())
    stream.world.deliver()


def answer_reads(world):
    turned(world)
    world.engine.turn()
    world.engine.answer_reads()


def test_a_watch_from_now_begins_after_its_read_index(world):
    stream = Stream(world)
    assert stream.send(create_request={"key": b"k"}) == []
    world.engine.apply_together([Request(encode(Put(b"k", b"")))])
    answer_reads(world)
    put(world, b"k", b"v")
    assert stream.taken() == ["0 at 2 | created", "0 at 3 | k=v 3"]
    assert not world.member.gates.queues.by_connection


def test_a_watch_with_a_revision_is_created_at_once_and_its_events_and_progress_wait(world):
    put(world, b"k", b"v")
    stream = Stream(world)
    send(stream, create_request={"key": b"k", "start_revision": 2})
    send(stream, progress_request={})
    assert stream.taken() == ["0 at 2 | created"]
    answer_reads(world)
    assert stream.taken() == ["0 at 2 | k=v 2", "-1 at 2"]


def test_a_watch_that_is_canceled_while_its_events_wait_gets_none(world):
    put(world, b"k")
    stream = Stream(world)
    stream.create(b"k", start_revision=2)
    send(stream, cancel_request={"watch_id": 0})
    answer_reads(world)
    assert stream.taken() == ["0 at 2 | canceled"]
    assert world.watch.watchers.count == world.watch.watch_bytes == 0


@pytest.mark.parametrize(("role", "leader"), [("leader", ME), ("follower", 0), ("candidate", 0)])
def test_a_leader_and_a_member_without_one_request_no_read_index(world, role, leader):
    world.group.role, world.group.leader = role, leader
    stream = Stream(world)
    assert stream.create(b"k").created and stream.create(b"k", start_revision=1).created
    assert not world.engine.reads


def test_a_leader_that_has_not_applied_all_commits_waits():
    world = World()
    behind = replace(world.engine.status(), commit=world.group.applied + 1)
    world.engine.status = lambda: behind
    assert Stream(world).send(create_request={"key": b"k"}) == []


def test_the_watches_of_a_turn_share_a_read_index_and_later_ones_need_their_own(world):
    first, second, late = Stream(world), Stream(world), Stream(world)
    for stream, start in ((first, 0), (first, 1), (second, 1), (second, 0)):
        send(stream, create_request={"key": b"k", "start_revision": start})
    turned(world)
    assert len(world.engine.reads) == 1
    world.engine.turn()
    late.send(create_request={"key": b"k"})
    world.engine.turn(effects.ReadAt((min(world.group.read_waiters.asked),), world.group.applied))
    assert [len(stream.take()) for stream in (first, second, late)] == [2, 2, 0]


REQUESTS = [
    {"create_request": {"key": b"k"}},
    {"create_request": {"key": b"k", "watch_id": 2}},
    {"create_request": {"key": b"l", "watch_id": 2, "start_revision": 1}},
    {"create_request": {"key": b"b", "range_end": b"a"}},
    {"cancel_request": {"watch_id": 0}},
    {"create_request": {"key": b"l", "start_revision": 1}},
    {},
    {"cancel_request": {"watch_id": 2}},
    {"create_request": {"key": b"l", "watch_id": 2}},
    {"create_request": {"key": b"m"}},
    {"progress_request": {}},
]
RESPONSES = [
    "0 at 1 | created",
    "2 at 1 | created",
    f"-1 at 1 | created | canceled | {DUPLICATE}",
    f"-1 at 1 | created | canceled | {EMPTY}",
    "0 at 1 | canceled",
    "1 at 1 | created",
    "2 at 1 | canceled",
    "2 at 1 | created",
    "3 at 1 | created",
    "-1 at 1",
]


@pytest.mark.parametrize("end", ["answer", "error", "timeout"])
def test_the_responses_keep_the_order_of_the_requests(world, end):
    stream = Stream(world)
    for request in REQUESTS:
        assert stream.send(**request) == []
    stream.call.half_close()
    for _ in range(2):  # The watch with a revision has a barrier of its own.
        turned(world)
        if end == "answer":
            answer_reads(world)
        elif end == "error":
            world.engine.refuse(NotLeader("no leader"))
        else:
            world.clock.pass_time(HEARTBEAT)
    assert stream.taken() == RESPONSES
    put(world, b"m", b"v")
    assert stream.taken() == ["3 at 2 | m=v 2"]


def test_no_watch_waits_while_a_read_index_is_overdue(world):
    stream = Stream(world)
    stream.send(create_request={"key": b"k"})
    world.clock.pass_time(HEARTBEAT - 1)
    assert stream.take() == []
    world.clock.pass_time(1)
    assert stream.taken() == ["0 at 1 | created"]
    assert stream.create(b"k").created and len(world.engine.reads) == 1
    answer_reads(world)
    assert stream.send(create_request={"key": b"k"}) == []


def test_a_write_waits_only_for_earlier_watches_of_its_own_connection(world):
    stream, other = Stream(world), Caller(world.node)
    stream.send(create_request={"key": b"k"})
    world.engine.turn()
    outcomes = world.call(PUT, etcd.PutRequest(key=b"k", value=b"v"))
    other.call(PUT, etcd.PutRequest(key=b"other"))
    assert len(world.engine.proposed) == 1
    stream.send(create_request={"key": b"l"})
    world.engine.turn(effects.ReadAt((min(world.group.read_waiters.asked),), world.group.applied))
    assert len(world.engine.proposed) == 2
    world.engine.decide()
    assert stream.taken() == ["0 at 1 | created", "1 at 3 | created", "0 at 3 | k=v 3"]
    assert outcomes[0].status == 0


def test_a_write_that_is_canceled_while_it_waits_is_not_executed(world):
    Stream(world).send(create_request={"key": b"k"})
    call = world.client.unary(PUT, etcd.PutRequest(key=b"k").SerializeToString(), lambda _outcome: None, 0)
    world.deliver()
    call.cancel()
    answer_reads(world)
    assert not world.engine.proposed


@pytest.mark.parametrize("end", [lambda stream: stream.call.cancel(), lambda stream: stream.call.send(b"\x0a\xff")])
def test_the_end_of_a_stream_drops_its_waiting_requests_but_not_the_writes(world, end):
    stream = Stream(world)
    stream.send(create_request={"key": b"k", "start_revision": 1})
    stream.send(create_request={"key": b"k"})
    world.call(PUT, etcd.PutRequest(key=b"k"))
    end(stream)
    answer_reads(world)
    assert len(world.engine.proposed) == 1 and not world.member.gates.queues.by_connection
    world.engine.decide()
    assert stream.take() == []
    assert world.watch.watchers.count == world.watch.watch_bytes == 0


def test_a_permission_that_is_lost_during_the_wait_counts():
    world = World()
    root, ann = enable(world), log_in(world, "ann")
    world.decided(PUT, etcd.PutRequest(key=b"a"), token=root)
    stream = Stream(follow(world), token=ann)
    assert stream.create(b"a", start_revision=1).created
    assert stream.send(create_request={"key": b"a"}) == []
    revoke = etcd.AuthUserRevokeRoleRequest(name="ann", role="ab")
    world.decided("/etcdserverpb.Auth/UserRevokeRole", revoke, token=root)
    canceled, refused = stream.take()
    assert (canceled.watch_id, canceled.canceled, refused.watch_id, refused.canceled) == (0, True, -1, True)
    assert "permission denied" in canceled.cancel_reason and "permission denied" in refused.cancel_reason


@pytest.mark.parametrize("key_bytes", [1, 100_000])
def test_the_waiting_requests_of_a_connection_are_limited(world, key_bytes):
    stream, request = Stream(world), {"create_request": {"key": b"k" * key_bytes}}
    limit = MAX_QUEUED_BYTES // (WATCH_OVERHEAD_BYTES + etcd.WatchRequest(**request).ByteSize())
    for _ in range(limit + 5):
        send(stream, **request)
    assert [response.watch_id for response in stream.take()] == list(range(5))
    answer_reads(world)
    assert [response.watch_id for response in stream.take()] == list(range(5, limit + 5))
