"""Members that return after `ostraka recover` has continued their cluster without them."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from ostraka.errors import OstrakaError
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium

SUSPENDED = "was recovered from this cluster"


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        yield cluster


def lose_power(cluster, *flags):
    """Returns the members by their ids. The lower id of each pair calls at once, and the higher one only later."""
    members = sorted(cluster.found(3, *flags), key=lambda member: member.status().member)
    cluster.client().put("before", "1")
    time.sleep(1)
    for member in members:
        member.kill()
    return members


def recover(cluster, member):
    """Start a new cluster in the member's place. Returns its old directory."""
    old = member.copy_disk()
    shutil.rmtree(member.data)
    cluster.run("recover", old, f"--data-dir={member.data}")
    cluster.start(member)
    return old


def takes_puts(cluster, *nodes, seconds=3, **options):
    client, deadline = cluster.client(*nodes, **options), time.monotonic() + seconds
    while time.monotonic() < deadline:
        try:
            client.put("after", "1", timeout=1)
        except OstrakaError:
            time.sleep(0.1)
        else:
            return True
    return False


def restart(*members):
    for member in members:
        if member.is_running:
            member.kill()
    for member in members:
        member.start()


@pytest.mark.parametrize("engine", ["raft", pytest.param("multipaxos", marks=pytest.mark.slow)])
def test_they_acknowledge_nothing_from_their_first_moment_on(cluster, engine):
    survivor, *others = lose_power(cluster, f"--consensus={engine}")
    recover(cluster, survivor)
    for member in others:  # They meet each other long before the survivor has answered.
        cluster.platform.world.network.links[survivor.address, member.address].delay = 0.3
    with ThreadPoolExecutor() as pool:
        is_taken = pool.submit(takes_puts, cluster, *others)
        restart(*others)
        assert not is_taken.result()


@pytest.mark.slow
def test_they_stay_suspended_until_the_survivor_has_its_old_directory_again(cluster):
    survivor, *others = lose_power(cluster)
    old = recover(cluster, survivor)
    restart(*others)
    assert not takes_puts(cluster, *others)
    assert SUSPENDED in cluster.run("doctor", f"--endpoints={others[0].endpoint}", code=1)
    assert "another lineage" in cluster.run("doctor", f"--endpoints={survivor.endpoint}", code=1)
    cluster.client(*others, survivor).put("new", "1")
    assert cluster.client(survivor).get("new")

    survivor.kill()
    restart(*others)
    assert not takes_puts(cluster, *others)

    survivor.restore_disk(old)
    cluster.start()
    assert all(takes_puts(cluster, member, seconds=15) for member in cluster.nodes)
    survivor.kill()
    restart(*others)
    assert takes_puts(cluster, *others, seconds=10) and cluster.client(*others).get("before")


@pytest.mark.slow
def test_a_running_cluster_stops_until_the_operator_deletes_the_files_that_the_finding_names(cluster):
    survivor, *others = lose_power(cluster)
    cluster.start(*others)
    recover(cluster, survivor)
    until(lambda: all(SUSPENDED in member.output() for member in others))
    survivor.lose_disk()
    assert not takes_puts(cluster, *others, seconds=15)
    assert "files `superseded-*`" in cluster.run("doctor", code=1)
    for member in others:
        [file] = member.data.glob("superseded-*")
        file.unlink()
    restart(*others)
    assert takes_puts(cluster, *others, seconds=10) and cluster.client(*others).get("before")


@pytest.mark.slow
def test_nodes_that_do_not_reach_the_recovered_node_serve_nothing_either(cluster):
    cluster.found(3)
    data_node = cluster.join()
    cluster.run("keyspace", "create", "orders", "--sharded", "--groups=1", "--replicas=1")
    survivor, witness, other, _ = cluster.nodes
    for node in cluster.nodes:
        node.kill()
    old = survivor.copy_disk()
    shutil.rmtree(survivor.data)
    cluster.run("recover", old, f"--data-dir={survivor.data}", "--without-keyspaces")
    cluster.start(survivor)
    cluster.cut([survivor], [other, data_node])
    restart(witness, other, data_node)
    assert not takes_puts(cluster, other, data_node, seconds=8)
    assert not takes_puts(cluster, other, data_node, keyspace="orders")
    assert all("another lineage than this node" in node.output() for node in (other, data_node))

    survivor.kill()
    survivor.restore_disk(old)
    cluster.heal()
    cluster.start()
    assert takes_puts(cluster, data_node, seconds=10, keyspace="orders")


@pytest.mark.slow
def test_they_recognise_a_later_member_of_a_cluster_that_was_recovered_twice(cluster):
    survivor, *others = lose_power(cluster)
    recover(cluster, survivor)
    survivor.kill()
    recover(cluster, survivor)

    def replace(member, at):
        cluster.run("member", "add", member, f"--peer-urls={member.peer_url}", f"--endpoints={at.endpoint}")
        peers = f"{member}={member.peer_url},{at}={at.peer_url}"
        member.start(f"--initial-cluster={peers}", "--initial-cluster-state=existing")
        until(member.is_ready)

    second = cluster.add()
    replace(second, survivor)
    cluster.run("member", "remove", survivor, f"--endpoints={second.endpoint}")
    survivor.process.wait(60)
    shutil.rmtree(survivor.data)
    survivor.flags = [flag for flag in survivor.flags if not flag.startswith("--initial-cluster=")]
    replace(survivor, second)
    restart(*others)
    assert not takes_puts(cluster, *others)
    assert all(SUSPENDED in member.output() for member in others)


@pytest.mark.slow
def test_a_drill_elsewhere_does_not_stop_production(cluster):
    """The copy has the id and the peer URL of its original, which is down. It even calls the other members."""
    original, *others = lose_power(cluster)
    drill = cluster.add()
    members = ",".join(f"{node}={node.peer_url}" for node in (original, *others))
    cluster.run("recover", original.copy_disk(), f"--data-dir={drill.data}", f"--initial-cluster={members}")
    drill.start(f"--name={original}", f"--initial-advertise-peer-urls={original.peer_url}")
    cluster.start(*others)
    time.sleep(3)
    assert drill.is_running and "another lineage" in others[0].output()
    assert all(takes_puts(cluster, member) and SUSPENDED not in member.output() for member in others)


@pytest.mark.slow
def test_a_drill_at_the_address_of_a_removed_member_does_not_stop_one_that_has_missed_the_removal(cluster):
    removed, late, *others = cluster.found(4)
    time.sleep(1)
    late.kill()
    cluster.leader()
    copy = removed.copy_disk()
    cluster.run("member", "remove", removed)
    removed.process.wait(60)
    removed.restore_disk(copy)
    recover(cluster, removed)
    late.start()
    assert all(takes_puts(cluster, member, seconds=15) for member in (*others, late))
    assert SUSPENDED in late.output()


@pytest.mark.slow
def test_a_node_of_an_unrelated_cluster_at_a_members_address_stops_nothing(cluster):
    stranger, *others = lose_power(cluster)
    shutil.rmtree(stranger.data)
    stranger.flags = [flag for flag in stranger.flags if not flag.startswith("--initial-cluster=")]
    cluster.start(stranger)
    stranger.kill()
    recover(cluster, stranger)
    restart(*others)
    assert takes_puts(cluster, *others, seconds=10)
