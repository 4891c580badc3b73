"""Measures how the capacity of a sharded keyspace grows with the number of nodes.

    .venv/bin/python benchmarks/scale_out.py [--nodes 3 12] [--callers 256] [--seconds 2] [--megabytes 2048]

Each cluster has three members, and the other nodes are data nodes, in three zones. Its keyspace has three replicas, and
one group for each node. Each group owns 5,000 keys. Each node has the same number of callers, who choose
keys at random, so most requests need other nodes.

One machine can't show a speed-up. So the figure is the *capacity*: operations per second of CPU time of the busiest
process. Shared cores distort it in two ways. The load program could get too little CPU time to keep the nodes busy, so
they have a lower priority, and don't interrupt each other. And timers end the waits for batches after less work, so
each row is measured again with clocks that are as much slower as the nodes are: see `versus.slow_clock`.

At the end, each cluster gets the same large values, and the data directories are measured.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import time
from dataclasses import replace
from math import ceil, nan
from pathlib import Path

from versus import slow_clock
from versus.cluster import NODES, Cluster, System
from versus.driver import Driver, build
from versus.main import REPOSITORY, find_ostraka, positive, positive_int
from versus.report import Row
from versus.usage import describe_machine

from ostraka.client import Client, Put, Txn
from ostraka.storage.table.table import TABLE_DIRECTORY

# The operation of the load program, and its keys. Their number divides the callers, so equally many keys are in use.
ROWS = {"puts": ("put", 1), "gets": ("get", 1), "transactions of two keys": ("transact", 2)}
GROUP_KEYS = 5000
NICENESS = "10"
ZONES = ("a", "b", "c")
SETTLING_SECONDS = 3  # For the preferred leaders to take over, and for a flush.


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 12], choices=range(NODES, 25), metavar="N")
    parser.add_argument("--callers", type=positive_int, default=256, help="for each node; half for transactions")
    parser.add_argument("--seconds", type=positive, default=2.0, help="of load in each row, for each three nodes")
    parser.add_argument("--megabytes", type=int, default=2048, help="of data for the directories; 0: omit this row")
    options = parser.parse_args()
    directory = REPOSITORY / "build" / "bench"
    directory.mkdir(parents=True, exist_ok=True)
    system = find_ostraka()
    columns = [measure(system, directory, size, options) for size in options.nodes]
    print(describe_machine(directory))
    print("| |", " | ".join(f"{size} nodes" for size in options.nodes), "| last ÷ first |")
    print("|---|" + "---:|" * (len(columns) + 1))
    for name, first in columns[0].items():
        figures = " | ".join(f"{column.get(name, nan):,.0f}" for column in columns)
        print(f"| {name} | {figures} | {columns[-1].get(name, nan) / first:.2f} |")


def measure(system: System, directory: Path, size: int, options: argparse.Namespace) -> dict[str, float]:
    """All figures of one cluster."""
    driver = Driver(
        build(directory),
        options.seconds * size / NODES,
        0.2,
        most_keys=size * GROUP_KEYS,
        most_bytes=1 << 40,
        options=("-keyspace=sharded",),
    )
    figures: dict[str, float] = {}
    slowdown = ceil((size + 1) / len(os.sched_getaffinity(0)))  # The load program needs a core, too.
    patient = ("nice", "-n", NICENESS, "chrt", "--batch", "0")
    command = (*patient, sys.executable, "-P", slow_clock.__file__, str(slowdown), "serve")
    with Cluster(replace(system, command=command), directory, zones=ZONES) as cluster:
        cluster.add_data_nodes(size - NODES)
        lower_priority_of_sessions(cluster)
        time.sleep(SETTLING_SECONDS)
        create = [system.command[0], "keyspace", "create", "sharded", "--sharded", "--groups", str(size), "--split"]
        create += [f"bench/{GROUP_KEYS * part:08}" for part in range(1, size)]
        subprocess.run([*create, "--endpoints", cluster.nodes[0].client_url], check=True, stdout=subprocess.DEVNULL)
        time.sleep(SETTLING_SECONDS)
        fill(cluster, GROUP_KEYS * size, driver.value, 100)
        replace(driver, seconds=0.5).measure("", Row("links and caches", "get", 16 * size), 0, cluster.nodes)
        for clocks in ("", ", slow clocks"):
            for name, (do, keys) in ROWS.items():
                row = Row(name + clocks, do, max(options.callers // keys, 1) * size)
                figures |= figures_of(driver, row, cluster)
            for node in cluster.nodes:
                node.process.send_signal(signal.SIGUSR2)
        if options.megabytes > 0:
            fill(cluster, options.megabytes * 8, 128 << 10, 4)
            time.sleep(SETTLING_SECONDS)
            figures["largest data directory, MiB"] = max(
                megabytes(cluster.directory / each.name) for each in cluster.nodes
            )
            tables = [cluster.directory / each.name / TABLE_DIRECTORY for each in cluster.nodes]
            figures["largest table, without log and reserve, MiB"] = max(map(megabytes, tables))
    return figures


def lower_priority_of_sessions(cluster: Cluster) -> None:
    """Linux may share the cores among sessions first, and each node has its own."""
    for node in cluster.nodes:
        if (session := Path(f"/proc/{node.process.pid}/autogroup")).exists():
            time.sleep(0.11)  # It allows ten changes a second.
            session.write_text(NICENESS)


def figures_of(driver: Driver, row: Row, cluster: Cluster) -> dict[str, float]:
    sample = driver.measure("", row, 0, cluster.nodes)
    if sample.void:
        print(f"{row.name} on {len(cluster.nodes)} nodes is void: {sample.void}")
        return {}
    capacity = 1e6 / sample.per_operation(max(sample.node_cpu_us))
    print(f"{len(cluster.nodes)} nodes, {row.name}: {capacity:,.0f} ({sample.cpu:.0f} µs)", file=sys.stderr)
    return {f"{row.name}: capacity": capacity, f"{row.name}: CPU µs of all nodes": sample.cpu}


def fill(cluster: Cluster, keys: int, size: int, together: int) -> None:
    """Put random values, `together` in a transaction. The groups take turns, so that no range has a reason to move."""
    groups = len(cluster.nodes)
    with Client([cluster.nodes[0].client_url], keyspace="sharded", timeout=60) as client:
        for number in range(keys // together):
            first = number % groups * GROUP_KEYS + number // groups * together
            client.commit(Txn().then(*[Put(f"bench/{first + each:08}", os.urandom(size)) for each in range(together)]))


def megabytes(directory: Path) -> int:
    """The disk space of a directory. `du` also copes with files that vanish meanwhile."""
    return int(subprocess.run(["du", "-sm", str(directory)], capture_output=True, check=False).stdout.split()[0])


if __name__ == "__main__":
    main()
