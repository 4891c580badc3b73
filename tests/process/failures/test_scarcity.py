"""Real processes with few file descriptors or wrong wall clocks: no acknowledged write or lease is lost."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import socket
import subprocess
import time
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.harness.cluster import HOST, SERVE, Cluster, MemberProcess
from tests.conftest import size
from tests.process.conftest import STEADY, Start
from tests.process.recorder import put, until
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.slow


FILES = 200


def wait_for_the_first_flushes(node: MemberProcess) -> None:
    """A new cluster flushes its identity in the next round of maintenance, and needs new files for that."""
    counts = []
    while len(counts) < 3 or len(set(counts[-3:])) > 1:
        put([node.endpoint], b"k", b"")
        time.sleep(1)
        counts.append(re.search(r"^ostraka_flushes_total .*", node.fetch("/metrics")[1], re.MULTILINE)[0])


@pytest.mark.skipif(shutil.which("prlimit") is None, reason="prlimit is not installed")
def test_connections_leave_enough_file_descriptors_for_the_storage(tmp_path: Path) -> None:
    command = ("prlimit", f"--nofile={FILES}:{FILES}", *SERVE)
    with Cluster(tmp_path / "cluster", size(3), command=command, flags=STEADY) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        idle = [socket.create_connection((HOST, node.address.client), 10) for _ in range(2 * FILES)]
        for number in range(20):
            put([node.endpoint], b"key%d" % number, b"v" * 100_000)
        for each in idle:
            each.close()
        until(node.healthy, "it serves as before", cluster)
        cluster.check()
        assert "Too many open files" not in node.output(), node.log_tail()


@pytest.mark.skipif(shutil.which("prlimit") is None, reason="prlimit is not installed")
def test_a_member_without_file_descriptors_keeps_serving_open_connections(start: Start) -> None:
    """The member serves its open connections without busy waiting, and accepts others as soon as it can."""
    cluster = start(3)
    node = cluster.nodes[0]
    assert node.pid is not None
    wait_for_the_first_flushes(node)
    open_files = len(list(Path(f"/proc/{node.pid}/fd").iterdir()))

    def limit(files: int) -> None:
        subprocess.run(["prlimit", f"--pid={node.pid}", f"--nofile={files}:{FILES * 10}"], check=True)

    def worked() -> float:
        """CPU seconds of the process."""
        fields = Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    with Client([node.endpoint], timeout=DURING_FAULTS) as client:
        client.put("a", "1")
        limit(open_files + 1)
        callers = []
        for _ in range(50):
            with contextlib.suppress(OSError):
                callers.append(socket.create_connection((HOST, node.address.client), 10))
        before, began = worked(), time.monotonic()
        while time.monotonic() < began + 1:
            client.put("a", "2")
            time.sleep(0.05)
        assert worked() - before < 0.6, "it tries to accept all the time"
        limit(FILES * 10)
        for each in callers:
            each.close()
        until(node.healthy, "it accepts again", cluster)
        assert client.get("a").value == b"2"
    cluster.check()


def test_wall_clocks_that_differ_by_years_do_no_harm(tmp_path: Path) -> None:
    """Elections and leases must not depend on wall clocks."""
    year = 365 * 24 * 3600
    apart = ("unshare", "--time", f"--boottime={year}", f"--monotonic={year}", "--fork")
    if shutil.which("unshare") is None or subprocess.run([*apart, "true"], capture_output=True, check=False).returncode:
        pytest.skip("clocks can't be set apart here")
    with Cluster(tmp_path / "cluster", size(3), flags=STEADY) as cluster:
        cluster.start()
        other = cluster.nodes[0]
        with Client(cluster.endpoints, timeout=DURING_FAULTS) as client:
            client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=7, TTL=600))
            client.put("leased", "1", lease=7)
            other.kill()
            other.launch([*apart, "--kill-child", *SERVE, *cluster.node_flags(other), *STEADY])
            cluster.await_ready()
            for node in cluster.nodes[1:]:  # This node leads, or votes for the leader.
                node.kill()
                cluster.launch(node)
                cluster.await_ready()
            assert client.get("leased") is not None, "a lease of ten minutes ended early"
            client.put("a", "b")


@pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler for a false wall clock")
def test_a_jump_of_the_wall_clock_does_no_harm(tmp_path: Path) -> None:
    """The clock jumps by ten hours, forward and back. No lease ends early, and each one ends."""
    shim, wrong = tmp_path / "wall_clock.so", tmp_path / "seconds"
    source = Path(__file__).with_name("wall_clock.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", shim, source, "-ldl"], check=True)
    wrong.write_text("0")
    command = ("env", f"LD_PRELOAD={shim}", f"WALL_CLOCK={wrong}", *SERVE)

    def clock(node: MemberProcess) -> float:
        [line] = [
            each for each in node.fetch("/metrics", 30)[1].splitlines() if each.startswith("ostraka_clock_seconds ")
        ]
        return float(line.split()[1]) - time.time()

    with Cluster(tmp_path / "cluster", size(3), command=command, flags=STEADY) as cluster:
        cluster.start()
        with Client(cluster.endpoints, timeout=DURING_FAULTS) as client:
            for number, seconds in ((7, 600), (8, 5)):
                client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=number, TTL=seconds))
                client.put(f"leased/{number}", "1", lease=number)
            for jump in (36_000, -36_000, 0):
                wrong.write_text(str(jump))
                assert all(abs(clock(node) - jump) < 60 for node in cluster.nodes), "the clocks did not jump"
                client.put("a", str(jump))
                assert client.get("leased/7") is not None, "a lease of ten minutes ended early"
            until(lambda: client.get("leased/8") is None, "a lease of five seconds ends", cluster)
            assert client.get("leased/7") is not None and client.get("a").value == b"0"
        cluster.check()
