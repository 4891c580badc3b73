"""Real processes under load while members are killed, suspended and restarted.

Afterwards every acknowledged write is on every node, in the same order, and nothing was executed twice. For the data
`kill -9` is a power cut: see `storage.disk`.
"""

from __future__ import annotations

import signal
from collections.abc import Callable

import pytest

from ostraka.harness.cluster import Cluster
from tests.process.conftest import Start
from tests.process.recorder import CALL_TIMEOUT, Recorder, leader, leader_of, status, until, verify


def kill_the_leader(cluster: Cluster, load: Recorder) -> None:
    first = leader(cluster)
    first.kill()
    load.wait_for_more()
    cluster.launch(first)


def kill_a_follower(cluster: Cluster, load: Recorder) -> None:
    first = leader(cluster)
    follower = next(node for node in cluster.nodes if node is not first)
    follower.kill()
    load.wait_for_more()
    cluster.launch(follower)


def stop_the_leader_for_a_while(cluster: Cluster, load: Recorder) -> None:
    """When the old leader resumes, it still believes that it leads, but another member has led for a while."""
    first = leader(cluster)
    epoch = status(first, CALL_TIMEOUT).term
    others = [node for node in cluster.nodes if node is not first]
    first.signal(signal.SIGSTOP)
    try:
        until(lambda: leader_of(others) is not None, "another leads", cluster)
        load.wait_for_more()
    finally:
        first.signal(signal.SIGCONT)
    until(lambda: getattr(status(first), "term", 0) > epoch, "the old leader learns that it is deposed", cluster)


def cut_the_power(cluster: Cluster, load: Recorder) -> None:
    for node in cluster.nodes:
        node.signal(signal.SIGKILL)
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        cluster.launch(node)


Fault = Callable[[Cluster, Recorder], None]
FAULTS: list[Fault] = [kill_the_leader, kill_a_follower, stop_the_leader_for_a_while, cut_the_power]


@pytest.mark.parametrize(
    ("engine", "fault"),
    [
        *(("raft", each) for each in FAULTS),
        *(("multipaxos", each) for each in (kill_the_leader, cut_the_power)),
    ],
)
def test_three_nodes_lose_no_acknowledged_write(start: Start, engine: str, fault: Fault) -> None:
    cluster = start(3, engine)
    with Recorder(cluster) as load:
        for _ in range(2):
            load.wait_for_more()
            fault(cluster, load)
            cluster.await_ready()
        load.wait_for_more()
    verify(load)


def test_five_nodes_lose_no_acknowledged_write(start: Start) -> None:
    cluster = start(5)
    with Recorder(cluster) as load:
        for fault in FAULTS:
            load.wait_for_more()
            fault(cluster, load)
            cluster.await_ready()
        load.wait_for_more()
    verify(load)
