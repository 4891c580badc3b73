"""Measures the life of a member with ten million small keys: start, count, new member, backup, restore and deletion.

`filling.py` writes the data directory, with random values of 256 bytes. The restore goes into a cluster of one member.
That member then deletes nine tenths of the keys, and compacts its history. Nobody runs `defrag`.

A job's CPU time is that of its command, and of its members until they are idle. Memory is the peak of a member so far.
To see whether a job grows faster than the data, compare with `--keys 1000000`. The disk needs 3 kB for each key.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import POSTPONED_WITHIN, LoadFailed
from benchmarks.harness.filling import MODULUS, fill
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.restoring import run
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import await_idle, memory_kib, node_cpu_us
from benchmarks.suite.large_data import GB, JOB_TIMEOUT, MEMBER, disk_bytes
from ostraka.api import etcd
from ostraka.client import Client
from ostraka.harness.cluster import MemberProcess, choose_addresses


@contextmanager
def measured(job: str, cluster: Cluster) -> Iterator[None]:
    """Print a job's line of the table."""

    def cpu_seconds() -> float:
        ended = os.times()
        members = sum(node_cpu_us(node) for node in cluster.nodes if node.pid) / 1e6
        return members + ended.children_user + ended.children_system

    before = cpu_seconds()
    began = time.monotonic()
    yield
    took = time.monotonic() - began
    await_idle(cluster.nodes, POSTPONED_WITHIN)
    memory = max(memory_kib(node.pid)[1] for node in cluster.nodes) >> 10
    disk = max(disk_bytes(node.data) for node in cluster.nodes) / GB
    print(f"| {job} | {took:.1f} | {cpu_seconds() - before:.1f} | {memory} | {disk:.2f} |", flush=True)


def require_count(cluster: Cluster, expected: int) -> None:
    with Client(cluster.endpoints, timeout=JOB_TIMEOUT) as client:
        if (count := client.range(prefix="key/", count_only=True).count) != expected:
            raise LoadFailed(f"there are {count} keys, not {expected}")


def add_learner(cluster: Cluster) -> None:
    node = MemberProcess("n2", choose_addresses(1)[0], cluster.directory)
    with Client(cluster.endpoints, timeout=JOB_TIMEOUT) as client:
        client.call(f"{MEMBER}Add", etcd.MemberAddRequest(peerURLs=[node.peer_url], isLearner=True))
    cluster.nodes.append(node)
    cluster.launch(node, ("--initial-cluster-state", "existing"))
    cluster.await_ready(JOB_TIMEOUT)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--keys", type=positive_int, default=10_000_000)
    keys = parser.parse_args().keys
    system = find_ostraka()
    print("| job | seconds | CPU seconds | memory, MiB | disk, GB |")
    print("|---|" + "---:|" * 4)
    with Cluster(system, 1, starts=False) as new:
        backups = new.directory / "backups"
        with Cluster(system, 1, starts=False) as old:
            fill(old, keys)
            with measured("start", old):
                old.start()
            with measured("first count", old):
                require_count(old, keys)
            with measured("backup", old):
                run(system, "backup", "save", backups, "--endpoints", *old.endpoints)
            with measured("new member", old):
                add_learner(old)
        new.start()
        with measured("restore", new):
            run(system, "backup", "restore", backups, "--endpoints", *new.endpoints)
        shutil.rmtree(backups)
        with measured("delete nine tenths, and compact", new), Client(new.endpoints, timeout=JOB_TIMEOUT) as client:
            deletion = etcd.DeleteRangeRequest(key=b"key/%09d" % (MODULUS // 10), range_end=b"key0")
            deleted = client.call("/etcdserverpb.KV/DeleteRange", deletion).deleted
            revision = client.put("later", "").revision  # A compaction keeps the changes of its own revision.
            client.call("/etcdserverpb.KV/Compact", etcd.CompactionRequest(revision=revision, physical=True))
        require_count(new, keys - deleted)
