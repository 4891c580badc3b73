"""Measures the CPU time of writes in a sharded keyspace, beside that of a put in the default keyspace.

One cluster of three members has both keyspaces. The groups own equal parts of 10,000 keys. The rows take turns in short
slices, so other work on the machine affects all of them. The CPU time is that of all members, with postponed work.
`--program` adds a cluster of another build, which takes turns with the first one.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace
from itertools import product
from statistics import median

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import KEYS, Driver, build, equal_splits
from benchmarks.harness.options import new_parser, positive, positive_int
from benchmarks.harness.report import Row, Sample
from benchmarks.harness.systems import find_ostraka

ROWS = {  # The keyspace of each row, and the operation of the load program.
    "default keyspace: put": ("default", "put"),
    "put": ("sharded", "put"),
    "compare a revision, then put": ("sharded", "txn"),
    "interactive transaction of two keys": ("sharded", "transact"),
}


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--callers", type=positive_int, default=256)
    parser.add_argument("--groups", type=positive_int, default=4)
    parser.add_argument("--slices", type=positive_int, default=3)
    parser.add_argument("--seconds", type=positive, default=2.0, help="measured time of a slice")
    operations = sorted({do for _, do in ROWS.values()})
    parser.add_argument("--only", nargs="+", choices=operations, default=operations)
    parser.add_argument("--program", help="the command `ostraka` of another build, such as an earlier release")
    options = parser.parse_args()
    driver, system = Driver(build(), options.seconds, 0.2), find_ostraka()
    systems = {"": system}
    if options.program:
        systems[" (other build)"] = replace(system, command=(options.program, "serve"))
    drivers = {"default": driver, "sharded": replace(driver, options=("-keyspace=sharded",))}
    samples: dict[str, list[Sample]] = {}
    with ExitStack() as stack:
        clusters = {label: stack.enter_context(Cluster(each)) for label, each in systems.items()}
        for cluster in clusters.values():
            cluster.create_sharded("sharded", options.groups, equal_splits(KEYS, options.groups))
            for each in drivers.values():
                each.fill(cluster.nodes)
        rows = [name for name, (_, do) in ROWS.items() if do in options.only]
        for number, name, label in product(range(options.slices), rows, clusters):
            keyspace, do = ROWS[name]
            row = Row(name, do, options.callers)
            with drivers[keyspace].start("", row, number, clusters[label].nodes) as measurement:
                measurement.run_slice()
                measurement.await_idle()
                samples.setdefault(name + label, []).append(measurement.finish())
    print_table(samples)


def print_table(samples: dict[str, list[Sample]]) -> None:
    if void := [f"{name}: {each.void}" for name, found in samples.items() for each in found if each.void]:
        raise SystemExit("\n".join(void))
    costs = {name: median(each.cpu for each in found) for name, found in samples.items()}
    print("| request | per second | CPU µs | times the first row |\n|---|---:|---:|---:|")
    for name, cost in costs.items():
        rate = median(each.rate for each in samples[name])
        print(f"| {name} | {rate:,.0f} | {cost:.0f} | {cost / next(iter(costs.values())):.2f} |")
