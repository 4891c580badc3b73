"""Compares Ostraka with etcd on this machine, with equal numbers of nodes and etcd's Go client.

Each round starts a new cluster of each system, and writes every key once. If this Python has the compiled build, the
uncompiled Ostraka of .venv is a third system. The clusters take turns in short periods of load, called slices, so
changes of the machine's speed affect all alike. The CPU time includes postponed work that nodes do between their
slices, but not the work that idle nodes do anyway. All clusters sync their logs to a real disk, and the report counts
the syncs. A benchmark is void if one reply failed.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import asdict, replace
from itertools import product
from pathlib import Path

from benchmarks.harness.cluster import DATA, Cluster, System
from benchmarks.harness.driver import IDLE_CHECK_SECONDS, KEYS, VALUE_BYTES, Driver, LoadFailed, build, take_turns
from benchmarks.harness.options import new_parser, positive, positive_int, progress
from benchmarks.harness.report import (
    ETCD,
    OSTRAKA,
    PLAIN,
    ROWS,
    SETTINGS,
    SOURCE,
    UNTUNED,
    Results,
    Row,
    Sample,
    brief_tables,
    comparison_table,
    cost_table,
    peak_memory,
    speed_table,
)
from benchmarks.harness.settings import prepare, with_setting
from benchmarks.harness.synccheck import verify_syncs
from benchmarks.harness.systems import find_etcd, find_ostraka, find_source
from benchmarks.harness.usage import Machine, await_idle, describe_machine
from ostraka.harness.cluster import ClusterFailed

FIRST_LOAD = Row("first load", "put", 64)
FIRST_LOAD_SECONDS = 5.0
"""A new cluster needs more CPU time at first, because its memory and its log are still growing. So this load is not
part of the results."""

SYNC_CHECK_SECONDS = 3.0

LARGE_QUOTA = "--quota-backend-bytes", str(32 << 30)
"""By default, etcd refuses puts when it has 2 GiB of data."""

LEGEND = """\
{} nodes; closed loop, {}-byte values, {:,} keys; N callers (the row's number) over {} connections, spread over the
nodes, the leader first. Medians over the rounds, (lowest..highest); a ratio is the median of the rounds' ratios. CPU
and RSS are those of all nodes together; a follower's CPU is the mean of theirs; the client's is the load program's.
WAL syncs and table commits are the nodes' own counts over all rounds, leader first; one of etcd's table commits
makes two fdatasync calls. Rows with `tls`: clients and nodes use TLS. `users`: clients log in, and their user may
only use these keys. `sharded`: a sharded keyspace with two data groups, beside etcd's only keyspace. `untuned`: each
client uses all nodes in turn, with Go's default garbage collection, in one long slice on nodes without a warm-up."""


def main() -> int:
    options = parse_options()
    finders = {ETCD: find_etcd, OSTRAKA: find_ostraka, SOURCE: find_source}
    available = [find() for name, find in finders.items() if options.only in (None, name)]
    systems = [replace(system, tls=options.tls) for system in available if system is not None]
    seconds = options.seconds / options.slices
    driver = Driver(build(), seconds, options.warmup, options.value, options.connections)
    if options.keys:
        systems = [replace(system, command=(*system.command, *LARGE_QUOTA)) for system in systems]
        driver = replace(driver, most_keys=options.keys, most_bytes=options.keys * options.value)
    machine = describe_machine(DATA)
    samples: list[Sample] = []
    checks: list[str] = []
    failure = ""
    try:
        for sample in measure_all(options, systems, driver, checks):
            samples.append(sample)
            progress(describe(sample))
    except (ClusterFailed, LoadFailed) as failed:
        failure = str(failed)
    except KeyboardInterrupt:
        failure = "interrupted"
    results = Results(samples)
    if samples:
        legend = LEGEND.format(options.members, driver.value, driver.keys, driver.connections or "max(1, N/16)")
        report = render(legend, systems, options.rows, results, checks)
        print(brief_tables(results, options.rows) if options.brief else report)
        write_files(options, report, machine, systems, samples, checks)
    if failure:
        print(f"Stopped early: {failure}", file=sys.stderr)
    return 1 if failure or results.void_reasons() else 0


def parse_options() -> argparse.Namespace:
    parser = new_parser(__doc__)
    parser.add_argument("--rounds", type=positive_int, default=3, help="how often each system runs all loads (3)")
    parser.add_argument("--seconds", type=positive, default=1.5, help="measured time of a load (1.5)")
    parser.add_argument("--slices", type=positive_int, default=3, help="slices that --seconds is split into (3)")
    parser.add_argument("--warmup", type=positive, default=0.1, help="seconds of load before each slice (0.1)")
    parser.add_argument(
        "--loads", dest="rows", type=parse_rows, default=ROWS, help="such as put-1,txn-64: what N callers do"
    )
    parser.add_argument("--uncompiled-loads", dest="uncompiled_rows", type=parse_rows, default="put-1,put-64,get-64")
    parser.add_argument("--members", type=positive_int, default=3, help="nodes of each system (3)")
    parser.add_argument("--value", type=positive_int, default=VALUE_BYTES, help=f"bytes in a value ({VALUE_BYTES})")
    parser.add_argument("--keys", type=positive_int, help=f"number of keys ({KEYS:,}; fewer if values are large)")
    parser.add_argument("--connections", type=positive_int, default=0, help="of all callers (one for 16 of them)")
    parser.add_argument("--only", choices=(ETCD, OSTRAKA, SOURCE), help="measure one system alone")
    parser.add_argument("--tls", action="store_true", help="use TLS, for clients and between the nodes")
    parser.add_argument("--brief", action="store_true", help="only the manual's tables, without the uncompiled build")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write every sample")
    parser.add_argument("--markdown", type=Path, metavar="FILE", help="write the report")
    return parser.parse_args()


def parse_rows(text: str) -> tuple[Row, ...]:
    """Each benchmark is named by the setting, the operation and the number of callers."""
    rows = []
    for name in text.split(","):
        setting = name.partition("-")[0]
        setting = setting if setting in SETTINGS else PLAIN
        do, _, callers = name.removeprefix(f"{setting}-").rpartition("-")
        if do not in {row.do for row in ROWS} or not callers.isdecimal() or not int(callers):
            raise argparse.ArgumentTypeError(
                f"unknown: {name}; known: {', '.join(row.name for row in ROWS)}, and others"
            )
        rows.append(Row(name, do, int(callers), setting))
    return tuple(rows)


def measure_all(
    options: argparse.Namespace, systems: Sequence[System], driver: Driver, checks: list[str]
) -> Iterator[Sample]:
    """Run each benchmark on all systems. Every round starts new clusters."""
    settings = dict.fromkeys(row.setting for row in options.rows)
    for round_, setting in product(range(1, options.rounds + 1), settings):
        progress(f"round {round_} of {options.rounds}: starting the clusters{setting and f' with {setting}'}")
        rows = [row for row in options.rows if row.setting == setting]
        needed = [system for system in systems if any(takes_part(system, row, options) for row in rows)]
        with ExitStack() as stack:
            running = []
            for system in needed if round_ % 2 else reversed(needed):
                cluster = stack.enter_context(Cluster(with_setting(system, setting), options.members))
                ready = prepare(cluster, setting, driver)
                ready.fill(cluster.nodes)
                if setting != UNTUNED:
                    replace(ready, seconds=FIRST_LOAD_SECONDS).measure(system.name, FIRST_LOAD, round_, cluster.nodes)
                if round_ == 1 and setting == options.rows[0].setting:
                    checks.append(verify_syncs(replace(ready, seconds=SYNC_CHECK_SECONDS), cluster))
                    progress(checks[-1])
                await_idle(cluster.nodes, IDLE_CHECK_SECONDS)
                running.append((cluster, ready))
            for row in rows:
                if chosen := [pair for pair in running if takes_part(pair[0].system, row, options)]:
                    yield from measure_row(row, round_, 1 if setting == UNTUNED else options.slices, chosen)


def takes_part(system: System, row: Row, options: argparse.Namespace) -> bool:
    return system.name != SOURCE or (row in options.uncompiled_rows and not options.brief)


def measure_row(row: Row, round_: int, slices: int, running: Sequence[tuple[Cluster, Driver]]) -> list[Sample]:
    with ExitStack() as stack:
        cases = [
            [stack.enter_context(driver.start(cluster.system.name, row, round_, cluster.nodes))]
            for cluster, driver in running
        ]
        try:
            return [sample for (sample,) in take_turns(cases, slices)]
        finally:
            for cluster, _ in running:
                cluster.check()  # If a node has exited, its log is more useful than any other error.


def describe(sample: Sample) -> str:
    if sample.load is None or sample.void:
        return f"  {sample.row}, {sample.system}: VOID: {sample.void}"
    load = sample.load
    return (
        f"  {sample.row}, {sample.system}: {sample.rate:,.0f}/s, p50 {load.p50_us / 1000:.1f} ms,"
        f" p99 {load.p99_us / 1000:.1f} ms, {sample.cpu:.0f} µs of CPU an operation"
    )


def render(
    legend: str,
    systems: Sequence[System],
    rows: Sequence[Row],
    results: Results,
    checks: Sequence[str],
) -> str:
    parts = [
        "Versions: " + ", ".join(f"{system.name} {system.version}" for system in systems) + ".",
        legend,
        comparison_table(results, rows),
        speed_table(results, rows),
        cost_table(results, rows),
        peak_memory(results),
        "\n".join(f"- Syncs of {check}" for check in checks),
        "\n".join(f"- {reason}" for reason in results.void_reasons()),
    ]
    return "\n\n".join(part for part in parts if part)


def write_files(
    options: argparse.Namespace,
    report: str,
    machine: Machine,
    systems: Sequence[System],
    samples: Sequence[Sample],
    checks: Sequence[str],
) -> None:
    if options.markdown:
        options.markdown.write_text(report + "\n")
    if options.json:
        everything = {
            "machine": asdict(machine),
            "versions": {system.name: system.version for system in systems},
            "seconds": options.seconds,
            "samples": [asdict(sample) for sample in samples],
            "sync_checks": list(checks),
        }
        options.json.write_text(json.dumps(everything, indent=1) + "\n")
