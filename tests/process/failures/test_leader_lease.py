"""Leader leases on real processes. No client gets a stale read after a leader was suspended or killed."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ostraka.client import Client
from ostraka.harness.cluster import SERVE, Cluster
from tests.process.conftest import COMMAND, FAST
from tests.process.recorder import leader, leader_of, until
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.slow


@pytest.fixture(params=["raft", "multipaxos"])
def leasing(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes with leader leases of the maximal length."""
    if COMMAND != SERVE:
        pytest.skip("the flag is ours")
    flags = (*FAST, "--leader-lease", "400")
    with Cluster(tmp_path / "cluster", 3, consensus=request.param, command=COMMAND, flags=flags) as cluster:
        cluster.start()
        yield cluster


def put_once(client: Client, value: bytes) -> None:
    """A session repeats its write after an election, which a stall of the machine can cause."""
    with client.session() as session:
        session.put("key", value)


def read_from_suspended_leader(cluster: Cluster, value: bytes) -> set[bytes | None]:
    """Suspend the leader, write through another one, read from the suspended one, and resume it. Return its replies."""
    first = leader(cluster)
    others = [node for node in cluster.nodes if node is not first]

    def get(client: Client) -> bytes | None:
        found = client.get("key")
        return None if found is None else found.value

    with (
        ThreadPoolExecutor(8) as threads,
        contextlib.ExitStack() as stack,
        Client([node.endpoint for node in others], timeout=DURING_FAULTS) as client,
    ):
        sleepers = [stack.enter_context(Client([first.endpoint], timeout=DURING_FAULTS)) for _ in range(8)]
        for sleeper in sleepers:
            put_once(sleeper, b"old")
            assert get(sleeper) == b"old"
        first.signal(signal.SIGSTOP)
        try:
            until(lambda: leader_of(others) is not None, "another leads", cluster)
            put_once(client, value)
            asked = [threads.submit(get, sleeper) for sleeper in sleepers]
            until(lambda: all(future.running() for future in asked), "all are asking", cluster)
        finally:
            first.signal(signal.SIGCONT)
        return {future.result(30) for future in asked}


def test_a_resumed_leader_answers_no_stale_read(leasing: Cluster) -> None:
    """The resumed leader finds waiting reads, and does not know yet that another member leads."""
    for value in (b"1", b"2", b"3"):
        assert read_from_suspended_leader(leasing, value) == {value}


def test_writes_go_on_after_the_lease_of_a_dead_leader(leasing: Cluster) -> None:
    first = leader(leasing)
    others = [node for node in leasing.nodes if node is not first]
    with Client([node.endpoint for node in others], timeout=DURING_FAULTS) as client:
        put_once(client, b"before")
        first.kill()
        until(lambda: leader_of(others) is not None, "another leads", leasing)
        put_once(client, b"after")
        found = client.get("key")
        assert found is not None and found.value == b"after"
        leasing.launch(first)
        leasing.await_ready()
