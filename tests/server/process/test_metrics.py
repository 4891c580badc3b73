"""The values and buckets of the metrics, with a scripted group."""

from __future__ import annotations

import random
from bisect import bisect_left

import pytest

from ostraka.api import etcd
from ostraka.errors import NotLeader
from ostraka.model.ids import MILLISECOND
from ostraka.node.basics.metrics import BUCKET_BOUNDS, Histogram
from ostraka.server.monitoring.counters import Activity, Traffic
from ostraka.server.process.metrics import metrics_registry
from tests.server.scripted import ME, World

PUT, RANGE, DELETE = (f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "DeleteRange"))
FORMER = {f"{0.0001 * 2**step:.4f}" for step in range(17)}
GRPC = {"0.005", "0.01", "0.025", "0.05", "0.1", "0.25", "0.5", "1", "2.5", "5", "10"}
MILLISECONDS = {str(2**step / 1000) for step in range(14)}


def registry_of(world: World):
    return metrics_registry(world.member, Traffic(), Activity(world.member, extensive=True))


@pytest.mark.parametrize(
    ("name", "bounds"),
    [
        ("etcd_disk_wal_fsync_duration_seconds", MILLISECONDS | FORMER),
        ("etcd_disk_backend_commit_duration_seconds", MILLISECONDS | FORMER),
        ("etcd_disk_backend_defrag_duration_seconds", {str(2**step / 10) for step in range(13)} | FORMER),
        ("etcd_disk_wal_write_duration_seconds", MILLISECONDS),
        ("etcd_server_request_duration_seconds", MILLISECONDS),
        ("etcd_server_range_duration_seconds", {"13.1072", "26.2144", "52.4288"} | FORMER),
        ("grpc_server_handling_seconds", GRPC | FORMER),
    ],
)
def test_histograms_have_the_buckets_of_etcd_and_of_earlier_releases(name, bounds):
    world = World()
    world.decided(PUT, etcd.PutRequest(key=b"k"))
    samples = [sample for metric in registry_of(world).collect() for sample in metric.samples]
    assert {each.labels["le"] for each in samples if each.name == f"{name}_bucket"} == {*bounds, "+Inf"}


def test_a_histogram_counts_each_duration_in_its_bucket():
    rng, histogram, expected = random.Random(1), Histogram(), [0] * len(BUCKET_BOUNDS)
    for _ in range(2000):
        seconds = rng.choice([0.0, -1.0, 1000.0, rng.choice(BUCKET_BOUNDS[:3]), rng.random() / 2000])
        histogram.observe(seconds, 2)
        expected[bisect_left(BUCKET_BOUNDS, seconds)] += 2
    assert histogram.counts == expected


@pytest.mark.parametrize("success", ["true", "false"])
def test_requests_are_measured_from_their_arrival_to_their_reply(success):
    world = World()
    world.call(PUT, etcd.PutRequest(key=b"k"))
    world.clock.pass_time(3 * MILLISECOND)
    if success == "true":
        world.engine.decide()
    else:
        world.engine.refuse(NotLeader("none"))
    value = registry_of(world).get_sample_value
    name, labels = "etcd_server_request_duration_seconds", {"type": "Put", "success": success}
    assert value(f"{name}_sum", labels) == pytest.approx(0.003)
    assert [value(f"{name}_bucket", {**labels, "le": le}) for le in ("0.002", "0.004")] == [0, 1]


def test_each_kind_of_range_is_measured_once():
    world = World()
    world.decided(PUT, etcd.PutRequest(key=b"k"))
    for fields in ({}, {"serializable": True}, {"keys_only": True}, {"range_end": b"z"}):
        world.settled(RANGE, etcd.RangeRequest(key=b"k", **fields))
    for fields in ({}, {"range_end": b"z"}):
        world.settled(RANGE, etcd.RangeRequest(key=b"k", revision=99, **fields))
    value = registry_of(world).get_sample_value
    for success, count in (("true", 4), ("false", 2)):
        assert value("etcd_server_range_duration_seconds_count", {"success": success}) == count
        assert value("etcd_server_request_duration_seconds_count", {"type": "Range", "success": success}) == count


@pytest.mark.slow
def test_keys_are_counted_while_they_change(monkeypatch):
    monkeypatch.setattr("ostraka.server.tasks.key_count.KEYS_PER_STEP", 1)
    world, rng = World(), random.Random(2)
    keys = {b"%d" % number for number in range(0, 100, 2)}
    for key in sorted(keys):
        world.decided(PUT, etcd.PutRequest(key=key))
    registry, seen = registry_of(world), []
    for step in range(200):
        key = b"%d" % rng.randrange(100)
        if rng.random() < 0.6:
            world.decided(PUT, etcd.PutRequest(key=key))
            keys.add(key)
        else:
            world.decided(DELETE, etcd.DeleteRangeRequest(key=key))
            keys.discard(key)
        world.group.table.commit()
        if step == 100:
            for installed in world.group.on_installed:
                installed()
        world.clock.pass_time(2 * MILLISECOND)
        seen.append(registry.get_sample_value("etcd_debugging_mvcc_keys_total"))
        assert seen[-1] in (None, len(keys))
    assert [seen[step] is None for step in (0, 99, 100, 199)] == [True, False, True, False]


def test_a_member_knows_itself():
    labels = {"Local": f"{ME:x}", "Remote": f"{ME:x}"}
    assert registry_of(World()).get_sample_value("etcd_network_known_peers", labels) == 1
