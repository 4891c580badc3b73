"""Measures a careful program beside a careless one that sends four times its usual rate, in Ostraka and in etcd.

Each line has a new cluster of three nodes, with 10,000 keys of 100 bytes. The careless program has its own address:

  lists     lists all keys;
  counts    puts a key and counts all keys, in one Txn;
  batches   puts 100 keys in one Txn.

The usual rate is the best rate of closed loops with 6 and with 48 callers, so each system gets its own load. Then
the program sends four times that rate, with a timeout of 2 s. The first 3 s don't count, since queues still fill. If
the load program can't keep up, `sent` is below 4.

At each node, the careful program holds a lock with a TTL of 5 s, and makes ten puts and ten gets a second, with a
timeout of 5 s and no retries. In the sharded keyspace, its keys have their own group.

The goal: it gets no error and loses no lock, while Ostraka completes more careless calls than etcd.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import IDLE_CHECK_SECONDS, Driver, LoadFailed, build
from benchmarks.harness.options import new_parser, positive, progress
from benchmarks.harness.systems import find_etcd, find_ostraka
from benchmarks.harness.usage import await_idle

LOADS = ("lists", "counts", "batches")
SYSTEMS = ("default", "sharded", "etcd")
OVERLOAD = 4
HEAD_START = 2  # Seconds in which the careful program takes its locks.


def measure(cluster: Cluster, driver: Driver, load: str) -> str:
    """The cells of one line."""

    def run(do: str, warmup: float, seconds: float, *more: str) -> dict[str, Any]:
        flags = f"-operation={load}", f"-value={driver.value}", f"-warmup={warmup}s", f"-measured={seconds}s"
        return json.loads(driver.ask(cluster.nodes, do, *flags, *more))

    driver.fill(cluster.nodes)
    usual = run("careful", HEAD_START, driver.seconds / 3)
    usual_rate = 0.0
    for callers in (6, 48):
        usual_rate = max(usual_rate, run("careless", 1, driver.seconds / 3, f"-callers={callers}")["completed"])
        await_idle(cluster.nodes, IDLE_CHECK_SECONDS)  # The nodes may still work on its last calls.
    if not usual_rate:
        raise LoadFailed(f"no call of the load {load} has succeeded, even without an overload")
    with ThreadPoolExecutor() as threads:
        careful = threads.submit(run, "careful", HEAD_START + driver.warmup, driver.seconds)
        time.sleep(HEAD_START)
        careless = run("careless", driver.warmup, driver.seconds, f"-rate={OVERLOAD * usual_rate}")
    for text, count in Counter(careless["errors"]).most_common(3):
        progress(f"{count} careless calls: {text}")
    beside, completed = careful.result(), careless["completed"]
    medians = " | ".join(f"{usual[field] / 1000:.1f} → {beside[field] / 1000:.1f}" for field in ("put_us", "get_us"))
    return (
        f"{usual_rate:.0f} | {careless['sent'] / usual_rate:.1f} | {completed:.0f} | {medians} | "
        f"{beside['errors']} of {beside['calls']} | {beside['lost_locks']}"
    )


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--seconds", type=positive, default=10, help="of measured overload")
    parser.add_argument("--only", nargs="+", choices=LOADS, default=LOADS)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    options = parser.parse_args()
    driver = Driver(build(), options.seconds, warmup=3, value=100)
    print("| load | system | usual rate/s | sent | completed/s | put, ms | get, ms | errors | lost locks |")
    print("|---|---|---:|---:|---:|---:|---:|---:|---:|")
    for load in options.only:
        for system in options.systems:
            with Cluster(find_etcd() if system == "etcd" else find_ostraka()) as cluster:
                if system == "sharded":
                    cluster.create_sharded("k", 3, ["app/", "b"])
                own = replace(driver, options=("-keyspace=k",)) if system == "sharded" else driver
                try:
                    cells = measure(cluster, own, load)
                except LoadFailed as error:
                    cells = f"{'| ' * 6}failed: {error}"
                print(f"| {load} | {system} | {cells} |", flush=True)
    return 0
