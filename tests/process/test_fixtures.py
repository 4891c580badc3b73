"""The fixtures for users' tests: real clusters with faults, whose processes always end."""

from __future__ import annotations

import asyncio
import inspect
import re
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ostraka.cli.__main__ import main
from ostraka.errors import OstrakaError, OutcomeUnknown
from ostraka.harness.cluster import ClusterFailed
from ostraka.harness.recording import Recording
from ostraka.simulation import trace
from ostraka.simulation.cluster.world import World
from ostraka.testing import plugin
from ostraka.testing.cluster import ClusterUnderTest
from tests.process.children import has_ended
from tests.process.conftest import STEADY
from tests.process.recorder import until
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.medium


GUIDES = "".join((Path(__file__).parents[2] / f"docs/use/{name}.md").read_text() for name in ("testing", "simulating"))
REAL, EMBEDDED, _, SIMULATED = re.findall(r"```python\n(.*?)```", GUIDES, re.DOTALL)
CALLS = (trace.Called, trace.Answered)
exec(REAL + EMBEDDED)  # Defines the tests of the guide, so that pytest finds them here.

TESTS = """
import time
from pathlib import Path
import pytest

pytestmark = pytest.mark.ostraka_cluster(nodes=1)

def test_fails(ostraka_cluster):
    Path("first").write_text(str(ostraka_cluster.nodes[0].pid))
    assert False

def test_hangs(ostraka_cluster):
    print("pids", Path("first").read_text(), ostraka_cluster.nodes[0].pid, flush=True)
    time.sleep(600)
"""


@pytest.fixture(autouse=True, scope="module")
def steady_leaders():
    """With the fixtures' own timeout, a stall of the machine causes an election, which fails a plain write."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ostraka.testing.cluster.TIMING", STEADY)
        yield


RECORDED_CALLS = [
    ("register", "done", True),
    ("put k v", "done", True),
    ("get k", "v", True),
    ("register", "done", True),
    ("put other v", "done", True),
    ("get missing eventual", "0 keys", True),
    ("put k late", "cancelled", None),
]


def test_a_recording_has_messages_logs_calls_and_faults(
    ostraka_shared_cluster: ClusterUnderTest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, checks = ostraka_shared_cluster, []

    def cut_links(self: ClusterUnderTest) -> set[tuple[str, str]]:
        checks.append("the recording looks for faults")
        return set(self._cut)

    monkeypatch.setattr(ClusterUnderTest, "cut_links", property(cut_links))
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)

    async def cancel_a_put() -> None:
        async with cluster.async_client(follower) as client:
            await client.put("other", "v", timeout=DURING_FAULTS)  # Registers its session.
            cluster.partition([follower])
            await client.get("missing", consistency="eventual")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.put("k", "late"), 0.05)

    with cluster.record(tmp_path / "earlier.jsonl"):
        pass  # The next recording must begin with the roles again.
    with pytest.raises(ZeroDivisionError), cluster.record(tmp_path / "run.jsonl"):
        client = cluster.client(timeout=DURING_FAULTS)
        client.put("k", "v")
        assert client.get("k").value == b"v"
        asyncio.run(cancel_a_put())
        cluster.pause(follower)
        checks.clear()
        until(lambda: len(checks) > 1, "the pause is recorded")
        cluster.heal()
        _ = 1 / 0  # The test fails.
    events = list(map(trace.from_line, (tmp_path / "run.jsonl").read_bytes().splitlines()))
    assert events == sorted(events, key=lambda event: event.at)

    def only(kind: type[Any]) -> list[Any]:
        return [event for event in events if isinstance(event, kind)]

    [run], number = only(trace.Run), int(follower.name[1:])
    assert run.nodes == (1, 2, 3)
    calls = [(call.asks, answer.how, answer.done) for call, answer in zip(*map(only, CALLS), strict=True)]
    assert calls == RECORDED_CALLS
    put, get, *_ = only(trace.TookEffect)
    assert put.index <= get.index and only(trace.Called)[1].at <= put.moment <= only(trace.Answered)[1].at
    stored = {
        (log.node, entry.index) for log in only(trace.LogChanged) for entry in log.entries if entry.what == "put k v"
    }
    assert {(int(node.name[1:]), put.index) for node in cluster.nodes if node is not follower} <= stored
    assert (int(leader.name[1:]), "leader") in [(event.node, event.role) for event in only(trace.RoleEntered)]
    assert [event.node for event in only(trace.Paused)] == [number]
    [cut], [healed], [violated] = only(trace.Cut), only(trace.Healed), only(trace.Violated)
    assert cut.links == healed.links and len(cut.links) == 4 and all(number in link for link in cut.links)
    assert violated.what == "ZeroDivisionError: division by zero" and "_ = 1 / 0" in violated.code
    sent = {(event.sender, event.to) for event in only(trace.Sent)}
    assert {(int(leader.name[1:]), int(node.name[1:])) for node in cluster.nodes if node is not leader} <= sent
    assert only(trace.Arrived)


def test_a_recording_that_can_not_be_written_does_not_begin(tmp_path: Path) -> None:
    cluster: Any = SimpleNamespace(nodes=[], ids={}, consensus="raft", on_data=None)
    with pytest.raises(FileNotFoundError), Recording(cluster, tmp_path / "missing" / "run.html"):
        pytest.fail("the run would be lost")
    assert cluster.on_data is None


def test_a_cluster_survives_partitions_and_pauses(ostraka_shared_cluster: ClusterUnderTest) -> None:
    cluster, client = ostraka_shared_cluster, ostraka_shared_cluster.client(timeout=DURING_FAULTS)
    alone = cluster.leader()
    cluster.partition([alone])
    with cluster.client(alone, timeout=0.5) as cut_off, pytest.raises(OstrakaError):
        cut_off.put("k", "lost")
    others = [node for node in cluster.nodes if node is not alone]
    assert cluster.leader(*others) is not alone
    with cluster.client(*others).session() as session:
        session.put("k", "2")
    cluster.heal()

    paused = cluster.nodes[0]
    cluster.pause(paused)
    with cluster.client(paused, timeout=0.5) as waiting, pytest.raises(OstrakaError):
        waiting.get("k")
    cluster.heal()
    assert client.get("k").value in (b"2", b"lost")


def test_a_slow_disk_delays_writes(ostraka_shared_cluster: ClusterUnderTest) -> None:
    cluster = ostraka_shared_cluster
    with cluster.client(timeout=0.5) as client:
        client.put("slow", timeout=30)  # Connects the client, and registers its session.
        for node in cluster.nodes:
            cluster.slow_disk(node, 2.0)
        with pytest.raises(OutcomeUnknown):
            client.put("slow", "1")
    cluster.heal()
    with cluster.client(timeout=DURING_FAULTS).session() as session:  # It waits behind the delayed sync.
        session.put("slow", "2")


def test_a_shared_cluster_is_empty_and_healthy(ostraka_shared_cluster: ClusterUnderTest) -> None:
    assert not ostraka_shared_cluster.client().get_prefix("").kvs


def test_a_shared_cluster_is_emptied_in_all_kinds_of_keyspace(ostraka_cluster: ClusterUnderTest) -> None:
    """It has its own cluster, so that its keyspace and its bucket never meet the faults of the other tests."""
    cluster = ostraka_cluster
    flags = ["--endpoints", ",".join(cluster.endpoints), "--timeout", str(DURING_FAULTS)]
    assert main(["keyspace", "create", "orders", "--sharded", *flags]) == 0
    assert main(["bucket", "create", "visits", "--type", "counter", *flags]) == 0
    orders = cluster.client(keyspace="orders", timeout=DURING_FAULTS)
    visits = cluster.client(timeout=DURING_FAULTS).bucket("visits")
    orders.put("k", "v")
    visits.counter("k").add(1)
    inspect.unwrap(plugin.ostraka_shared_cluster)(cluster)
    assert orders.get("k") is None and not list(visits.scan())


@pytest.mark.slow
def test_a_program_has_the_faults_of_a_cluster(ostraka_program, tmp_path, monkeypatch) -> None:
    (tmp_path / "mine.py").write_text("import ostraka\nwith ostraka.blocking.Node(): input()")
    monkeypatch.chdir(tmp_path)
    cluster, events = ostraka_program("-m", "mine", nodes=2), []
    with cluster.record(events.append):
        for fault in (lambda node: cluster.partition([node]), lambda node: cluster.slow_disk(node, 1.0)):
            with cluster.client(timeout=DURING_FAULTS).session() as session:  # `STEADY` does not apply to programs.
                session.put("k", "v")
            for node in cluster.nodes:
                fault(node)
            with pytest.raises(OstrakaError):
                cluster.client().put("k", "v", timeout=0.3)
            cluster.heal()
    assert {trace.LogChanged, trace.Cut} <= set(map(type, events))
    with pytest.raises(ClusterFailed, match="No such file"):
        ostraka_program("missing.py", nodes=1)


@pytest.mark.slow
def test_the_simulated_example_of_the_guide_passes() -> None:
    names: dict[str, Any] = {"__name__": __name__}
    exec(SIMULATED, names)
    names["test_a_lock_has_one_owner"](partial(World, 1))


@pytest.mark.slow
def test_no_process_outlives_the_tests(tmp_path: Path) -> None:
    (tmp_path / "test_mine.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-s", "-p", "no:cacheprovider", "test_mine.py"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as running:
        assert running.stdout is not None
        line = next(line for line in running.stdout if "pids" in line)
        failed, hanging = map(int, line.split()[-2:])
        assert has_ended(failed) and not has_ended(hanging)
        running.kill()
    while not has_ended(hanging):
        time.sleep(0.05)
