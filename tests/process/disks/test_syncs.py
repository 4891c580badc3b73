"""Each sync of a real process is necessary: without it, acknowledged data are lost by `kill -9`, a power cut here.

Some syncs are tested elsewhere. The real disk keeps the order of writes, so `wal.removal`, `wal.recovery` and
`wal.recovery.name` need a disk that reorders them: tests/simulation/cluster/test_disk.py. `identity.name` is always
followed by another sync of the same directory. The second copy of the hard state matters only if the log is damaged,
too: tests/simulation/oracles/test_the_world_finds_bugs.py.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

import ostraka
from ostraka.client import Client
from ostraka.consensus.engines import ENGINES
from ostraka.harness.cluster import Cluster, ClusterFailed, MemberProcess
from tests.conftest import CONSENSUS
from tests.process.conftest import STEADY
from tests.process.disks.lying_server import COMPACTS, LEFT_OUT, NO_MAINTENANCE, SERVER
from tests.process.recorder import until

pytestmark = pytest.mark.medium


KEYS = 60
VALUE = b"v" * 1000  # Large enough for several log segments.


def write_keys(cluster: Cluster) -> MemberProcess:
    """Start the first member alone, and acknowledge some writes."""
    cluster.start()
    with Client(cluster.endpoints) as client:
        for number in range(KEYS):
            client.put(b"%d" % number, VALUE)
    return cluster.nodes[0]


def serve_and_crash(cluster: Cluster) -> None:
    """Serve some writes, and crash."""
    write_keys(cluster).kill()


def compact_and_crash(cluster: Cluster) -> None:
    """Serve some writes until the beginning of the log is compacted, and crash."""
    node = write_keys(cluster)
    until(lambda: not (node.data / "wal-0000000000000001").exists(), "the first segment is removed", cluster)
    node.kill()


def crash_before_any_write(cluster: Cluster) -> None:
    """Crash before there is anything to save, since the other members have not started."""
    cluster._save_addresses()
    first = cluster.nodes[0]
    cluster.launch(first)
    until(lambda: answers(first), "it answers")
    first.kill()


def answers(node: MemberProcess) -> bool:
    try:
        return node.fetch("/version")[0] == 200
    except OSError:
        return False


def loss_after_restart(cluster: Cluster) -> str:
    """The error after a restart on an honest disk; "" if nothing is lost."""
    try:
        for node in cluster.nodes:
            cluster.launch(node)
        cluster.await_ready()
    except ClusterFailed as failure:
        return str(failure)
    if len(cluster.nodes) == 1:
        with Client(cluster.endpoints) as client:
            lost = [number for number in range(KEYS) if client.get(b"%d" % number) is None]
        return f"{len(lost)} keys are lost" if lost else ""
    return ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("point", "size", "run", "loss"),
    [
        ("wal.batch", 1, serve_and_crash, "damaged, since it once reached"),
        ("wal.segment", 2, crash_before_any_write, "the header is damaged"),
        ("wal.name", 1, serve_and_crash, "keys are lost"),
        ("identity.content", 1, serve_and_crash, "identity, offset 0: damaged"),
        ("table.flush", 1, compact_and_crash, "the entries between are missing"),
    ],
)
def test_data_are_lost_without_each_sync(
    point: str, size: int, run: Callable[[Cluster], None], loss: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if run is crash_before_any_write and ENGINES[CONSENSUS].signs:
        pytest.skip("a member of PBFT saves which of its run this is before anything else")
    if point == "table.flush" and ostraka.is_compiled():
        pytest.skip("compiled, the store calls its own part and not the one that a test puts in its place")
    if run is compact_and_crash:
        monkeypatch.setenv(COMPACTS, "yes")
        if ENGINES[CONSENSUS].signs:
            loss = "did not serve within"  # The member waits for another one with the certified state.
    if run is serve_and_crash:
        monkeypatch.setenv(NO_MAINTENANCE, "yes")  # A flush after the last write would save all keys without the log.
    monkeypatch.setenv(LEFT_OUT, point)
    with Cluster(tmp_path / "lying", size, command=SERVER, flags=STEADY) as cluster:
        run(cluster)
        monkeypatch.delenv(LEFT_OUT)
        # If the member had the time to write this note, it would refuse to start, and not show which data are lost.
        (cluster.nodes[0].data / "log-end").unlink(missing_ok=True)
        assert loss in loss_after_restart(cluster)


@pytest.mark.parametrize("run", [serve_and_crash, compact_and_crash])
def test_no_data_are_lost_with_all_syncs(
    run: Callable[[Cluster], None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if run is compact_and_crash:
        monkeypatch.setenv(COMPACTS, "yes")
    with Cluster(tmp_path / "honest", 1, command=SERVER, flags=STEADY) as cluster:
        run(cluster)
        assert loss_after_restart(cluster) == ""
