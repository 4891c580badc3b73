"""Measures the CPU time of writes in a sharded keyspace, beside that of a put in the default keyspace.

    .venv/bin/python benchmarks/sharded_writes.py [--callers 256] [--groups 4] [--slices 3] [--program OSTRAKA]

One cluster of three members has both keyspaces. The groups own equal parts of 10,000 keys. The rows take turns in short
slices, so other work on the machine affects all of them. The CPU time is that of all members, with postponed work.
"""

from __future__ import annotations

import argparse
import subprocess
from dataclasses import replace
from statistics import median

from versus.cluster import Cluster
from versus.driver import KEYS, Driver, build
from versus.main import REPOSITORY, find_ostraka, positive, positive_int
from versus.report import Row, Sample
from versus.usage import describe_machine

ROWS = {  # The keyspace of each row, and the operation of the load program.
    "default keyspace: put": ("default", "put"),
    "put": ("sharded", "put"),
    "compare a revision, then put": ("sharded", "txn"),
    "interactive transaction of two keys": ("sharded", "transact"),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--callers", type=positive_int, default=256)
    parser.add_argument("--groups", type=positive_int, default=4)
    parser.add_argument("--slices", type=positive_int, default=3)
    parser.add_argument("--seconds", type=positive, default=2.0, help="measured time of a slice")
    parser.add_argument("--program", help="the command `ostraka` of another build, such as an earlier release")
    options = parser.parse_args()
    directory = REPOSITORY / "build" / "bench"
    directory.mkdir(parents=True, exist_ok=True)
    driver, system = Driver(build(directory), options.seconds, 0.2), find_ostraka()
    if options.program:
        system = replace(system, command=(options.program, "serve"))
    drivers = {"default": driver, "sharded": replace(driver, options=("-keyspace=sharded",))}
    samples: dict[str, list[Sample]] = {name: [] for name in ROWS}
    with Cluster(system, directory) as cluster:
        create = [system.command[0], "keyspace", "create", "sharded", "--sharded", "--groups", str(options.groups)]
        splits = [f"bench/{KEYS * part // options.groups:08}" for part in range(1, options.groups)]
        create += ["--endpoints", cluster.nodes[0].client_url, *(["--split", *splits] if splits else [])]
        subprocess.run(create, check=True, capture_output=True)
        for each in drivers.values():
            each.fill(cluster.nodes)
        for number in range(options.slices):
            for name, (keyspace, do) in ROWS.items():
                with drivers[keyspace].start("", Row(name, do, options.callers), number, cluster.nodes) as measurement:
                    measurement.run_slice()
                    measurement.await_idle()
                    samples[name].append(measurement.finish())
    print(describe_machine(directory))
    print_table(samples)


def print_table(samples: dict[str, list[Sample]]) -> None:
    if void := [f"{name}: {each.void}" for name, found in samples.items() for each in found if each.void]:
        raise SystemExit("\n".join(void))
    costs = {name: median(each.cpu for each in found) for name, found in samples.items()}
    print("| request | per second | CPU µs | in puts of the default keyspace |\n|---|---:|---:|---:|")
    for name, cost in costs.items():
        rate = median(each.rate for each in samples[name])
        print(f"| {name} | {rate:,.0f} | {cost:.0f} | {cost / next(iter(costs.values())):.2f} |")


if __name__ == "__main__":
    main()
