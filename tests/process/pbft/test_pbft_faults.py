"""Four real PBFT members under load while they are killed, suspended and partitioned. No write is lost."""

from __future__ import annotations

from pathlib import Path

import pytest

from ostraka.harness.cluster import Cluster, MemberProcess
from ostraka.harness.proxies import Proxied
from tests.process.conftest import FAST
from tests.process.faults import cut_the_power, kill_the_leader, stop_the_leader_for_a_while
from tests.process.recorder import Fate, Recorder, leader, leader_of, until, verify

pytestmark = pytest.mark.slow


def part(cluster: Proxied, side: list[MemberProcess]) -> None:
    """Cut all links between these nodes and the others."""
    others = [node for node in cluster.nodes if node not in side]
    cluster.cut([link for one in side for other in others for link in ((one, other), (other, one))])


def leave_the_primary_alone(cluster: Cluster, load: Recorder) -> None:
    """Isolate the primary until the others have a new one."""
    assert isinstance(cluster, Proxied)
    first = leader(cluster)
    part(cluster, [first])
    others = [node for node in cluster.nodes if node is not first]
    until(lambda: leader_of(others) not in (None, first), "another leads", cluster)
    load.wait_for_more()
    cluster.mend()


def leave_two_and_two(cluster: Cluster, load: Recorder) -> None:
    """Split the cluster into halves. Neither is a quorum, so no write is acknowledged until the links work again."""
    assert isinstance(cluster, Proxied)
    part(cluster, cluster.nodes[:2])

    def nothing_is_acknowledged() -> bool:
        before = load.count(Fate.ACKNOWLEDGED)
        load.wait_for_failures()
        return load.count(Fate.ACKNOWLEDGED) == before

    until(nothing_is_acknowledged, "the last replies from before have arrived", cluster)
    cluster.mend()


def test_four_members_lose_no_acknowledged_write(tmp_path: Path) -> None:
    with Proxied(tmp_path / "cluster", 4, "pbft", FAST) as cluster:
        cluster.start()
        with Recorder(cluster) as load:
            for fault in (
                leave_the_primary_alone,
                kill_the_leader,
                leave_two_and_two,
                stop_the_leader_for_a_while,
                cut_the_power,
            ):
                load.wait_for_more()
                fault(cluster, load)
                cluster.await_ready()
            load.wait_for_more()
        verify(load)
