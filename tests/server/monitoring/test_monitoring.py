"""Events and samples: their recording, their limits, and the permissions for them."""

import asyncio
import logging
from unittest.mock import MagicMock

import msgspec
import pytest

from ostraka.api import etcd
from ostraka.api.monitoring import EVENTS, LOADS, NODES, SAMPLES, Event, Health, Load, Sample
from ostraka.client import AsyncClient
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.server.basics import records
from ostraka.server.basics.config import Retention
from ostraka.server.basics.records import MAX_EVENTS, Details, Records, Report
from ostraka.server.monitoring.denials import SECRET_KEYS_TIME
from ostraka.server.monitoring.event_file import EventFile
from ostraka.server.monitoring.peers import Peers
from ostraka.server.monitoring.process_stats import ProcessStats
from ostraka.server.monitoring.ranges import Ranges, range_changes
from ostraka.server.monitoring.sampling import Sampler, Threshold
from ostraka.sharding.commands import OwnedRange
from ostraka.transport.peers import wire
from tests.server.machines import until
from tests.server.running import Run, configuration
from tests.server.scripted import World
from tests.server.users import enable, log_in
from tests.timeouts import WHILE_STARTING
from tests.virtual.coroutines import run_virtually


def event(time, text="text"):
    return Event(time, "kind", text, False)


def test_equal_events_of_different_nodes_are_one():
    known = Records(str)
    for node, times in ((1, (1, 5)), (2, (2, 900)), (1, (1, 5))):
        known.of[node].add(Report(events=[event(time) for time in times]))
    assert [(each.time, each.nodes) for each in known.events()] == [(1, ["1", "2"]), (5, ["1", "2"])]


def test_a_report_that_a_broken_link_has_held_back_gives_only_its_events():
    member = MagicMock(records=Records(str))
    peers, record = Peers(member, None, lambda: 60 * SECOND), member.records.of[2]

    def receive(sent_at):
        report = Report(Health(), [event(sent_at)], details=Details(sent_at, (), {}, Retention()))
        peers._add_report(2, wire.Report(DEFAULT_GROUP, msgspec.msgpack.encode(report)))

    peers.links[2] = False
    receive(sent_at=5)
    assert record.events and not (record.health or record.details or record.clock_offsets)
    peers.links[2] = True
    receive(sent_at=60)
    assert record.health and list(record.clock_offsets) == [0]


def test_joined_samples_keep_their_peaks(monkeypatch):
    monkeypatch.setattr(records, "MAX_LISTED_SAMPLES", 10)
    known = Records(str)
    known.of[1].add(Report(samples=[Sample(n, 0, None, 9 if n == 500 else None, 0, 0, n, 0) for n in range(1000)]))
    samples = known.samples()["1"]
    assert len(samples) == 10 and [each.sync for each in samples if each.sync] == [9] and samples[-1].time == 999


def test_the_file_is_bounded_and_may_be_damaged(tmp_path):
    (tmp_path / "events.jsonl").write_bytes(b'\xff\0\n{"text": "\xff"}\n{"time":')
    file, record = EventFile(tmp_path, lambda job: job()), Records(str).of[1]
    assert file.read() == []
    for time in range(3 * MAX_EVENTS):
        record.add(Report(events=[event(time)]))
        file.add(event(time), record.events)
    assert file.read()[-MAX_EVENTS:] == list(record.events) and len(file.read()) <= 2 * MAX_EVENTS


def test_short_runs_append_to_the_file_within_its_bound(tmp_path):
    for time in range(3):
        file = EventFile(tmp_path, lambda job: job())
        file.read()
        file.add(event(time), [event(time)])
    assert len(file.read()) == 3
    (tmp_path / "events.jsonl").write_bytes((tmp_path / "events.jsonl").read_bytes() * MAX_EVENTS)
    file.read()
    file.add(event(3), [event(3)])
    assert file.read() == [event(3)]


def test_one_slow_sample_is_no_problem():
    threshold = Threshold(1)
    assert [place for place, value in enumerate([2, 0, 2, None, 2, 0, 2, 0, 0]) if threshold.changes(value)] == [4, 8]


def test_changes_of_ranges_name_no_keys():
    whole = [OwnedRange(b"", b"", 1, ((0, 2),))]
    split = [OwnedRange(b"", b"secret", 2, ((0, 2),), 4), OwnedRange(b"secret", b"", 3, ((0, 2), (9, 3)))]
    assert list(range_changes("k", whole, split)) == [
        "range 1 of k begins to move from group 2 to group 4",
        "range 2 of k was split from range 1",
        "range 2 of k has moved from group 2 to group 3",
    ]
    assert list(range_changes("k", split, whole)) == ["ranges of k were merged: it has 1"]


@pytest.mark.parametrize(("path", "needs_root"), [(EVENTS, True), (LOADS, True), (SAMPLES, False), (NODES, False)])
def test_names_and_keys_are_only_for_root(path, needs_root):
    world = World()
    callers = [{"token": enable(world)}, {"token": log_in(world, "ann")}, {}]
    calls = [world.call(path, etcd.MonitoringRequest(), **each) for each in callers]
    world.settle()
    assert [bool(outcome.status) for [outcome] in calls] == [False, needs_root, True]


@pytest.mark.medium
async def test_a_member_logs_each_change_once_and_measures_its_work(tmp_path, caplog):
    caplog.set_level(logging.INFO, "ostraka.events")
    config = configuration(tmp_path, bcrypt_cost=4, slow_call_time=SECRET_KEYS_TIME)  # Slow calls show their keys.
    async with Run(config) as run, AsyncClient(config.listen_client_urls, timeout=WHILE_STARTING) as client:
        await run.server.serves_clients.wait()
        await client.call(
            "/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name="k", sharded=True, splits=[b"m"])
        )
        await check_measurements(run.server, config)
        await client.call("/etcdserverpb.Auth/UserAdd", etcd.AuthUserAddRequest(name="ada", password="secret"))
        await client.call("/etcdserverpb.Auth/UserDelete", etcd.AuthUserDeleteRequest(name="ada"))
        await client.put("secret", "secret")
        await client.compact(2)
        run.server.host.metrics.snapshots_installed += 1
        for action in ("ACTIVATE", "DEACTIVATE"):
            await client.call("/etcdserverpb.Maintenance/Alarm", etcd.AlarmRequest(action=action, alarm="CORRUPT"))
            run.server.node.monitor.check()
    async with Run(config) as run:
        await run.server.serves_clients.wait()
        kept = [each.text for each in run.server.member.records.events()]
    for text in (
        "n1 leads the cluster in term 1",
        "the keyspace k was created",
        "the user 'ada' was added",
        "the user 'ada' was deleted",
        "the history before revision 2 is compacted",
        "n1 has installed a snapshot to catch up",
        "the alarm CORRUPT is active",
        "the alarm CORRUPT has ended",
    ):
        assert kept.count(text) == caplog.messages.count(text) == 1, text
    assert "n1 stops on request" in kept and "secret" not in caplog.text


async def check_measurements(server, config):
    server.node.monitor._ranges.take_loads = lambda seconds: []  # It would reset the counts.
    ranges, sampler = Ranges(server.member), Sampler(server.member, server.listener.traffic.lateness, ProcessStats())
    async with AsyncClient(config.listen_client_urls, timeout=WHILE_STARTING, keyspace="k") as client:
        await client.put("a", "")  # Registers its session.
        ranges.take_loads(1), sampler.take(0, 1)
        await client.put("a", "")
        await asyncio.gather(*map(client.get, "axyz"))
    assert [(each.key, each.reads, each.writes) for each in ranges.take_loads(1)] == [(b"m", 3, 0), (b"", 1, 1)]
    busy, idle = sampler.take(1, 1), sampler.take(2, 1)
    assert (busy.requests, idle.requests, idle.latency) == (5, 0, None) and busy.latency > 0 and busy.sync > 0
    assert busy.p99 >= busy.latency and idle.p99 is None and busy.free > 0


@pytest.mark.medium
def test_an_idle_member_logs_nothing(tmp_path, caplog):
    """In real time, the member would rightly warn of a busy machine or disk."""

    async def scene():
        async with Run(configuration(tmp_path)) as run:
            member = run.server.member
            await until(lambda: member.ready and any(event.kind == "leader" for event in member.records.events()))
            caplog.set_level(logging.INFO)
            caplog.clear()
            await asyncio.sleep(20)
            assert not caplog.messages

    run_virtually(scene())


MALFORMED = {
    "cut": b"\x81",
    "deep": b"\x81\xa1x" + b"\x91" * 200_000 + b"\0",
    "long": msgspec.msgpack.encode(Report(loads=[Load("k", b"", 1, 1, 1)] * 1000)),
    "infinite": msgspec.msgpack.encode(Report(loads=[Load("k", b"", float("inf"), 1, 1)])),
    "no number": msgspec.msgpack.encode(Report(samples=[Sample(1, float("nan"), 0, 0, 0, 0, 0, 0)])),
}


@pytest.mark.parametrize("kind", MALFORMED)
async def test_a_malformed_report_is_only_counted(tmp_path, kind):
    async with Run(configuration(tmp_path)) as run:
        await run.server.serves_clients.wait()
        run.server.host.links.received(7, wire.encode(wire.Report(DEFAULT_GROUP, MALFORMED[kind])))
        assert run.server.host.metrics.frames_undecodable == 1
