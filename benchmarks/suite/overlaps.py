"""Compares the CPU time of overlapping transactions in three groups with that in the default keyspace.

Two clusters of three members take turns in short slices. 100 callers use etcd's Go client, and call all members in
turn. Each group owns a third of a load's keys, and the common key is outside the ledger. The CPU time is that of all
members for one call, in the median slice. The longest call of all slices would show a caller that starves.
"""

from __future__ import annotations

from dataclasses import replace
from statistics import median

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import Driver, build, equal_splits
from benchmarks.harness.options import new_parser, positive, positive_int
from benchmarks.harness.report import Sample
from benchmarks.harness.systems import find_ostraka
from benchmarks.suite.sharded_writes import Load, measure

GROUPS = 3
CALLERS = 100
LOADS = {
    "few": Load("five puts among 20,000 keys", "five-puts", CALLERS, keys=20_000),
    "some": Load("five puts among 2,000 keys", "five-puts", CALLERS, keys=2000),
    "all": Load("five puts among 200 keys", "five-puts", CALLERS, keys=200),
    "prefix": Load("delete an own, empty prefix, and put a common key", "clear", CALLERS),
}


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--slices", type=positive_int, default=3)
    parser.add_argument("--seconds", type=positive, default=1.0, help="measured time of a slice")
    parser.add_argument("--only", nargs="+", choices=LOADS, default=LOADS)
    parser.add_argument("--program", help="the command `ostraka` of another build")
    options = parser.parse_args()
    driver = Driver(build(), options.seconds, 0.2)
    system = replace(find_ostraka(), command=(options.program, "serve")) if options.program else find_ostraka()
    print("| load | default keyspace, CPU µs | three groups | ratio | longest call there, ms |\n|---|" + "---:|" * 4)
    with Cluster(system) as plain, Cluster(system) as sharded:
        for name in options.only:
            load = LOADS[name]
            sharded.create_sharded(name, GROUPS, ["bench/", *equal_splits(load.keys, GROUPS)])
            default: list[Sample] = []
            spread: list[Sample] = []
            for _ in range(options.slices):
                default.append(measure(plain, driver, load))
                spread.append(measure(sharded, replace(driver, options=(f"-keyspace={name}",)), load))
            sharded.ostraka("keyspace", "delete", name, "--yes")
            base, cpu = (median(sample.cpu for sample in samples) for samples in (default, spread))
            longest = max(sample.load.max_us for sample in spread if sample.load is not None) / 1000
            print(f"| {load.text} | {base:,.0f} | {cpu:,.0f} | {cpu / base:.1f} | {longest:,.0f} |", flush=True)
