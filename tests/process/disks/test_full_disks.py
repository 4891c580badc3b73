"""Real processes on small full disks. Deletions still work, nothing is lost, and members recover by themselves.

Each node has its own file system in memory. Only root can mount one, so other users skip these tests.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.errors import Compacted, NoSpace, OstrakaError, OutcomeUnknown, Overloaded, Unavailable
from ostraka.harness.cluster import Cluster, MemberProcess
from ostraka.server.tasks.disk_space import (
    FULL_SCALE_BYTES,
    MIN_FREE_BYTES,
    RECOVERED_FREE_BYTES,
    RESERVE_BYTES,
    RESERVE_FILE,
    free_bytes,
)
from tests.conftest import CONSENSUS, size
from tests.process.conftest import COMMAND, STEADY
from tests.process.recorder import MAX_WAIT, settled, until
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.slow


SIZE = RESERVE_BYTES + RECOVERED_FREE_BYTES + (96 << 20)
FULL = range(2, 1 + size(3))
"""Numbers of members with a full disk that stop puts."""


@pytest.fixture
def small(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes that serve, each on its own small disk."""
    with on_disks(tmp_path, size(3), SIZE) as cluster:
        yield cluster


@contextlib.contextmanager
def on_disks(tmp_path: Path, nodes: int, disk: int) -> Iterator[Cluster]:
    """Nodes that serve, each on its own disk of this size in bytes."""
    cluster = Cluster(tmp_path / "cluster", nodes, command=COMMAND, flags=STEADY)
    mounted: list[Path] = []
    try:
        for node in cluster.nodes:
            node.data.mkdir()
            mount = ["mount", "-t", "tmpfs", "-o", f"size={disk}", "ostraka-test", str(node.data)]
            if os.geteuid() or subprocess.run(mount, capture_output=True, check=False).returncode:
                pytest.skip("file systems can't be mounted here")
            mounted.append(node.data)
        cluster.start()
        until(lambda: all(map(reserve_bytes, cluster.nodes)), "each has its reserve", cluster)
        yield cluster
    finally:
        cluster.stop()
        for path in mounted:
            subprocess.run(["umount", "--lazy", str(path)], check=True)


def reserve_bytes(node: MemberProcess) -> int:
    try:
        return (node.data / RESERVE_FILE).stat().st_size
    except FileNotFoundError:
        return 0


def fill(node: MemberProcess, left: int) -> Path:
    """Fill the disk with another file until only `left` bytes are free."""
    ballast = node.data / "ballast"
    with ballast.open("wb") as file:
        while True:
            with contextlib.suppress(OSError):  # The node may have written something since `free_bytes`.
                os.posix_fallocate(file.fileno(), 0, free_bytes(node.data) - left)
                return ballast


def can_put(client: Client) -> bool:
    try:
        client.put("new", "value")
    except OstrakaError:
        return False
    return True


def has_no_space(client: Client) -> bool:
    try:
        client.put("new", "value")
    except NoSpace:
        return True
    except OstrakaError:  # A node whose disk is completely full starts again.
        return False
    return False


def despite_restarts(call):
    """The result of a call, repeated while the node is busy, or restarts because a flush did not fit on its disk."""
    give_up = time.monotonic() + MAX_WAIT
    while True:
        try:
            return call()
        except (Overloaded, OutcomeUnknown, Unavailable) as error:
            if isinstance(error, NoSpace) or time.monotonic() > give_up:
                raise
            time.sleep(0.05)


def put_until_full(client: Client, prefix: str = "") -> int:
    """Put large values until there is no space. Returns their size in bytes."""
    value, stored = os.urandom(500_000), 0
    while True:
        try:
            despite_restarts(partial(client.put, f"{prefix}{stored}", value))
            stored += len(value)
        except NoSpace:
            return stored


def compacts(client: Client, revision: int) -> bool:
    """Compact the history. Returns False if a busy machine needs another attempt."""
    try:
        client.compact(revision)
    except Compacted:  # An earlier attempt has done it.
        return True
    except OstrakaError:
        return False
    return True


@pytest.mark.parametrize("count", FULL)
def test_deletions_work_when_free_space_is_below_the_reserve(small: Cluster, count: int) -> None:
    with Client(small.endpoints, timeout=DURING_FAULTS) as client:
        client.put("a", "1")
        client.put("b", "2")
        ballast = [fill(node, MIN_FREE_BYTES * SIZE // FULL_SCALE_BYTES // 2) for node in small.nodes[:count]]
        until(lambda: has_no_space(client), "puts are refused", small)
        until(lambda: "ALARM NOSPACE" in small.nodes[2].fetch("/health")[1], "all know it", small)
        assert client.delete("a")
        client.compact(client.get("b").mod_revision)
        for path in ballast:
            path.unlink()
        until(lambda: can_put(client), "there is room again", small)
        assert client.get("a") is None and client.get("b").value == b"2"
    small.check()


@pytest.mark.parametrize("count", FULL)
def test_a_node_on_a_full_disk_uses_its_reserve(small: Cluster, count: int) -> None:
    """New log entries no longer fit. The node restarts by itself on its reserve, and reports it."""
    full = small.nodes[:count]
    with Client(small.endpoints, timeout=DURING_FAULTS) as client:
        client.put("a", "1")
        ballast = [fill(node, 0) for node in full]

        def given_up() -> bool:
            with contextlib.suppress(OstrakaError):
                client.delete(b"x" * (1 << 20))
            return all("the reserve file is deleted" in node.output() for node in full)

        until(given_up, "the reserve file is deleted", small)
        until(lambda: has_no_space(client), "they serve again", small)
        with client.session() as session:  # The leader may change in the meantime.
            assert session.delete("a").deleted == 1
        for path in ballast:
            path.unlink()
        until(lambda: can_put(client), "there is room again", small)
        until(lambda: all((node.data / RESERVE_FILE).exists() for node in full), "each has its reserve again", small)
    small.await_ready()
    assert {len(pairs) for _, pairs in settled(small).values()} == {1}


def test_a_minority_that_runs_out_of_space_stops_no_puts_and_returns(small: Cluster) -> None:
    full, *others = small.nodes
    with Client([node.endpoint for node in others], timeout=DURING_FAULTS) as client:
        ballast = fill(full, 0)

        def waits_for_space() -> bool:
            despite_restarts(partial(client.put, "key", os.urandom(100_000)))  # It raises NoSpace.
            return "this member waits until the disk" in full.output()

        until(waits_for_space, "the member is down", small)
        client.put("key", "last")
    ballast.unlink()
    small.await_ready()
    assert {len(pairs) for _, pairs in settled(small).values()} == {1}


@pytest.mark.skipif(CONSENSUS == "pbft", reason="it needs four members")
def test_a_member_that_waits_for_space_stops_at_sigterm(tmp_path: Path) -> None:
    with on_disks(tmp_path, 1, SIZE) as cluster:
        [node] = cluster.nodes
        node.kill()
        (node.data / RESERVE_FILE).unlink()
        fill(node, 0)
        cluster.launch(node)
        until(lambda: "this member waits until the disk" in node.output(), "it waits", cluster)
        node.signal(signal.SIGTERM)
        assert node.process is not None and node.process.wait(MAX_WAIT) == 0


@pytest.mark.skipif(CONSENSUS == "pbft", reason="its members keep several checkpoints")
def test_the_first_disk_that_the_data_fills_recovers_after_deletions(tmp_path: Path) -> None:
    """It has less space than the others, so it would run out before they are full."""
    with on_disks(tmp_path, 3, 256 << 20) as cluster, Client(cluster.endpoints, timeout=DURING_FAULTS) as client:
        first = cluster.nodes[0]
        fill(first, free_bytes(first.data) - (30 << 20))
        put_until_full(client)
        revision = despite_restarts(partial(client.delete, "\0", "\0")).revision
        until(partial(compacts, client, revision), "the history is compacted", cluster)
        until(lambda: can_put(client) and free_bytes(first.data) > 128 << 20, "there is room", cluster)
        assert "is full: make room there" not in first.output()


@pytest.mark.skipif(CONSENSUS == "pbft", reason="it needs four members")
@pytest.mark.parametrize(("values", "length", "touches"), [(2, 100_000, 0), (60, 100_000, 0), (2, 500_000, 10)])
def test_the_reserve_keeps_up_with_a_burst_of_writes(tmp_path: Path, values: int, length: int, touches: int) -> None:
    """The member is killed after its last reply, and another program takes all space."""
    with on_disks(tmp_path, 1, FULL_SCALE_BYTES) as cluster, Client(cluster.endpoints, timeout=DURING_FAULTS) as client:
        [node], value = cluster.nodes, os.urandom(length)
        assert reserve_bytes(node) < 5_000_000
        for number in range(values):
            client.put(f"k{number}", value)
            for _ in range(touches):
                client.touch(f"k{number}", ttl=600)
        node.kill()
        fill(node, 0)
        cluster.launch(node)
        assert [pair.value for pair in despite_restarts(partial(client.range, prefix="k")).kvs] == [value] * values
        assert client.delete(prefix="k").deleted == values
        client.compact(client.range(prefix="k").revision)
        client.call("/etcdserverpb.Maintenance/Defragment", etcd.DefragmentRequest())


@pytest.mark.skipif(CONSENSUS == "pbft", reason="its members keep several checkpoints")
def test_a_volume_of_64_mib_accepts_writes_and_recovers_after_deletions(tmp_path: Path) -> None:
    """Several clients fill it at full speed."""

    def fill_as(name: int) -> int:
        with Client(cluster.endpoints, timeout=DURING_FAULTS) as client:
            return put_until_full(client, f"{name}/")

    def delete_all() -> int:
        with client.session() as session:
            return session.delete("\0", "\0").revision

    with on_disks(tmp_path, 1, 64 << 20) as cluster, Client(cluster.endpoints, timeout=DURING_FAULTS) as client:
        for _ in range(3):
            with ThreadPoolExecutor(6) as clients:
                assert sum(clients.map(fill_as, range(6))) > 8 << 20
            revision = despite_restarts(delete_all)
            until(partial(compacts, client, revision), "the history is compacted", cluster)
            until(lambda: can_put(client) and free_bytes(cluster.nodes[0].data) > 32 << 20, "there is room", cluster)


@pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT clusters have no sharded keyspaces")
def test_a_sharded_keyspace_refuses_puts_on_a_full_disk_and_recovers_after_deletions(tmp_path: Path) -> None:
    """Its history is the only data that can be removed, and its clients can remove it while the disk is full."""
    with on_disks(tmp_path, 1, 64 << 20) as cluster, Client(cluster.endpoints, timeout=DURING_FAULTS) as admin:
        admin.call("/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name="orders", sharded=True))
        with Client(cluster.endpoints, timeout=DURING_FAULTS, keyspace="orders") as client:
            assert put_until_full(client) > 4 << 20

            def refuses_transactions() -> bool:
                try:
                    with client.transaction() as t:
                        t.put("new", "value")
                except NoSpace:
                    return True
                except OstrakaError:  # A busy machine may need several attempts.
                    return False
                put_until_full(client)  # There was room again, because RocksDB has merged files.
                return False

            until(refuses_transactions, "transactions are refused, too", cluster)
            revision = despite_restarts(partial(client.delete, "\0", "\0")).revision
            until(partial(compacts, client, revision), "the history is compacted", cluster)
            until(lambda: can_put(client) and can_put(admin), "there is room", cluster)
