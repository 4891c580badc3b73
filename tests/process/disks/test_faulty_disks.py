"""Real processes with damaged disks. A member restores lost data from the others before it votes or serves."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.errors import NotExecuted
from ostraka.harness.cluster import Cluster, MemberProcess
from tests.conftest import CONSENSUS, size
from tests.process.conftest import STEADY, Start
from tests.process.disks.damage import SEGMENT, flip, log_after_failure, make_unreadable
from tests.process.disks.lying_server import COMPACTS, SERVER
from tests.process.recorder import Recorder, fetch, leader, put, settled, until, verify
from tests.stores import files_with_rows

pytestmark = pytest.mark.medium


RECOVERED = "it votes and serves again"
NEEDS_LOG_RECOVERY = pytest.mark.skipif(
    not ENGINES[CONSENSUS].can_recover_log, reason=f"{CONSENSUS} has no log recovery"
)


def flip_a_bit(node: MemberProcess) -> int:
    """Flip a bit in the middle of the log, and return its offset."""
    path = node.data / SEGMENT
    offset = len(path.read_bytes().rstrip(b"\0")) // 2
    flip(path, offset)
    return offset


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ["raft", "multipaxos"])
def test_a_damaged_log_is_restored_under_load(start: Start, consensus: str) -> None:
    cluster = start(3, consensus)
    with Recorder(cluster) as load:
        load.wait_for_more()
        first = leader(cluster)
        damaged, healthy = [node for node in cluster.nodes if node is not first]
        damaged.kill()
        load.wait_for_more()
        flip_a_bit(damaged)
        cluster.launch(damaged)
        until(lambda: RECOVERED in damaged.output(), "its log is recovered", cluster)
        assert f"{SEGMENT}, offset " in damaged.output() and (damaged.data / f"damaged-{SEGMENT}").exists()
        cluster.await_ready()
        healthy.kill()
        load.wait_for_more()
        cluster.launch(healthy)
        cluster.await_ready()
    verify(load)


@NEEDS_LOG_RECOVERY
def test_a_member_in_log_recovery_reports_that_it_waits_for_the_others(start: Start) -> None:
    cluster = start(3)
    put(cluster.endpoints, b"a", b"b")
    for node in cluster.nodes:
        node.kill()
    damaged, *others = cluster.nodes
    flip_a_bit(damaged)
    cluster.launch(damaged)
    until(lambda: "neither votes nor serves" in damaged.output(), "it says what it does", cluster)
    status, page = damaged.fetch("/health?serializable=true")
    assert status == 503
    assert json.loads(page)["reason"].startswith(f"RECOVERING LOG: {SEGMENT}, offset "), page
    assert page.rstrip().endswith('waits until the others have a leader"}'), page

    def refuses_reads() -> bool:
        with pytest.raises(NotExecuted) as refused:
            fetch([damaged.endpoint], key=b"a", serializable=True, timeout=1.0)
        return "recovers its log" in str(refused.value)

    until(refuses_reads, "it gives the reason in time", cluster)
    for node in others:
        cluster.launch(node)
    cluster.await_ready()
    assert fetch([damaged.endpoint], key=b"a", serializable=True).kvs[0].value == b"b"


@pytest.mark.slow
@NEEDS_LOG_RECOVERY
def test_a_member_stops_if_its_log_cannot_be_restored(start: Start) -> None:
    """Two of three logs are damaged, so the third member gets no quorum. Or both copies of a hard state are damaged."""
    cluster = start(3)
    put(cluster.endpoints, b"a", b"b")
    for node in cluster.nodes:
        node.kill()
    damaged = cluster.nodes[:2]
    for node in damaged:
        flip_a_bit(node)
        cluster.launch(node)
    for node in damaged:
        said = log_after_failure(node)
        assert f"{SEGMENT}, offset " in said and "must recover their logs, too" in said, said
    last = cluster.nodes[2]
    flip_a_bit(last)
    flip(last.data / "hard-state", 30)
    cluster.launch(last)
    said = log_after_failure(last)
    assert f"{SEGMENT}, offset " in said and "hard-state, offset 0: damaged" in said and "add it anew" in said, said


def damage_whole_file(file: Path) -> None:
    flip(file, *range(0, file.stat().st_size, 50))


def put_and_damage(cluster: Cluster, node: MemberProcess, short: bool, damage: Callable[[Path], None]) -> None:
    """Put 60 keys, kill this member, and damage its table. `short`: first wait until its log has lost its beginning."""
    for number in range(60):
        put(cluster.endpoints, b"key%02d" % number, b"v" * 1000)
    if short:
        until(lambda: not (node.data / SEGMENT).exists(), "the first segment is removed", cluster)
    node.kill()
    for path in files_with_rows(node.data / "table"):
        damage(path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("short", "damage"),
    [(False, damage_whole_file), (True, damage_whole_file), (True, make_unreadable)],
    ids=["from its own log", "from the others", "after a bad sector"],
)
def test_a_damaged_table_is_rebuilt(
    short: bool, damage: Callable[[Path], None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if short:
        monkeypatch.setenv(COMPACTS, "yes")
    with Cluster(tmp_path / "cluster", size(3), command=SERVER, flags=STEADY) as cluster:
        cluster.start()
        damaged = cluster.nodes[2]
        put_and_damage(cluster, damaged, short, damage)
        cluster.launch(damaged)
        cluster.await_ready()
        assert "is damaged" in damaged.output() and (damaged.data / "table.damaged").is_dir(), damaged.log_tail()
        assert (RECOVERED in damaged.output()) is (short and ENGINES[CONSENSUS].can_recover_log), damaged.log_tail()
        states = settled(cluster)
        assert len({len(pairs) for _, pairs in states.values()}) == 1 and len(states["n3"][1]) == 60


@pytest.mark.slow
@pytest.mark.parametrize("short", [False, True])
def test_a_single_member_rebuilds_its_table_only_from_a_whole_log(
    short: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if short:
        monkeypatch.setenv(COMPACTS, "yes")
    with Cluster(tmp_path / "cluster", 1, command=SERVER, flags=STEADY) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        put_and_damage(cluster, node, short, damage_whole_file)
        cluster.launch(node)
        if short:
            assert "the log does not have all entries" in log_after_failure(node)
            assert not (node.data / "table.damaged").exists()
        else:
            cluster.await_ready()
            assert (node.data / "table.damaged").is_dir()
            assert len(fetch(cluster.endpoints, key=b"key", range_end=b"kez").kvs) == 60
