"""The finding about repeated restarts."""

import signal
import time

import pytest

import ostraka
from ostraka.client.diagnosis import fetch
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium

FINDING = "it restarts again and again"


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        yield cluster


def restart(cluster, node, how=signal.SIGKILL, after=40):
    """The clock jumps, since each virtual second costs CPU time."""
    node.stop(how)
    for each in cluster.nodes:
        each.machine.clock_error += after
    cluster.start(node)


@pytest.mark.parametrize("how", [signal.SIGKILL, pytest.param(signal.SIGTERM, marks=pytest.mark.slow)])
def test_the_fifth_restart_is_reported_until_the_node_has_run_for_a_while(cluster, monkeypatch, how):
    """A failed liveness probe ends a process with SIGTERM."""
    monkeypatch.setattr("ostraka.server.monitoring.restarts.STEADY_TIME", 5 * 10**9)
    [member] = cluster.found(1)
    for _ in range(4):
        restart(cluster, member, how)
    cluster.run("doctor")
    restart(cluster, member, how)
    assert FINDING in cluster.run("doctor", code=1)
    time.sleep(5)
    cluster.run("doctor")


@pytest.mark.slow
def test_the_other_members_show_it_in_their_metrics(cluster):
    killed, other, _ = cluster.found(3)
    for _ in range(5):
        restart(cluster, killed)
    series = 'ostraka_findings{kind="restarts",level="warning"} 1'
    until(lambda: series in fetch(f"http://{other.endpoint}", "/metrics", 5, None), 10)


@pytest.mark.slow
def test_restarts_that_are_far_apart_are_not_reported(cluster):
    [member] = cluster.found(1)
    for _ in range(7):
        restart(cluster, member, after=600)
    assert FINDING not in member.output()


@pytest.mark.slow
def test_the_runs_of_a_script_do_not_count_even_for_a_later_server(cluster):
    server = cluster.add()
    for _ in range(7):
        with ostraka.connect(str(server.data)) as client:
            client.put("key", "1")
    assert FINDING not in cluster.run("doctor", f"--endpoints={server.data}", code=None)
    server.flags = [flag for flag in server.flags if "peer" not in flag and "--name" not in flag]
    cluster.start(server)
    assert cluster.client().get("key") and FINDING not in server.output()
