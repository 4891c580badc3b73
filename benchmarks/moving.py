"""Measures the puts of a sharded keyspace while a node drains, and while a lost one is replaced.

    .venv/bin/python benchmarks/moving.py [--seconds 4] [--megabytes 200]

Three members and two data nodes have five groups, and clients call the members. The replicas of each data node move to
the member of its zone. Each row has the rate, and the capacity: puts per second of CPU time of the busiest member. A
failed put ends the run.
"""

from __future__ import annotations

import argparse
import subprocess
import time
from dataclasses import replace

from scale_out import SETTLING_SECONDS, ZONES
from versus.cluster import Cluster
from versus.driver import KEYS, Driver, LoadFailed, build
from versus.main import REPOSITORY, find_ostraka, positive, positive_int
from versus.report import Row
from versus.usage import describe_machine

GROUPS = 5
CALLERS = 256


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=positive, default=4.0, help="of load in each row")
    parser.add_argument("--megabytes", type=positive_int, default=200, help="of data in the keyspace")
    options = parser.parse_args()
    directory = REPOSITORY / "build" / "bench"
    directory.mkdir(parents=True, exist_ok=True)
    system = find_ostraka()
    driver = Driver(build(directory), options.seconds, 0.2, options=("-keyspace=sharded",))

    def ostraka(*words: str) -> str:
        command = [system.command[0], *words, "--endpoints", cluster.nodes[0].client_url]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    def measure(name: str) -> None:
        sample = driver.measure("", Row(name, "put", CALLERS), 0, cluster.nodes[:3])
        if sample.void:
            raise LoadFailed(f"{name}: {sample.void}")
        capacity, moving = 1e6 / sample.per_operation(max(sample.node_cpu_us)), ostraka("nodes").count(" adds ")
        print(f"| {name} | {sample.rate:,.0f} | {capacity:,.0f} | {moving} |", flush=True)

    print(
        describe_machine(directory),
        "| | puts a second | capacity | moves at the end |",
        "|---|---:|---:|---:|",
        sep="\n",
    )
    with Cluster(system, directory, zones=ZONES) as cluster:
        cluster.add_data_nodes(2)
        splits = [f"bench/{KEYS * part // GROUPS:08}" for part in range(1, GROUPS)]
        ostraka("keyspace", "create", "sharded", "--sharded", "--groups", str(GROUPS), "--split", *splits)
        time.sleep(SETTLING_SECONDS)
        total = options.megabytes << 20
        replace(driver, value=total // KEYS, most_bytes=total).fill(cluster.nodes)
        driver.fill(cluster.nodes)
        time.sleep(SETTLING_SECONDS)
        measure("before")
        ostraka("node", "drain", "n4", "--no-wait")
        time.sleep(1)  # The planner's next round.
        measure("while a node drains")
        ostraka("node", "drain", "n4")
        measure("after that")
        cluster.nodes[-1].process.kill()
        while "silent" not in ostraka("nodes"):
            time.sleep(1)
        ostraka("node", "remove", "n5")  # As after --repair-after.
        time.sleep(1)
        measure("during a repair")
        while "missing" in ostraka("nodes"):
            time.sleep(1)
        measure("after that")


if __name__ == "__main__":
    main()
