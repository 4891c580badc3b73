"""The sole initial member of a grown cluster loses its disk, and then dies at each step of its replacement."""

import time

import pytest

from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium


def interrupt_replacement(cluster, step):
    """Returns the killed initial member."""
    [founder] = cluster.found(1, "--auto-join")
    for _ in range(2):
        node = cluster.add("--auto-join", "--initial-cluster-state=existing")
        node.flags.append(f"--initial-cluster={founder}={founder.peer_url},{node}={node.peer_url}")
        cluster.start(node)
    client = cluster.client(node)
    until(lambda: not any(each.learner for each in client.members()))
    client.put("a", "1")
    founder.lose_disk()
    founder.start()
    until(lambda: "has called" in founder.output())
    if step != "called":
        until(lambda: len(client.members()) == 2)
    if step == "added":
        until(lambda: len(client.members()) == 3)
    founder.kill()
    return founder


@pytest.mark.slow
@pytest.mark.parametrize("step", ["called", "removed", "added"])
def test_a_founder_that_dies_during_its_replacement_founds_no_second_cluster(step, tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        founder = interrupt_replacement(cluster, step)
        cluster.start()
        assert until(lambda: cluster.client(founder).range("a")).count == 1


def test_without_its_note_it_founds_a_new_cluster_and_the_old_one_keeps_its_data(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        founder = interrupt_replacement(cluster, "removed")
        cluster.isolate(founder)
        founder.start()
        time.sleep(10)
        note = founder.data / "callers"
        assert not founder.is_ready() and f"delete {note}, and restart it" in founder.output()
        note.unlink()
        founder.stop()
        cluster.start()
        assert [cluster.client(each).range("a").count for each in cluster.nodes] == [0, 1, 1]
