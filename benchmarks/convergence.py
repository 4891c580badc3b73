"""Measures how fast the replicas of a bucket become equal after a partition, and how many bytes this takes.

    .venv/bin/python benchmarks/convergence.py [--changed 10000] [--unchanged 10000,100000] [--partition 30]

Three members own all keys (R = W = 1). Their network is cut in two. Clients then change keys on both sides, and other
keys remain unchanged. The proxies between the members count the bytes from the end of the partition on. The replicas
are equal when the traffic has ended, which a scan of each member confirms. The script fails if it takes more than 30
seconds.
"""

from __future__ import annotations

import argparse
import hashlib
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import replace
from itertools import product
from pathlib import Path

from versus.driver import VALUE_BYTES, Driver, build
from versus.main import bench_directory, positive_int, progress
from versus.report import table
from versus.usage import describe_machine

from buckets import create
from ostraka.api import etcd
from ostraka.buckets.placement import PARTITIONS
from ostraka.client import Client
from ostraka.harness.cluster import MemberProcess
from ostraka.harness.proxies import Proxied

BUCKET = "bench"
MAX_SECONDS = 30
FILL_KEYS = 10_000
HEADS = ("keys changed on each side", "unchanged keys", "seconds until the replicas are equal", "MB between them")
QUIET_SECONDS = 4.0  # In this time, each member compares its data with all others.
QUIET_BYTES = 30_000  # Heartbeats and comparisons of equal replicas take less in this time.


def numbers(text: str) -> tuple[int, ...]:
    return tuple(map(positive_int, text.split(",")))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--changed", type=positive_int, default=10_000, help="keys that each side changes")
    parser.add_argument("--unchanged", type=numbers, default=(10_000, 100_000), help="keys that nobody changes")
    parser.add_argument("--partition", type=positive_int, default=30, help="seconds of the partition")
    options = parser.parse_args()
    directory = bench_directory()
    driver = Driver(build(directory), 0, 0, VALUE_BYTES, options=(f"-bucket={BUCKET}",))
    print(describe_machine(directory))
    rows = []
    with tempfile.TemporaryDirectory(dir=directory) as data, Proxied(Path(data), 3, "raft", ()) as cluster:
        cluster.start()
        create(cluster.endpoints, BUCKET, 1)
        present = 0
        for unchanged in sorted(options.unchanged):
            fill(driver, cluster.nodes, 2 * options.changed + present, unchanged - present)
            present = unchanged
            await_quiet(cluster)
            seconds, size = converge(cluster, driver, options.changed, options.partition)
            progress(f"{unchanged:,} unchanged keys: equal after {seconds:.1f} s and {size:,} bytes")
            rows.append((f"{options.changed:,}", f"{unchanged:,}", f"{seconds:.1f}", f"{size / 1e6:.1f}"))
            if seconds > MAX_SECONDS:
                sys.exit(f"the replicas were not equal after {MAX_SECONDS} seconds")
    print(table(HEADS, rows))


def fill(driver: Driver, nodes: Sequence[MemberProcess], first: int, keys: int) -> None:
    """Write these keys through these members, in parts, because the load program stops after two minutes."""
    for start in range(first, first + keys, FILL_KEYS):
        part = min(FILL_KEYS, first + keys - start)
        replace(driver, most_keys=part, options=(*driver.options, f"-first={start}")).fill(nodes)


def converge(cluster: Proxied, driver: Driver, changed: int, partition: int) -> tuple[float, int]:
    """Change keys on both sides of a partition. Returns the time until all are equal after it, and the bytes."""
    left, right = cluster.nodes[:1], cluster.nodes[1:]
    cluster.cut([*product(left, right), *product(right, left)])
    end = time.monotonic() + partition
    fill(driver, left, 0, changed)
    fill(driver, right, changed, changed)
    time.sleep(max(0.0, end - time.monotonic()))
    cluster.mend()
    found = await_quiet(cluster)
    contents = {content(node) for node in cluster.nodes}
    assert len(contents) == 1, "the replicas differ, though they no longer exchange data"
    return found


def await_quiet(cluster: Proxied) -> tuple[float, int]:
    """Wait until the members exchange no more data. Returns the time until then, and the bytes."""
    began, first = time.monotonic(), cluster.passed_bytes
    busy, before = began, first
    while time.monotonic() - busy < QUIET_SECONDS:
        time.sleep(0.1)
        if cluster.passed_bytes - before > QUIET_BYTES:
            busy, before = time.monotonic(), cluster.passed_bytes
    return busy - began, cluster.passed_bytes - first


def content(node: MemberProcess) -> bytes:
    """The digest of all keys and values, as this member has them."""
    found = hashlib.sha256()
    with Client([node.endpoint], timeout=30) as client:
        for part in range(PARTITIONS):
            after = b""
            while True:
                request = etcd.BucketScanRequest(bucket=BUCKET, part=part, after=after, read=1)
                reply = client.call("/ostraka.v1.Buckets/Scan", request)
                for pair in reply.pairs:
                    found.update(pair.key + b"\0" + pair.value.SerializeToString())
                after = reply.next
                if not after:
                    break
    return found.digest()


if __name__ == "__main__":
    main()
