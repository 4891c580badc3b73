"""Measures how the capacity of a sharded keyspace grows with the number of nodes.

Each cluster has three members, and the other nodes are data nodes, in three zones. Its keyspace has three replicas, and
one group for each node. Each group owns 5,000 keys. Each node has the same number of callers, who choose
keys at random, so most requests need other nodes. In the rows "to the owner", they call the leader of each key's group,
if the nodes advise that to the Python client. Three nodes also get the puts and gets in the default keyspace.

One machine can't show a speed-up. So the figure is the *capacity*: operations per second of CPU time of the busiest
process. Shared cores distort it in three ways:
- The load program could get too little CPU time to keep the nodes busy. So they have a lower priority, and don't
  interrupt each other.
- Timers end the waits for batches after less work. So each row is measured again with clocks that are as much slower as
  the nodes are: see harness/slow_clock.py.
- The same request costs more when more processes share the cores. So a control has as many nodes as the largest
  cluster, in separate clusters of three. It shows the result of perfect scaling on this machine.

The clusters take turns, and each figure is the median of the rounds. At the end, each size gets the same large values,
and the data directories are measured.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import time
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from itertools import product
from math import ceil, isnan, nan
from pathlib import Path
from statistics import median

from benchmarks.harness import slow_clock
from benchmarks.harness.cluster import NODES, Cluster
from benchmarks.harness.driver import VALUE_BYTES, Driver, Lead, build, equal_splits
from benchmarks.harness.options import new_parser, positive, positive_int, progress
from benchmarks.harness.report import Row
from benchmarks.harness.systems import find_ostraka
from ostraka.api import etcd
from ostraka.api.services import LOCAL_KEYS
from ostraka.client import Client, Put, Txn
from ostraka.harness.cluster import MemberProcess
from ostraka.storage.table.table import STORE_DIRECTORY

# The operation of the load program, and its keys. Their number divides the callers, so equally many keys are in use.
# Gets come first, or they would pay for the flushes of the puts.
ROWS = {"gets": ("get", 1), "puts": ("put", 1), "transactions of two keys": ("transact", 2)}
TO_OWNER = " to the owner"
GROUP_KEYS = 5000
NICENESS = "10"
ZONES = ("a", "b", "c")
SETTLING_SECONDS = 3  # For the preferred leaders to take over, and for a flush.


class SeparateClustersDriver(Driver):
    """Loads the nodes of several clusters, which have no common leader."""

    def lead(self, nodes: Sequence[MemberProcess]) -> Lead | None:
        return super().lead(nodes[:NODES])


@dataclass(frozen=True)
class Column:
    """Clusters that are loaded together, and their figures from all rounds."""

    name: str
    clusters: list[Cluster]
    drivers: dict[str, Driver]  # By the end of their rows' names.
    figures: dict[str, list[float]] = field(default_factory=dict)

    @property
    def nodes(self) -> list[MemberProcess]:
        return [node for cluster in self.clusters for node in cluster.all_nodes]

    def median(self, figure: str) -> float:
        return median(self.figures.get(figure, [nan]))


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 12], choices=range(NODES, 25), metavar="N")
    parser.add_argument("--callers", type=positive_int, default=256, help="for each node; half for transactions")
    parser.add_argument("--seconds", type=positive, default=3.0, help="of load in each row and round")
    parser.add_argument("--rounds", type=positive_int, default=3)
    parser.add_argument("--megabytes", type=int, default=2048, help="of data for the directories; 0: omit this row")
    parser.add_argument("--brief", action="store_true", help="omit slow clocks, separate clusters and CPU times")
    options = parser.parse_args()
    with ExitStack() as stack:
        sizes = [start_column(stack, 1, size, options) for size in options.nodes]
        count = max(options.nodes) // NODES
        columns = [*sizes, start_column(stack, count, NODES, options)] if count > 1 and not options.brief else sizes
        for name, clocks in product(ROWS, ("",) if options.brief else ("", ", slow clocks")):
            for column in columns * options.rounds:
                measure_capacity(column, name, clocks, options.callers)
            if not options.brief:
                switch_clocks(columns)
        if options.megabytes > 0:
            for column in sizes:
                measure_directories(column, options.megabytes)
    print_table(columns, sizes[0], sizes[-1], options.brief)


def switch_clocks(columns: list[Column]) -> None:
    for column in columns:
        for node in column.nodes:
            node.process.send_signal(signal.SIGUSR2)


def print_table(columns: list[Column], first: Column, last: Column, is_brief: bool) -> None:
    print("| |", " | ".join(column.name for column in columns), f"| {last.name} ÷ {first.name} |")
    print("|---|" + "---:|" * (len(columns) + 1))
    for name in dict.fromkeys(name for column in columns for name in column.figures):
        if is_brief and "CPU" in name:
            continue
        figures = " | ".join(cell(column.median(name), ",.0f") for column in columns)
        ratio = last.median(name) / first.median(name.replace(TO_OWNER, ""))
        print(f"| {name} | {figures} | {cell(ratio, '.2f')} |")


def cell(figure: float, form: str) -> str:
    return "" if isnan(figure) else format(figure, form)


def start_column(stack: ExitStack, count: int, size: int, options: argparse.Namespace) -> Column:
    """Start `count` clusters of `size` nodes, and fill their keyspaces and caches."""
    slowdown = ceil((count * size + 1) / len(os.sched_getaffinity(0)))  # The load program needs a core, too.
    clusters = [start_cluster(stack, size, slowdown) for _ in range(count)]
    kind = Driver if count == 1 else SeparateClustersDriver
    default = kind(build(), options.seconds, 0.2, most_keys=size * GROUP_KEYS, most_bytes=1 << 40)
    drivers = {"": replace(default, options=("-keyspace=sharded",))}
    if endpoints := owners(clusters[0]):
        drivers[TO_OWNER] = replace(default, options=("-keyspace=sharded", f"-owners={endpoints}"))
    column = Column(f"{size} nodes" if count == 1 else f"{count} clusters of {size}", clusters, drivers)
    if len(column.nodes) == NODES:
        drivers[" in the default keyspace"] = default
        default.fill(column.nodes)
    for driver in drivers.values():
        driver.measure("", Row("links and caches", "get", options.callers * count * size), 0, column.nodes)
    return column


def start_cluster(stack: ExitStack, size: int, slowdown: int) -> Cluster:
    patient = ("nice", "-n", NICENESS, "chrt", "--batch", "0")
    command = (*patient, sys.executable, "-P", slow_clock.__file__, str(slowdown), "serve")
    cluster = stack.enter_context(Cluster(replace(find_ostraka(), command=command), zones=ZONES))
    cluster.add_data_nodes(size - NODES)
    lower_priority_of_sessions(cluster)
    time.sleep(SETTLING_SECONDS)
    cluster.create_sharded("sharded", size, equal_splits(GROUP_KEYS * size, size))
    time.sleep(SETTLING_SECONDS)
    fill(cluster, GROUP_KEYS * size, VALUE_BYTES, 100)
    return cluster


def measure_capacity(column: Column, name: str, clocks: str, callers: int) -> None:
    """Run one round of the rows of one operation."""
    do, keys = ROWS[name]
    for way in column.drivers if keys == 1 else [""]:
        row = Row(name + way + clocks, do, max(callers // keys, 1) * len(column.nodes))
        sample = column.drivers[way].measure("", row, 0, column.nodes)
        if sample.void:
            print(f"{row.name} on {column.name} is void: {sample.void}")
            continue
        capacity = 1e6 / sample.per_operation(max(sample.node_cpu_us))
        progress(f"{column.name}, {row.name}: {capacity:,.0f} ({sample.cpu:.0f} µs)")
        column.figures.setdefault(f"{row.name}: capacity", []).append(capacity)
        column.figures.setdefault(f"{row.name}: CPU µs of all nodes", []).append(sample.cpu)


def measure_directories(column: Column, data_megabytes: int) -> None:
    fill(column.clusters[0], data_megabytes * 8, 128 << 10, 4)
    time.sleep(SETTLING_SECONDS)
    column.figures["largest data directory, MiB"] = [max(megabytes(node.data) for node in column.nodes)]
    tables = [node.data / STORE_DIRECTORY for node in column.nodes]
    column.figures["largest table, without log and reserve, MiB"] = [max(map(megabytes, tables))]


def owners(cluster: Cluster) -> str:
    """The endpoint for the keys of each group. Empty if each node has all replicas, so that clients take turns."""
    bounds = {}
    for node in cluster.all_nodes:
        with Client([node.client_url], keyspace="sharded", timeout=60) as client:
            client.get("bench/")  # The node learns the ranges.
            bounds[node.client_url] = list(client.call(LOCAL_KEYS, etcd.LocalKeysRequest()).writes)
    if all(keys == [b""] for keys in bounds.values()):
        return ""
    middles = [b"bench/%08d" % (GROUP_KEYS * part + GROUP_KEYS // 2) for part in range(len(bounds))]
    return ",".join(max(bounds, key=lambda url: bisect_right(bounds[url], key) % 2) for key in middles)


def lower_priority_of_sessions(cluster: Cluster) -> None:
    """Linux may share the cores among sessions first, and each node has its own."""
    for node in cluster.all_nodes:
        if (session := Path(f"/proc/{node.process.pid}/autogroup")).exists():
            time.sleep(0.11)  # It allows ten changes a second.
            session.write_text(NICENESS)


def fill(cluster: Cluster, keys: int, size: int, together: int) -> None:
    """Put random values, `together` in a transaction. The groups take turns, so that no range has a reason to move."""
    groups = len(cluster.all_nodes)
    with Client([cluster.nodes[0].client_url], keyspace="sharded", timeout=60) as client:
        for number in range(keys // together):
            first = number % groups * GROUP_KEYS + number // groups * together
            client.commit(
                Txn().then(*[Put(f"bench/{first + offset:08}", os.urandom(size)) for offset in range(together)])
            )


def megabytes(directory: Path) -> int:
    """The disk space of a directory. `du` also copes with files that vanish meanwhile."""
    return int(subprocess.run(["du", "-sm", str(directory)], capture_output=True, check=False).stdout.split()[0])
