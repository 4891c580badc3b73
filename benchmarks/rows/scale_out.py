"""Measures how the capacity of a sharded keyspace grows with the number of nodes.

Each cluster has three members, and the other nodes are data nodes, in three zones. Its keyspace has three replicas, and
one group for each node. Each group owns 5,000 keys. Each node has the same number of callers, who choose
keys at random, so most requests need other nodes. In the rows "to the owner", they call the leader of each key's group,
if the nodes advise that to the Python client. Three nodes also get the puts and gets in the default keyspace.

One machine can't show a speed-up. So the figure is the *capacity*: operations per second of CPU time of the busiest
process. Shared cores distort it in two ways. The load program could get too little CPU time to keep the nodes busy, so
they have a lower priority, and don't interrupt each other. And timers end the waits for batches after less work, so
each row is measured again with clocks that are as much slower as the nodes are: see harness/slow_clock.py.

At the end, each cluster gets the same large values, and the data directories are measured.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import time
from bisect import bisect_right
from dataclasses import replace
from math import ceil, nan
from pathlib import Path

from benchmarks.harness import slow_clock
from benchmarks.harness.cluster import NODES, Cluster, System
from benchmarks.harness.driver import Driver, build, equal_splits
from benchmarks.harness.options import new_parser, positive, positive_int
from benchmarks.harness.report import Row
from benchmarks.harness.systems import find_ostraka
from ostraka.api import etcd
from ostraka.api.services import LOCAL_KEYS
from ostraka.client import Client, Put, Txn
from ostraka.storage.table.table import TABLE_DIRECTORY

# The operation of the load program, and its keys. Their number divides the callers, so equally many keys are in use.
# Gets come first, or they would pay for the flushes of the puts.
ROWS = {"gets": ("get", 1), "puts": ("put", 1), "transactions of two keys": ("transact", 2)}
GROUP_KEYS = 5000
NICENESS = "10"
ZONES = ("a", "b", "c")
SETTLING_SECONDS = 3  # For the preferred leaders to take over, and for a flush.


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 12], choices=range(NODES, 25), metavar="N")
    parser.add_argument("--callers", type=positive_int, default=256, help="for each node; half for transactions")
    parser.add_argument("--seconds", type=positive, default=2.0, help="of load in each row, for each three nodes")
    parser.add_argument("--megabytes", type=int, default=2048, help="of data for the directories; 0: omit this row")
    options = parser.parse_args()
    system = find_ostraka()
    columns = [measure(system, size, options) for size in options.nodes]
    print("| |", " | ".join(f"{size} nodes" for size in options.nodes), "| last ÷ first |")
    print("|---|" + "---:|" * (len(columns) + 1))
    for name, first in columns[0].items():
        figures = " | ".join(f"{column.get(name, nan):,.0f}" for column in columns)
        print(f"| {name} | {figures} | {columns[-1].get(name, nan) / first:.2f} |")


def measure(system: System, size: int, options: argparse.Namespace) -> dict[str, float]:
    """All figures of one cluster."""
    driver = Driver(
        build(),
        options.seconds * size / NODES,
        0.2,
        most_keys=size * GROUP_KEYS,
        most_bytes=1 << 40,
        options=("-keyspace=sharded",),
    )
    slowdown = ceil((size + 1) / len(os.sched_getaffinity(0)))  # The load program needs a core, too.
    patient = ("nice", "-n", NICENESS, "chrt", "--batch", "0")
    command = (*patient, sys.executable, "-P", slow_clock.__file__, str(slowdown), "serve")
    with Cluster(replace(system, command=command), zones=ZONES) as cluster:
        cluster.add_data_nodes(size - NODES)
        lower_priority_of_sessions(cluster)
        time.sleep(SETTLING_SECONDS)
        cluster.create_sharded("sharded", size, equal_splits(GROUP_KEYS * size, size))
        time.sleep(SETTLING_SECONDS)
        fill(cluster, GROUP_KEYS * size, driver.value, 100)
        figures = capacities(driver, cluster, options.callers)
        if options.megabytes > 0:
            fill(cluster, options.megabytes * 8, 128 << 10, 4)
            time.sleep(SETTLING_SECONDS)
            figures["largest data directory, MiB"] = max(megabytes(each.data) for each in cluster.all_nodes)
            tables = [each.data / TABLE_DIRECTORY for each in cluster.all_nodes]
            figures["largest table, without log and reserve, MiB"] = max(map(megabytes, tables))
    return figures


def capacities(driver: Driver, cluster: Cluster, callers: int) -> dict[str, float]:
    """The figures of all rows, with both speeds of the clocks."""
    size, figures = len(cluster.all_nodes), dict[str, float]()
    drivers = {"": driver, " to the owner": replace(driver, options=(*driver.options, f"-owners={owners(cluster)}"))}
    if size == NODES:
        drivers[" in the default keyspace"] = default = replace(driver, options=())
        default.fill(cluster.all_nodes)
    for each in drivers.values():
        each.measure("", Row("links and caches", "get", callers * size), 0, cluster.all_nodes)
    for name, (do, keys) in ROWS.items():
        for clocks in ("", ", slow clocks"):
            for way in drivers if keys == 1 else [""]:
                row = Row(name + way + clocks, do, max(callers // keys, 1) * size)
                figures |= figures_of(drivers[way], row, cluster)
            for node in cluster.all_nodes:
                node.process.send_signal(signal.SIGUSR2)
    return figures


def owners(cluster: Cluster) -> str:
    """The endpoint for the keys of each group. Empty if each node has all replicas, so that clients take turns."""
    bounds = {}
    for node in cluster.all_nodes:
        with Client([node.client_url], keyspace="sharded", timeout=60) as client:
            client.get("bench/")  # The node learns the ranges.
            bounds[node.client_url] = list(client.call(LOCAL_KEYS, etcd.LocalKeysRequest()).writes)
    if all(each == [b""] for each in bounds.values()):
        return ""
    middles = [b"bench/%08d" % (GROUP_KEYS * part + GROUP_KEYS // 2) for part in range(len(bounds))]
    return ",".join(max(bounds, key=lambda url: bisect_right(bounds[url], key) % 2) for key in middles)


def lower_priority_of_sessions(cluster: Cluster) -> None:
    """Linux may share the cores among sessions first, and each node has its own."""
    for node in cluster.all_nodes:
        if (session := Path(f"/proc/{node.process.pid}/autogroup")).exists():
            time.sleep(0.11)  # It allows ten changes a second.
            session.write_text(NICENESS)


def figures_of(driver: Driver, row: Row, cluster: Cluster) -> dict[str, float]:
    sample = driver.measure("", row, 0, cluster.all_nodes)
    if sample.void:
        print(f"{row.name} on {len(cluster.all_nodes)} nodes is void: {sample.void}")
        return {}
    capacity = 1e6 / sample.per_operation(max(sample.node_cpu_us))
    print(f"{len(cluster.all_nodes)} nodes, {row.name}: {capacity:,.0f} ({sample.cpu:.0f} µs)", file=sys.stderr)
    return {f"{row.name}: capacity": capacity, f"{row.name}: CPU µs of all nodes": sample.cpu}


def fill(cluster: Cluster, keys: int, size: int, together: int) -> None:
    """Put random values, `together` in a transaction. The groups take turns, so that no range has a reason to move."""
    groups = len(cluster.all_nodes)
    with Client([cluster.nodes[0].client_url], keyspace="sharded", timeout=60) as client:
        for number in range(keys // together):
            first = number % groups * GROUP_KEYS + number // groups * together
            client.commit(Txn().then(*[Put(f"bench/{first + each:08}", os.urandom(size)) for each in range(together)]))


def megabytes(directory: Path) -> int:
    """The disk space of a directory. `du` also copes with files that vanish meanwhile."""
    return int(subprocess.run(["du", "-sm", str(directory)], capture_output=True, check=False).stdout.split()[0])
