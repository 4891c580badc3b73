"""Measures the puts of a sharded keyspace while a node drains, and while a lost one is replaced.

Three members and two data nodes have five groups, and clients call the members. The replicas of each data node move to
the member of its zone. Each row has the rate, and the capacity: puts per second of CPU time of the busiest member. A
failed put ends the run.
"""

from __future__ import annotations

import time
from dataclasses import replace

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import KEYS, Driver, LoadFailed, build, equal_splits
from benchmarks.harness.options import new_parser, positive, positive_int
from benchmarks.harness.report import Row
from benchmarks.harness.systems import find_ostraka
from benchmarks.suite.scale_out import SETTLING_SECONDS, ZONES

GROUPS = 5
CALLERS = 256


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--seconds", type=positive, default=2.0, help="of load in each row")
    parser.add_argument("--megabytes", type=positive_int, default=100, help="of data in the keyspace")
    options = parser.parse_args()
    system = find_ostraka()
    driver = Driver(build(), options.seconds, 0.2, options=("-keyspace=sharded",))

    def measure(name: str) -> None:
        sample = driver.measure("", Row(name, "put", CALLERS), 0, cluster.nodes)
        if sample.void:
            raise LoadFailed(f"{name}: {sample.void}")
        capacity, moving = 1e6 / sample.per_operation(max(sample.node_cpu_us)), cluster.ostraka("nodes").count(" adds ")
        print(f"| {name} | {sample.rate:,.0f} | {capacity:,.0f} | {moving} |", flush=True)

    print("| | puts a second | capacity | moves at the end |\n|---|---:|---:|---:|")
    with Cluster(system, zones=ZONES) as cluster:
        cluster.add_data_nodes(2)
        cluster.create_sharded("sharded", GROUPS, equal_splits(KEYS, GROUPS))
        time.sleep(SETTLING_SECONDS)
        total = options.megabytes << 20
        replace(driver, value=total // KEYS, most_bytes=total).fill(cluster.all_nodes)
        driver.fill(cluster.all_nodes)
        time.sleep(SETTLING_SECONDS)
        measure("before")
        cluster.ostraka("node", "drain", "d1", "--no-wait")
        time.sleep(1)  # The planner's next round.
        measure("while a node drains")
        cluster.ostraka("node", "drain", "d1")
        measure("after that")
        cluster.data_nodes[-1].kill()
        while "silent" not in cluster.ostraka("nodes"):
            time.sleep(1)
        cluster.ostraka("node", "remove", "d2")  # As after --repair-after.
        time.sleep(1)
        measure("during a repair")
        while "missing" in cluster.ostraka("nodes"):
            time.sleep(1)
        measure("after that")
