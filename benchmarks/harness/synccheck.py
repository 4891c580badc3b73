"""Checks a node's own count of its syncs by counting its system calls with strace.

The benchmarks take the counts from /metrics, because strace makes a node several times slower. Separately from them,
strace watches one follower of each system while a few callers put.
"""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import Driver
from benchmarks.harness.report import Row
from benchmarks.harness.usage import Usage, usage_of

CALLERS = 4
ATTACHES_WITHIN = 5.0
ENDS_WITHIN = 10.0
NO_STRACE = "not verified: install strace (apt install strace) to compare the nodes' own counts with their system calls"


@dataclass(frozen=True)
class Seen:
    """The system calls in strace's output that make data durable."""

    syncs: int  # fdatasync and fsync.
    writes: int  # Writes that also sync their data (`RWF_DSYNC`).


def verify_syncs(driver: Driver, cluster: Cluster) -> str:
    """Watch one follower under a short load, and compare its system calls with its own count."""
    name = cluster.system.name
    strace = shutil.which("strace")
    if strace is None:
        return f"{name}: {NO_STRACE}"
    node = driver.leader_first(cluster.nodes)[0][-1]
    summary = cluster.directory / "strace"
    calls = "trace=fdatasync,fsync,pwritev2"
    command = [strace, "-f", "-s", "0", "-e", calls, "-o", str(summary), "-p", str(node.process.pid)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as tracer:
        sample = None
        try:
            if attached(node.process.pid):
                before = usage_of([node])[0]
                sample = driver.measure(name, Row("syncs", "put", CALLERS), 0, cluster.nodes)
                after = usage_of([node])[0]
        finally:
            tracer.send_signal(signal.SIGINT)  # strace then detaches from the node and writes its table.
            complaint = ending(tracer)
    if sample is None:
        return f"{name}: not verified: strace could not attach to its own node: {complaint}"
    if sample.void or not summary.exists():
        return f"{name}: not verified: {sample.void or complaint}"
    return f"{name}: {verdict(node.name, parse_calls(summary.read_text()), before, after)}"


def ending(tracer: subprocess.Popen[str]) -> str:
    """The error output of strace. If strace does not end it is killed, and the kernel detaches it from the node."""
    try:
        _, complaint = tracer.communicate(timeout=ENDS_WITHIN)
    except subprocess.TimeoutExpired:
        tracer.kill()
        _, complaint = tracer.communicate()
    return complaint.strip()


def attached(pid: int) -> bool:
    """Wait until all threads of the process are traced."""
    give_up = time.monotonic() + ATTACHES_WITHIN
    while time.monotonic() < give_up:
        states = [status.read_text() for status in Path(f"/proc/{pid}/task").glob("*/status")]
        if states and all(re.search(r"^TracerPid:\s+[1-9]", state, re.MULTILINE) for state in states):
            return True
        time.sleep(0.05)
    return False


def parse_calls(text: str) -> Seen:
    """Each line of strace's output is one call. Of a call interrupted by another thread only the first line counts."""
    syncs = re.findall(r"^\d+ +f(?:data)?sync\(", text, re.MULTILINE)
    writes = re.findall(r"^\d+ +pwritev2\(.*\bRWF_DSYNC\b", text, re.MULTILINE)
    return Seen(len(syncs), len(writes))


def verdict(node: str, seen: Seen, before: Usage, after: Usage) -> str:
    """Compare the counts. A node that counts more syncs than it made claims too much durability."""
    saw = f"under puts, strace saw {seen.syncs} fdatasync or fsync and {seen.writes} syncing writes in follower {node}"
    if before.wal_syncs is None or after.wal_syncs is None:
        return f"not verified: {saw}, which does not report a count of its own"
    wal = after.wal_syncs - before.wal_syncs
    says = f"{wal} WAL syncs"
    if before.table_commits is not None and after.table_commits is not None:
        says += f" and {after.table_commits - before.table_commits} table commits"
    true = 0 < wal <= seen.syncs + seen.writes
    return f"{'verified' if true else 'THE COUNT IS NOT TRUE'}: {saw}, which itself counted {says}"
