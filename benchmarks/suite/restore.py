"""Measures both restores: `snapshot restore` with the first start beside etcd's, and `backup restore`.

snapshot  Each system saves the keys of one member. The systems then take turns to restore their own file with default
          settings, and to start the new member. Figures are medians.
backup    Ostraka restores a backup into three running members.

The keys were written in no order. The CPU time of the members counts until they are idle.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median

from benchmarks.harness.cluster import DATA, Cluster, System
from benchmarks.harness.driver import POSTPONED_WITHIN, Driver, build
from benchmarks.harness.jobs import Data, Job
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.report import ETCD
from benchmarks.harness.restoring import require_keys, restore_and_start, run, save_snapshot
from benchmarks.harness.slices import ratio_cell
from benchmarks.harness.systems import find_etcd, find_ostraka
from benchmarks.harness.usage import await_idle, node_cpu_us
from benchmarks.ordinary.builds import add_beside_option, find_build

PARTS = ("snapshot", "backup")


def first_cell(system: System) -> str:
    if system.name == ETCD:
        return f"| etcd {system.version} |"
    return "| Ostraka |" if system == find_ostraka() else f"  | Ostraka {system.version} |"


def restore_snapshots(builds: Sequence[System], driver: Driver, data: Data, versions: int, rounds: int) -> None:
    etcd = find_etcd()
    systems = [etcd, *builds]
    with tempfile.TemporaryDirectory(dir=DATA) as directory:
        files = {system: Path(directory, f"{number}.db") for number, system in enumerate(systems)}
        for system, file in files.items():
            save_snapshot(system, driver, data, file, versions)
        measured = [{system: restore_and_start(system, data, files[system]) for system in files} for _ in range(rounds)]
    history = "without history" if versions == 1 else f"with {versions} versions each"
    print(
        f"| {data.keys:,} keys of {data.size:,} bytes, {history} | seconds | CPU seconds of the command "
        "| of the first start | both ÷ etcd's (lowest..highest) |"
    )
    print("|---|---:|---:|---:|---:|")
    for system in systems:
        costs = [by_system[system] for by_system in measured]
        seconds = median(cost.seconds for cost in costs)
        command = median(cost.command_cpu for cost in costs)
        start = median(cost.start_cpu for cost in costs)
        ratio = ratio_cell([cost.cpu for cost in costs], [by_system[etcd].cpu for by_system in measured])
        print(first_cell(system), f"{seconds:.1f} | {command:.2f} | {start:.2f} | {'–' if system == etcd else ratio} |")
    print(flush=True)


def restore_backups(builds: Sequence[System], driver: Driver, data: Data) -> None:
    print(
        f"| `backup restore` of {data.keys:,} keys of {data.size:,} bytes | seconds | CPU seconds of the command "
        "| of the members |"
    )
    print("|---|---:|---:|---:|")
    for system in builds:
        with Cluster(system, 1) as source:
            data.store(driver, source.nodes)
            backups = source.directory / "backups"
            run(system, "backup", "save", backups, "--endpoints", *source.endpoints)
            source.stop()
            print(first_cell(system), *restore_backup(system, data, backups), flush=True)


def restore_backup(system: System, data: Data, backups: Path) -> Sequence[str]:
    """Returns the cells of its line."""
    with Cluster(system) as cluster:
        before = sum(map(node_cpu_us, cluster.nodes))
        began = time.monotonic()
        command = run(system, "backup", "restore", backups, "--endpoints", cluster.leader().endpoint)
        seconds = time.monotonic() - began
        await_idle(cluster.nodes, POSTPONED_WITHIN)
        served = (sum(map(node_cpu_us, cluster.nodes)) - before) / 1e6
        require_keys(cluster, data)
    return [f"{duration:.1f} |" for duration in (seconds, command, served)]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--keys", type=positive_int, default=1_000_000, help=f"a multiple of {Job.batch}")
    parser.add_argument("--value", type=positive_int, default=100, help="bytes in a value")
    add_beside_option(parser)
    parser.add_argument("--rounds", type=positive_int, default=3, help="for snapshot")
    parser.add_argument("--versions", type=positive_int, nargs="+", default=[1], help="writes of a key, for snapshot")
    options = parser.parse_args()
    if options.keys % Job.batch:
        parser.error(f"--keys must be a multiple of {Job.batch}")
    builds = [find_ostraka(), *[find_build(name).system for name in options.beside]]
    data = Data("/keys/", options.keys, options.value, unordered=True)
    driver = Driver(build(), 0, 0)
    if "snapshot" in options.only:
        for versions in options.versions:
            restore_snapshots(builds, driver, data, versions, options.rounds)
    if "backup" in options.only:
        restore_backups(builds, driver, data)
