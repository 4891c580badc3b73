"""A minority with full disks stops no puts. Without a majority that has space, only deletions work."""

import json
import os
import time

import pytest

from ostraka.errors import NoSpace
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.slow

MIB = 1 << 20
PLENTY = 80 << 30


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        yield cluster


def set_free(free, *nodes):
    for node in nodes:
        node.machine.free_bytes = free


def keeps_putting(put, seconds=4):
    for _ in range(4 * seconds):
        put("key", "value")
        time.sleep(0.25)


def refuses(put):
    try:
        put("key", "value")
    except NoSpace:
        return True
    return False


def only_deletes(client):
    until(lambda: refuses(client.put), 10)
    for _ in range(8):
        assert refuses(client.put)
        time.sleep(0.25)
    assert client.delete("key").deleted == 1


def findings(cluster):
    return {each["kind"]: each for each in json.loads(cluster.run("doctor", "-o", "json", code=None))["findings"]}


def test_a_full_leader_hands_over_and_stops_no_puts(cluster):
    cluster.found(3)
    full = cluster.leader()
    client = cluster.client(full)
    set_free(0, full)
    keeps_putting(client.put)
    assert cluster.leader() is not full
    assert "NOSPACE" not in full.output()


@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
def test_a_full_member_is_reported_also_while_it_is_down_and_returns_with_space(cluster, engine):
    full, *others = cluster.found(3, f"--consensus={engine}")
    client = cluster.client(*others)
    set_free(0, full)
    keeps_putting(client.put, 7)
    [finding] = findings(cluster).values()
    assert (finding["kind"], finding["where"], finding["outage"]) == ("full_disk", [full.name], False)
    assert "other files" in finding["advice"] and "keys" not in finding["advice"]

    full.stop()
    keeps_putting(client.put)
    found = findings(cluster)
    assert found.keys() == {"down", "endpoint", "full_disk"}
    assert found["down"]["advice"].startswith("first make room on its disk")
    full.start()  # It must not raise the alarm before it has heard the others.
    keeps_putting(client.put)

    set_free(PLENTY, full)
    until(lambda: not findings(cluster), 20)
    others[0].stop()
    keeps_putting(cluster.client(full).put, 2)
    assert "NOSPACE" not in "".join(node.output() for node in cluster.nodes)


@pytest.mark.parametrize(("size", "tolerated"), [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)])
def test_puts_are_refused_while_the_members_with_space_are_no_majority(cluster, size, tolerated):
    members, client = cluster.found(size), cluster.client()
    set_free(0, *members[:tolerated])
    keeps_putting(client.put, 2)
    set_free(0, members[tolerated])
    only_deletes(client)
    set_free(PLENTY, members[0])
    until(lambda: not refuses(client.put), 10)


def test_a_full_member_keeps_its_space_for_deletions_while_another_is_down(cluster):
    full, lost, healthy = cluster.found(3)
    client = cluster.client(healthy)
    set_free(0, full)
    keeps_putting(client.put, 2)
    lost.kill()
    only_deletes(client)
    lost.start()
    until(lambda: not refuses(client.put), 10)


def test_the_alarm_of_a_member_that_is_down_does_not_count(cluster):
    first, second, healthy = cluster.found(3)
    client = cluster.client(healthy)
    set_free(0, first, second)
    until(lambda: refuses(client.put) and len(cluster.run("alarm", "list").splitlines()) == 2, 10)
    first.kill()
    time.sleep(6)
    assert refuses(client.put)
    set_free(PLENTY, second)
    until(lambda: not refuses(client.put), 10)


def test_the_first_full_disk_stops_puts_if_the_others_are_nearly_full(cluster):
    """The cluster's own data fills the disks. Left behind, the first member could not follow the deletions."""
    first, *others = cluster.found(3, "--auto-compaction-retention=0")  # A rewrite of the files would take space.
    client = cluster.client()
    for number in range(9):
        client.put(f"large/{number}", os.urandom(MIB))
    cluster.run("defrag")
    client.put("key", "value")
    time.sleep(2)
    for node in others:
        node.machine.free_bytes -= node.server.member.space.disk_headroom - 2 * MIB
    time.sleep(2)
    set_free(0, first)
    time.sleep(2)
    assert refuses(client.put) and findings(cluster)["full_disk"]["where"] == [first.name]
    only_deletes(client)
    first.stop()
    time.sleep(6)
    assert refuses(client.put), "a restart must not leave it behind"


def test_the_alarm_for_the_quota_outlasts_the_member_that_has_raised_it(cluster):
    first, *others = cluster.found(3, "--quota-backend-bytes=1000000")
    client = cluster.client(first)
    client.put("large", os.urandom(930_000))
    with pytest.raises(NoSpace):
        client.put("more", os.urandom(100_000))
    time.sleep(2)
    first.kill()
    time.sleep(6)
    assert refuses(cluster.client(*others).put)


def test_a_full_learner_stops_no_puts(cluster):
    [voter] = cluster.found(1)
    client, learner = cluster.client(), cluster.add()
    cluster.run("member", "add", learner.name, f"--peer-urls={learner.peer_url}", "--learner")
    peers = f"{voter}={voter.peer_url},{learner}={learner.peer_url}"
    learner.flags += [f"--initial-cluster={peers}", "--initial-cluster-state=existing"]
    cluster.start(learner)
    set_free(0, learner)
    keeps_putting(client.put)


def test_a_sharded_keyspace_and_a_bucket_go_on_without_a_full_member(cluster):
    first, second, _ = cluster.found(3)
    cluster.run("keyspace", "create", "orders", "--sharded")
    cluster.run("bucket", "create", "carts", "--type=set")
    orders, carts = cluster.client(keyspace="orders"), cluster.client().bucket("carts")

    def add_to_cart(key, value):
        carts.set(key).add(value)

    set_free(0, first)
    keeps_putting(orders.put)
    keeps_putting(add_to_cart, 1)
    set_free(0, second)
    only_deletes(orders)
    assert refuses(add_to_cart)


@pytest.mark.parametrize(
    "kind", [["keyspace", "create", "one", "--sharded"], ["bucket", "create", "one"]], ids=lambda kind: kind[0]
)
def test_a_member_with_the_only_copy_of_some_data_keeps_its_space_for_deletions(cluster, kind):
    members = cluster.found(3)
    cluster.run(*kind, "--replicas=1")
    client = cluster.client()
    client.put("key", "value")
    holder = next(member for member in members if kind[0] == "bucket" or len(member.server.host.groups) > 1)
    set_free(0, holder)
    until(lambda: refuses(client.put), 3)


def test_a_sharded_keyspace_goes_on_without_a_full_data_node_whose_replicas_cannot_move(cluster):
    cluster.found(1)
    first, second = cluster.join(), cluster.join()
    cluster.run("keyspace", "create", "orders", "--sharded")
    orders = cluster.client(cluster.nodes[0], keyspace="orders")
    until(lambda: not findings(cluster))
    set_free(0, first)
    keeps_putting(orders.put)
    set_free(0, second)
    only_deletes(orders)
    first.kill()
    set_free(PLENTY, second)
    until(lambda: not refuses(orders.put), 15)
