"""A machine that loses its power or its network delays calls by less than half a second. Settings are the default."""

import threading
import time

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.database.features import Feature
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND
from ostraka.sharding.commands import ListPrepared
from ostraka.transport.peers import wire
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401
from tests.virtual.system.world import OWN_ADDRESS

pytestmark = pytest.mark.medium

ENGINES = ["raft", "multipaxos"]
USUAL = 250 * MILLISECOND


@pytest.fixture
def in_virtual_time():
    """Each cluster has its own virtual time."""


def settled(*arguments, **options):
    """A cluster whose nodes have had time to measure their distances, its leader, and the other members."""
    cluster = InspectedCluster(*arguments, **options)
    leader = cluster.until(lambda: cluster.leader(DEFAULT_GROUP)).number
    cluster.wait(0.3)
    return cluster, leader, [number for number in cluster.nodes if number != leader]


def unplug(cluster, number):
    machine, links = cluster.machines[number], cluster.world.network.links
    cluster.outside.isolate(machine)
    links[machine.address, OWN_ADDRESS].is_cut = links[OWN_ADDRESS, machine.address].is_cut = True


def pause(cluster, numbers, seconds):
    for number in numbers:
        cluster.machines[number].pause()
    cluster.wait(seconds)
    for number in numbers:
        cluster.machines[number].resume()


def longest_wait(call, count=6):
    waits = []
    for _ in range(count):
        began = time.monotonic()
        call()
        waits.append(time.monotonic() - began)
    return max(waits)


def plain_put(client):
    """A put without a session, which no client can repeat safely."""
    client.call("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=b"v"))


def thresholds(cluster, number):
    return cluster.nodes[number].host.health.silence_thresholds


def epoch(cluster, number):
    return cluster.nodes[number].default.status().epoch


@pytest.mark.parametrize(("engine", "is_leader"), [("raft", True), ("raft", False), ("multipaxos", True)])
def test_the_python_client_waits_less_than_half_a_second(engine, is_leader):
    cluster, leader, followers = settled(engine)
    client = cluster.outside.client()
    longest_wait(lambda: client.put("k", "v"))
    unplug(cluster, leader if is_leader else followers[0])
    assert longest_wait(lambda: client.put("k", "v")) < 0.5
    assert client.call("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"k")).kvs[0].version == 12


def test_a_put_without_a_session_survives_a_silent_leader():
    cluster, leader, followers = settled()
    client = cluster.outside.client(cluster.machines[followers[1]])
    plain_put(client)
    unplug(cluster, leader)
    assert longest_wait(lambda: plain_put(client), 1) < 0.5
    assert client.call("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"k")).kvs[0].version == 2


@pytest.mark.parametrize("engine", ENGINES)
def test_quiet_groups_fail_over_and_the_silent_coordinator_loses_its_locks(engine):
    cluster, *_ = settled(engine)
    keyspace = cluster.create()
    silent = cluster.leader(keyspace.data[1]).number
    others = [number for number in cluster.nodes if number != silent]
    replicas = [cluster.nodes[number].host.groups[group] for number in others for group in keyspace.data]
    both = c.Txn((), (c.Put(b"a", b"old"), c.Put(b"z", b"old")), ())
    cluster.launch(silent, cluster.at(silent).coordinator.execute(both))
    cluster.step_until(lambda: any(each.query(ListPrepared()) for each in cluster.at(silent).groups.values()))
    cluster.frames.lose = lambda sender, to, frame: sender == silent and frame.group == keyspace.ledger  # No decision.
    cluster.until(lambda: any(replica.query(ListPrepared()) for replica in replicas))
    unplug(cluster, silent)
    assert longest_wait(lambda: [cluster.put(others[0], key, b"new") for key in (b"a", b"z")], 1) < 0.5


def test_a_leader_that_pauses_again_and_again_fails_no_call_and_soon_stays():
    cluster, leader, _ = settled()
    clients = [cluster.outside.client(machine) for machine in cluster.machines.values()]
    first = epoch(cluster, leader)
    for turn in range(6):
        machine = cluster.machines[cluster.until(lambda: cluster.leader(DEFAULT_GROUP)).number]
        machine.pause()
        timer = threading.Timer(0.45, machine.resume)
        timer.start()
        plain_put(clients[turn % 3])
        timer.join()
        cluster.wait(1)  # With more frequent pauses, it would count as degraded, and hand over.
    assert 1 <= epoch(cluster, leader) - first <= 3, "each member is replaced at most once"
    assert clients[0].call("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"k")).kvs[0].version == 6


def test_the_stall_of_the_judges_is_no_silence_and_they_wait_for_repeated_packets():
    cluster, leader, followers = settled()
    before = epoch(cluster, leader)
    cluster.outside.isolate(*[cluster.machines[number] for number in followers])  # Their machine stands still.
    pause(cluster, followers, 0.7)
    cluster.wait(0.4)
    assert [cluster.nodes[number].default.leader for number in followers] == [leader, leader]
    assert epoch(cluster, followers[0]) == before


def test_a_message_that_takes_long_is_no_silence():
    cluster, leader, followers = settled()
    before = epoch(cluster, leader)
    for number in followers:
        cluster.world.network.links[cluster.machines[leader].address, cluster.machines[number].address].rate = 2 << 20
    assert longest_wait(lambda: cluster.do(c.Put(b"k", bytes(1400 << 10))), 1) > 0.5
    assert epoch(cluster, followers[0]) == before


def test_a_peer_is_judged_anew_on_each_connection_and_only_if_it_is_near():
    cluster, _, (judge, peer) = settled()
    link = cluster.world.network.links[cluster.machines[peer].address, cluster.machines[judge].address]
    for link.delay, expected in ((0.04, None), (0.02, USUAL)):
        cluster.restart(peer)
        cluster.until(lambda: peer in cluster.nodes[judge].host.connected)
        cluster.wait(1)
        assert thresholds(cluster, judge).get(peer) == expected
    link.delay = 0.04
    cluster.wait(1)
    assert thresholds(cluster, judge).get(peer) == USUAL, "the shortest round trip counts"


@pytest.mark.parametrize(
    ("flags", "version"),
    [
        (("raft", "--election-timeout=1001"), c.COMMAND_VERSION),
        (("raft",), Feature.SIGNS_OF_LIFE.version - 1),
    ],
    ids=["raised timeout", "earlier version"],
)
def test_nobody_is_asked_or_suspected(flags, version):
    cluster, leader, followers = settled(*flags, version=version)
    frames = []
    cluster.frames.observe = lambda sender, to, frame: frames.append(type(frame))
    cluster.restart(followers[1])
    cluster.wait(0.5)
    unplug(cluster, leader)
    cluster.wait(0.7)
    assert cluster.nodes[followers[0]].default.leader == leader and not thresholds(cluster, followers[0])
    assert wire.ConsensusMessage in frames and wire.Echo not in frames


def test_only_nodes_that_share_a_group_judge_each_other():
    cluster, *_ = settled(members=1)
    cluster.join(2, 3)
    cluster.wait(0.5)
    assert [thresholds(cluster, number) for number in (1, 2, 3)] == [{}, {}, {}]
    cluster.place_keyspace(((2, 3), (2, 3)))
    cluster.until(lambda: thresholds(cluster, 2).get(3) == thresholds(cluster, 3).get(2) == USUAL, 2)


def test_the_status_shows_the_current_threshold():
    cluster, leader, _ = settled()
    assert cluster.outside.run("status").count("after 250 ms") == 2
    cluster.outside.cut([cluster.machines[leader]], cluster.machines.values())
    cluster.wait(0.1)
    cluster.outside.heal()
    cluster.wait(0.5)
    output = cluster.outside.run("status")
    assert output.count(" ms") == 2 and "after 250 ms" not in output
