"""Saves a snapshot of a single member, restores it, and starts the new member: for etcd and for Ostraka."""

from __future__ import annotations

import os
import resource
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from benchmarks.harness.cluster import Cluster, System
from benchmarks.harness.driver import POSTPONED_WITHIN, Driver, LoadFailed
from benchmarks.harness.jobs import Data
from benchmarks.harness.report import ETCD
from benchmarks.harness.systems import find_etcdctl, find_etcdutl
from benchmarks.harness.usage import await_idle, node_cpu_us, written_bytes
from ostraka.client import Client

RESTORE_FLAGS = (
    "--name",
    "--data-dir",
    "--initial-cluster",
    "--initial-cluster-token",
    "--initial-advertise-peer-urls",
)
COUNT_TIMEOUT = 60  # Seconds.


@dataclass(frozen=True)
class RestoreCosts:
    seconds: float  # Until the new member serves.
    command_cpu: float  # Seconds.
    start_cpu: float  # Seconds of the new member, until it is idle.
    written: int  # Bytes, of both.

    @property
    def cpu(self) -> float:
        return self.command_cpu + self.start_cpu


def run(system: System, *arguments: object) -> float:
    """Run a command of Ostraka, and return its CPU seconds. Raises LoadFailed."""
    return _run(*system.command[:-1], *arguments)  # Without `serve`.


def _run(*command: object) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
    if done.returncode:
        raise LoadFailed(done.stderr)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def save_snapshot(system: System, driver: Driver, data: Data, file: Path, versions: int = 1) -> None:
    """Write each key this many times in a new member, and save them. Raises ClusterFailed, LoadFailed."""
    with Cluster(system, 1) as cluster:
        for _ in range(versions):
            data.store(driver, cluster.nodes)
        _run(find_etcdctl(), "snapshot", "save", file, "--endpoints", *cluster.endpoints)


def restore_and_start(system: System, data: Data, file: Path) -> RestoreCosts:
    """`data`: the keys that the file must have. Raises ClusterFailed, LoadFailed."""
    with Cluster(system, 1, starts=False) as cluster:
        [node] = cluster.nodes
        flags = cluster.node_flags(node)
        arguments = ["snapshot", "restore", file, *[f"{name}={flags[flags.index(name) + 1]}" for name in RESTORE_FLAGS]]
        began = time.monotonic()
        written_before = written_bytes(os.getpid())  # It includes the children that have ended.
        command_cpu = _run(find_etcdutl(), *arguments) if system.name == ETCD else run(system, *arguments)
        written = written_bytes(os.getpid()) - written_before
        cluster.start()
        seconds = time.monotonic() - began
        await_idle(cluster.nodes, POSTPONED_WITHIN)
        costs = RestoreCosts(seconds, command_cpu, node_cpu_us(node) / 1e6, written + written_bytes(node.pid))
        require_keys(cluster, data)
        return costs


def require_keys(cluster: Cluster, data: Data) -> None:
    """Raises LoadFailed."""
    with Client(cluster.endpoints, timeout=COUNT_TIMEOUT) as client:
        count = client.range(prefix=data.prefix, count_only=True).count
    if count != data.keys:
        raise LoadFailed(f"the restored cluster has {count} keys instead of {data.keys}")
