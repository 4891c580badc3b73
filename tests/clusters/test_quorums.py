"""Multi-Paxos with a phase 2 quorum of one: writes go on without a majority, but elections need all members."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from ostraka.client import Client
from ostraka.harness.cluster import SERVE, Cluster, MemberProcess
from tests.process.conftest import COMMAND, FAST
from tests.process.recorder import leader_of, until
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.medium


@pytest.fixture
def one_accepts(tmp_path: Path) -> Iterator[Cluster]:
    if COMMAND != SERVE:
        pytest.skip("the flag is ours")
    flags = (*FAST, "--phase2-quorum", "1")
    with Cluster(tmp_path / "cluster", 3, consensus="multipaxos", command=COMMAND, flags=flags) as cluster:
        cluster.start()
        yield cluster


def lacks_a_leader(node: MemberProcess) -> bool:
    with contextlib.suppress(OSError):
        return node.fetch("/health")[0] == 503
    return False


def test_a_phase_2_quorum_of_one_needs_all_members_for_an_election(one_accepts: Cluster) -> None:
    cluster = one_accepts
    until(lambda: leader_of(cluster.nodes) is not None, "a member leads", cluster)
    leader = leader_of(cluster.nodes)
    assert leader is not None
    others = [node for node in cluster.nodes if node is not leader]
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(Client([leader.endpoint], timeout=DURING_FAULTS))
        for node in others:
            node.kill()
        for number in range(20):
            client.put("key", b"%d" % number)
    leader.kill()
    cluster.launch(others[0])
    cluster.launch(others[1])
    until(lambda: all(map(lacks_a_leader, others)), "they say that nobody leads", cluster)
    cluster.launch(leader)
    cluster.await_ready()
    with Client(cluster.endpoints) as client:
        found = client.get("key")
        assert found is not None and found.value == b"19"
