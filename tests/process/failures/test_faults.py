"""Real processes under load while members are killed, suspended and restarted.

Afterwards every acknowledged write is on every node, in the same order, and nothing was executed twice. For the data
`kill -9` is a power cut: see `storage.disk`.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.harness.cluster import Cluster
from tests.process.conftest import FAST, Start
from tests.process.faults import cut_the_power, kill_a_follower, kill_the_leader, stop_the_leader_for_a_while
from tests.process.recorder import Recorder, verify
from tests.seeds import share

Fault = Callable[[Cluster, Recorder], None]
FAULTS: list[Fault] = [kill_the_leader, kill_a_follower, stop_the_leader_for_a_while, cut_the_power]


def check_under_load(cluster: Cluster, fault: Fault) -> None:
    with Recorder(cluster) as load:
        for _ in range(share(2)):
            load.wait_for_more()
            fault(cluster, load)
            cluster.await_ready()
        load.wait_for_more()
    verify(load)


@pytest.mark.parametrize("engine", ENGINES)
def test_a_killed_leader_loses_no_acknowledged_write(start: Start, engine: str) -> None:
    check_under_load(start(3, engine, FAST), kill_the_leader)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("engine", "fault"),
    [
        ("raft", kill_a_follower),
        ("raft", stop_the_leader_for_a_while),
        ("raft", cut_the_power),
        ("multipaxos", cut_the_power),
    ],
)
def test_three_nodes_lose_no_acknowledged_write(start: Start, engine: str, fault: Fault) -> None:
    check_under_load(start(3, engine, FAST), fault)


@pytest.mark.slow
def test_five_nodes_lose_no_acknowledged_write(start: Start) -> None:
    cluster = start(5, timing=FAST)
    with Recorder(cluster) as load:
        for fault in FAULTS:
            load.wait_for_more()
            fault(cluster, load)
            cluster.await_ready()
        load.wait_for_more()
    verify(load)
