"""An unexpected error fails only its own call: over gRPC and JSON, in streams, and in later callbacks."""

from __future__ import annotations

import json
from unittest.mock import Mock

import pytest

from ostraka.api import etcd, json_mapping
from ostraka.api.services import METHODS
from ostraka.database.watches.watch import Watchers
from ostraka.errors import StorageError
from ostraka.harness.cluster import free_ports
from ostraka.server.services.locks.queue_index import ByQueue
from ostraka.server.services.watch import service as watch
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Route
from tests.conftest import replaces_compiled_code
from tests.server.http_client import http
from tests.server.ports import Port, a_port
from tests.server.running import Run, configuration
from tests.server.scripted import World

PUT, RANGE, WATCH = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"
SHARDED, KEY = {"ostraka-keyspace": "s"}, {"key": b"k"}

UNARY_CALLS = [
    (PUT, KEY, {}),
    (RANGE, KEY, {}),
    (RANGE, {**KEY, "serializable": True}, {}),
    (RANGE, {**KEY, "range_end": b"z"}, {}),
    (RANGE, KEY, {"ostraka-consistency": "eventual"}),
    (PUT, KEY, SHARDED),
    (RANGE, KEY, SHARDED),
    ("/etcdserverpb.KV/Txn", {"success": [{"request_range": KEY}]}, {}),
    ("/etcdserverpb.Auth/UserAdd", {"name": "ann", "password": "p"}, {}),
    ("/etcdserverpb.Cluster/MemberAdd", {"peerURLs": [f"http://127.0.0.1:{free_ports(1)[0]}"], "isLearner": True}, {}),
    ("/etcdserverpb.Maintenance/HashKV", {}, {}),
    ("/etcdserverpb.Maintenance/Defragment", {}, {}),
    ("/ostraka.v1.Buckets/List", {}, {}),
    ("/ostraka.v1.Buckets/Get", {"bucket": "b", **KEY}, {}),
    ("/ostraka.v1.Keyspaces/Describe", {"name": "s"}, {}),
]
LONG_CALLS = [
    (WATCH, {"create_request": KEY}, {}),
    ("/etcdserverpb.Lease/LeaseKeepAlive", {"ID": 1}, {}),
    ("/v3lockpb.Lock/Lock", {"name": b"l"}, {}),
    ("/v3electionpb.Election/Observe", {"name": b"l"}, {}),
]


def guarded_world() -> World:
    world = World()
    world.router.on_error = world.member.internal_errors.report
    return world


@pytest.mark.medium
@pytest.mark.parametrize(
    "calls", [UNARY_CALLS, pytest.param(LONG_CALLS, marks=replaces_compiled_code)], ids=["unary", "long"]
)
async def test_an_error_in_any_continuation_fails_only_its_call(calls, tmp_path, caplog, monkeypatch):
    """Each call fails where it sends its reply: in its handler, or in one of the callbacks that continue it."""
    async with Run(configuration(tmp_path, bcrypt_cost=4)) as run:
        await run.server.serves_clients.wait()
        member = run.server.member
        port = Port(None, run.server.listener, run.server.ports.clients[0].getsockname())
        client = await port.grpc()

        async def status_of(path, fields, metadata):
            outcomes = []
            request = METHODS[path].request(**fields).SerializeToString()
            client.http2.unary(path, request, outcomes.append, 0, metadata=metadata.items())
            client.writer.write(client.http2.take())
            await client.answered(outcomes)
            return outcomes[0].status

        assert not await status_of("/ostraka.v1.Keyspaces/Create", {"name": "s", "sharded": True}, {})
        assert not await status_of("/ostraka.v1.Buckets/Create", {"name": "b"}, {})
        assert not await status_of(PUT, KEY, SHARDED)
        for path, fields, metadata in calls:
            before = member.internal_errors.count
            with monkeypatch.context() as patch:
                if calls is UNARY_CALLS:
                    # Also in the compiled build, where `patch` would skip the test.
                    member.method_stats[path].now = Mock(side_effect=AttributeError)
                else:
                    patch.setattr(member, "_packer", None)
                assert await status_of(path, fields, metadata) == Status.INTERNAL, path
            member.method_stats[path].now = member.host.clock.now
            assert member.internal_errors.count > before, path
            assert f"internal error in {path}: AttributeError" in caplog.text
        assert not await status_of(PUT, KEY, {})
        assert f"ostraka_internal_errors_total {member.internal_errors.count}\n" in (await port.http("GET /metrics"))[2]
        assert not run.ended.done()
        await port.disconnect()


@pytest.mark.medium
async def test_an_error_in_apply_stops_the_member(tmp_path):
    async with Run(configuration(tmp_path)) as run:
        await run.server.serves_clients.wait()
        run.server.group.machine._context.handlers.clear()
        port = Port(None, run.server.listener, run.server.ports.clients[0].getsockname())
        (await port.grpc()).send(PUT, etcd.PutRequest(**KEY))
        assert "a fault of this program: KeyError" in await run.reason()
        await port.disconnect()


@pytest.mark.parametrize("place", ["handler", "stream", "reading", "writing"])
async def test_an_error_behind_the_gateway_fails_only_its_request(place, monkeypatch):
    async with a_port() as port:
        world, fail = port.world, Mock(side_effect=TypeError("secret"))
        world.router.on_error = world.member.internal_errors.report
        with monkeypatch.context() as patch:
            if place in ("reading", "writing"):
                patch.setattr(json_mapping, "read" if place == "reading" else "chunks", fail)
            else:
                patch.setitem(
                    world.router.routes, RANGE, Route(*((fail, None) if place == "handler" else (None, fail)))
                )
            status, text = await (await http(port)).post("/v3/kv/range", {"key": "aw==", "serializable": True})
        assert (status, json.loads(text)["code"], world.member.internal_errors.count) == (500, Status.INTERNAL, 1)
        assert "may have been executed" in text and "secret" not in text
        assert (await (await http(port)).post("/v3/kv/range", {"key": "aw=="}))[0] == 200


def test_an_error_in_one_watch_leaves_the_others(monkeypatch):
    world, pack = guarded_world(), watch.pack_watch_id
    good, bad = (world.stream(WATCH, etcd.WatchRequest(create_request={**KEY, "watch_id": each})) for each in (1, 2))
    monkeypatch.setattr(watch, "pack_watch_id", lambda number: pack(number) if number == 1 else 1 / 0)
    world.decided(PUT, etcd.PutRequest(**KEY))
    world.settle()
    assert bad.outcome.status == Status.INTERNAL and world.watch.watchers.count == 1
    assert good.outcome is None and good.heard[-1].events


@pytest.mark.medium
def test_an_error_in_one_of_several_reads_leaves_the_others():
    world = guarded_world()
    world.group.table.put(b"cbad", b"\0" * 30)
    outcomes = [world.call(RANGE, etcd.RangeRequest(key=key)) for key in (b"a", b"bad", b"c")]
    world.settle()
    assert [each[0].status for each in outcomes] == [Status.OK, Status.INTERNAL, Status.OK]


def test_a_failed_disk_stops_the_member_also_in_a_call():
    world = guarded_world()
    world.router.routes[PUT] = Route(Mock(side_effect=StorageError("no disk")), None)
    assert world.refused(PUT, etcd.PutRequest(**KEY))[0] == Status.INTERNAL
    assert world.host.failed is not None


@pytest.mark.parametrize("url", ["\u201chttp://a:1\u201d", "http://a\0\r\nb:1", "é" * 100_000], ids=range(3))
def test_any_text_of_a_client_fits_into_a_trailer(url):
    (outcome,) = World().call("/etcdserverpb.Cluster/MemberAdd", etcd.MemberAddRequest(peerURLs=[url]))
    assert outcome.status == Status.INVALID_ARGUMENT
    detail = outcome.trailers["ostraka-detail"]
    assert detail.isascii() and detail.isprintable() and len(detail) <= 1024


@pytest.mark.parametrize(
    ("long_call", "owner", "method"),
    [
        (LONG_CALLS[0], Watchers, "_begin_round"),
        (LONG_CALLS[0], Watchers, "add_changes"),
        (LONG_CALLS[2], ByQueue, "containing"),
    ],
)
def test_an_error_in_a_state_that_calls_share_ends_only_these_calls(long_call, owner, method, monkeypatch):
    world, (path, fields, _) = guarded_world(), long_call

    def begin():
        stream = world.stream(path, METHODS[path].request(**fields))
        stream.call.half_close()
        world.deliver()
        world.settle()
        return stream

    def put():
        world.decided(PUT, etcd.PutRequest(key=b"k" if path == WATCH else b"l/other"))
        world.settle()

    world.decided(PUT, etcd.PutRequest(key=b"l/owner"))
    first = begin()
    with monkeypatch.context() as patch:
        patch.setattr(owner, method, Mock(side_effect=KeyError))
        put()
    assert first.outcome.status == Status.INTERNAL and world.member.internal_errors.count == 1
    second = begin()
    put()
    assert second.outcome is None and len(second.heard) == (2 if path == WATCH else 0)
