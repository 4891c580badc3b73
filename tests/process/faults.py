"""Faults for clusters of real processes."""

from __future__ import annotations

import signal

from ostraka.harness.cluster import Cluster
from tests.process.recorder import CALL_TIMEOUT, Recorder, leader, leader_of, status, until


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
