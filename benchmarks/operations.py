"""Compares the CPU time of each kind of operation with etcd's, in the default keyspace and in a sharded one.

    build/compiled/bin/python benchmarks/operations.py [--rows lists backup] [--systems etcd default]

Three clusters of three members take turns. etcd's Go client does a fixed amount of each operation: see
load/operations.go. A row has the CPU time of the members and their child processes until they are idle again, so it
includes postponed work. The first three rows write the data for the others, and always run.
"""

from __future__ import annotations

import argparse
import signal
import subprocess
import time
from contextlib import ExitStack

from versus.cluster import Cluster
from versus.driver import POSTPONED_WITHIN, Driver, build
from versus.main import REPOSITORY, find_etcd, find_ostraka, refuse_memory, stop_on_signal
from versus.usage import await_idle, describe_machine, node_cpu_us

WRITING_ROWS = {
    "objects": "20,000 new objects of 3 kB, as Kubernetes writes them",
    "txn-puts": "1,000 transactions of 100 puts",
    "updates": "10,000 updates of the objects",
}
ROWS = WRITING_ROWS | {
    "slow-updates": "1,000 updates, at only 200 a second",
    "lists": "10 lists of the objects, in pages of 500",
    "older-lists": "the same at the revision before the updates",
    "keys-only": "10 lists of 100,000 keys without values",
    "counts": "50 counts of 100,000 keys",
    "txn-gets": "1,000 transactions of 100 gets",
    "watches": "300 watches resume 120,000 changes back",
    "lock": "a lock passes 500 times among 50 clients",
    "backup": "a backup",
    "deletion": "a deletion of 100,000 keys",
    "compaction": "a compaction of all this",
}
SYSTEMS = ("etcd", "default", "sharded")
SPLITS = (
    "/pods/13",
    "/pods/26",
    "/small/",
    "/small/033",
    "/small/066",
)  # Each of three groups has a third of the keys.
COMPACTS_WITHIN = 8.0  # Seconds. A sharded keyspace answers at once, and begins after five.


class Measured:
    """One of the clusters."""

    def __init__(self, cluster: Cluster, driver: Driver, is_sharded: bool) -> None:
        self.nodes, self.driver, self.options = cluster.nodes, driver, ["-untuned"]
        if is_sharded:
            create = [cluster.system.command[0], "keyspace", "create", "k", "--sharded", "--groups", "3"]
            create += ["--split", *SPLITS, "--endpoints", cluster.nodes[0].client_url]
            subprocess.run(create, check=True, capture_output=True)
            self.options.append("-keyspace=k")
        await_idle(self.nodes, POSTPONED_WITHIN)

    def cpu_seconds(self, row: str) -> float:
        before = sum(map(node_cpu_us, self.nodes))
        revision = int(self.driver.ask(self.nodes, "operation", f"-operation={row}", *self.options))
        if row == "txn-puts":
            self.options.append(f"-older={revision}")
        time.sleep(COMPACTS_WITHIN if row == "compaction" else 0)
        await_idle(self.nodes, POSTPONED_WITHIN)
        return (sum(map(node_cpu_us, self.nodes)) - before) / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS, help="ratios refer to the first")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, stop_on_signal)
    directory = REPOSITORY / "build" / "bench"
    directory.mkdir(parents=True, exist_ok=True)
    refuse_memory(directory)
    driver = Driver(build(directory), 0, 0)
    print(describe_machine(directory))
    with ExitStack() as stack:
        clusters = []
        for name in options.systems:
            system = find_etcd() if name == "etcd" else find_ostraka()
            clusters.append(Measured(stack.enter_context(Cluster(system, directory)), driver, name == "sharded"))
            print(f"{name}: {system.version}")
        first, *others = options.systems
        print("", f"| work | {' | '.join([f'{first}, CPU seconds', *others])} |", sep="\n")
        print("|---|" + "---:|" * len(clusters))
        for row, text in ROWS.items():
            if row in options.rows or row in WRITING_ROWS:
                base, *used = (each.cpu_seconds(row) for each in clusters)
                print(f"| {text} | {base:.2f} |", *(f"{each / base:.2f} |" for each in used), flush=True)


if __name__ == "__main__":
    main()
