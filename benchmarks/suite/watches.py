"""Measures whether watches keep up with large updates, in etcd and in keyspaces on three and more nodes.

etcd's Go client sends conditional updates to all nodes, and each of the three members has a watch of all keys with
previous values: see load/watches.go. A sharded keyspace has one group for each node. The clusters take turns, and each
figure is the median of the rounds. CPU time counts until the nodes are idle again. The lag lasts from an update's
reply until all watches have its event. The last column has the lag with only one caller.
"""

from __future__ import annotations

import json
from contextlib import ExitStack
from dataclasses import replace
from statistics import median

from benchmarks.harness.cluster import NODES, Cluster
from benchmarks.harness.driver import POSTPONED_WITHIN, Driver, build, equal_splits
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.systems import find_etcd, find_ostraka
from benchmarks.harness.usage import await_idle, node_cpu_us

SYSTEMS = ("etcd", "default", "3", "6", "9", "12")
LONE_UPDATES = 200


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS[:4], help="a number: sharded nodes")
    parser.add_argument("--updates", type=positive_int, default=8000)
    parser.add_argument("--value", type=positive_int, default=10_000, help="bytes, at least 8")
    parser.add_argument("--callers", type=positive_int, default=64, help="for each node")
    parser.add_argument("--rounds", type=positive_int, default=3)
    options = parser.parse_args()
    driver = Driver(build(), 0, 0, options.value)
    with ExitStack() as stack:
        clusters = [start(stack, name, driver) for name in options.systems]
        rounds = [
            [measure(*pair, options.updates, options.callers) for pair in clusters] for _ in range(options.rounds)
        ]
    columns = list(rounds[0][0])
    print("| |", " | ".join(columns), "|\n|---|" + "---:|" * len(columns))
    for name, *samples in zip(options.systems, *rounds, strict=True):
        figures = " | ".join(f"{median(sample[column] for sample in samples):,.1f}" for column in columns)
        print(f"| {f'sharded, {name} nodes' if name.isdecimal() else name} | {figures} |")


def start(stack: ExitStack, name: str, driver: Driver) -> tuple[Cluster, Driver]:
    """A cluster with all keys, and the driver for its keyspace."""
    cluster = stack.enter_context(Cluster(find_etcd()) if name == "etcd" else Cluster(find_ostraka(), zones="abc"))
    if name.isdecimal():
        cluster.add_data_nodes(int(name) - NODES)
        await_idle(cluster.all_nodes, POSTPONED_WITHIN)
        cluster.create_sharded("k", int(name), equal_splits(driver.keys, int(name)))
        driver = replace(driver, options=("-keyspace=k",))
        await_idle(cluster.all_nodes, POSTPONED_WITHIN)
    driver.fill(cluster.all_nodes)
    await_idle(cluster.all_nodes, POSTPONED_WITHIN)
    return cluster, driver


def measure(cluster: Cluster, driver: Driver, updates: int, callers: int) -> dict[str, float]:
    nodes, data = cluster.all_nodes, (f"-keys={driver.keys}", f"-value={driver.value}")
    lone = json.loads(driver.ask(nodes, "watch", *data, f"-updates={LONE_UPDATES}"))
    before = list(map(node_cpu_us, nodes))
    report = json.loads(driver.ask(nodes, "watch", *data, f"-updates={updates}", f"-callers={callers * len(nodes)}"))
    await_idle(nodes, POSTPONED_WITHIN)
    progress(f"{cluster.system.name}, {len(nodes)} nodes: {report}")
    used = [(node_cpu_us(node) - began) / updates for node, began in zip(nodes, before, strict=True)]
    return {
        "updates a second": updates / report["seconds"],
        "CPU µs, busiest node": max(used),
        "all nodes": sum(used),
        "% of events at the last write": 100 * report["delivered"],
        "lag in ms, median": 1000 * report["median_lag"],
        "longest": 1000 * report["max_lag"],
        "alone": 1000 * lone["median_lag"],
    }
