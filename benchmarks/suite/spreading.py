"""Measures the capacity of a sharded keyspace before and after its keys leave the ledger's group.

Three clusters take turns: three nodes with all keys in one group, six nodes with the same, and six nodes with the keys
in six groups. The capacity is the number of calls per CPU second of the busiest process, in the median slice.

The load is etcd's Go client, which calls all nodes in turn. In the last column, it calls the leader of each key's
group, as the Python client does. Popular keys follow Zipf's law, and are in all groups. It shares the cores with
the nodes, and can't keep them fully busy. So compare the columns only with each other.
"""

from __future__ import annotations

import time
from contextlib import ExitStack
from dataclasses import replace
from statistics import median

from benchmarks.harness.cluster import NODES, Cluster
from benchmarks.harness.driver import Driver, build, equal_splits, valid
from benchmarks.harness.options import new_parser, positive, positive_int
from benchmarks.harness.report import Row
from benchmarks.harness.systems import find_ostraka
from benchmarks.suite.scale_out import GROUP_KEYS, SETTLING_SECONDS, owners

SIZE = 6
KEYS = SIZE * GROUP_KEYS
LAYOUTS = {"3 nodes, one group": (NODES, 0), "6 nodes, one group": (SIZE, 0), "6 nodes, six groups": (SIZE, SIZE)}
# The operation of the load program, and its options. Gets come first, or they would pay for the flushes of the puts.
LOADS = {
    "gets": ("get", ()),
    "puts": ("put", ()),
    "puts of popular keys": ("put", ("-popular",)),
    "transactions of five puts": ("five-puts", ()),
}


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--callers", type=positive_int, default=384)
    parser.add_argument("--slices", type=positive_int, default=3)
    parser.add_argument("--seconds", type=positive, default=0.8, help="measured time of a slice")
    options = parser.parse_args()
    driver = Driver(build(), options.seconds, 0.2, most_keys=KEYS, options=("-keyspace=sharded",))
    with ExitStack() as stack:
        clusters = [start_cluster(stack, driver, *layout) for layout in LAYOUTS.values()]
        print("Each cell: capacity (times the first column).\n")
        print(f"| load | {' | '.join(LAYOUTS)} | the same, to the owner |\n|---|" + "---:|" * 4)
        columns = [(cluster, "-untuned") for cluster in clusters] + [(clusters[-1], f"-owners={owners(clusters[-1])}")]
        for name, (do, more) in LOADS.items():
            row = Row(name, do, options.callers, replicas=NODES)
            slices = [
                [capacity(cluster, driver, row, way, *more) for cluster, way in columns] for _ in range(options.slices)
            ]
            medians = [median(samples) for samples in zip(*slices, strict=True)]
            print(f"| {name} |", *(f"{median:,.0f} ({median / medians[0]:.2f}) |" for median in medians), flush=True)


def start_cluster(stack: ExitStack, driver: Driver, nodes: int, groups: int) -> Cluster:
    """`groups` 0: the default settings."""
    cluster = stack.enter_context(Cluster(find_ostraka()))
    cluster.add_data_nodes(nodes - NODES)
    time.sleep(SETTLING_SECONDS)
    cluster.create_sharded("sharded", groups, equal_splits(KEYS, groups))
    time.sleep(SETTLING_SECONDS)
    driver.fill(cluster.nodes)
    return cluster


def capacity(cluster: Cluster, driver: Driver, row: Row, *options: str) -> float:
    """Run one slice."""
    sample = valid(replace(driver, options=driver.options + options).measure("", row, 0, cluster.all_nodes))
    return 1e6 / sample.per_operation(max(sample.node_cpu_us))
