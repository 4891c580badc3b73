"""Measures the CPU time of collections, queues and sagas on a directory, beside the standard library's sqlite3.

The client and the member run uncompiled in one process, and the time of all its threads counts. There is one caller.
A small row is a dataclass of 130 bytes with a random key. A large row is a pydantic model of 5 kB, with a list of about
20 models. Both have two indexes. SQLite stores the same JSON with the same indexes, converts it with the same class,
and also syncs each write. The programs take turns in each operation, and the lowest time of all rounds counts.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmarks.harness import row_calls
from benchmarks.harness.cluster import DATA
from benchmarks.harness.driver import LoadFailed
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.row_calls import OPERATIONS, SHAPES
from benchmarks.ordinary.builds import Build, add_beside_option, environment_for, find_uncompiled

STORES = {"rocksdb": "RocksDB", "sqlite": "the SQLite store"}
CALLERS = ("Client", "AsyncClient")


class Subject(NamedTuple):
    """A column of a table."""

    caller: str
    store: str = ""
    build: str = ""  # Empty: the Ostraka of this Python.

    def __str__(self) -> str:
        return f"`{self.caller}`" + (f", {STORES[self.store]}" if self.store else "")


SQLITE = Subject("sqlite3")


@contextmanager
def running(subject: Subject, build: Build, shape: str, options: argparse.Namespace) -> Iterator[subprocess.Popen[str]]:
    with tempfile.TemporaryDirectory(prefix="rows-", dir=DATA) as directory:
        arguments = [subject.caller, shape, subject.store, directory, str(options.rows), str(options.calls)]
        with subprocess.Popen(
            [build.python, "-P", Path(row_calls.__file__), *arguments],
            env=environment_for(build.source),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            yield process  # It ends with its input.


def measure(process: subprocess.Popen[str], operation: str) -> float:
    assert process.stdin is not None and process.stdout is not None
    print(operation, file=process.stdin, flush=True)
    if not (line := process.stdout.readline()):
        raise LoadFailed(f"a program has failed in {operation}")
    return float(line)


def lowest_costs(
    subjects: list[Subject], builds: dict[str, Build], shape: str, options: argparse.Namespace
) -> dict[tuple[str, Subject], float]:
    costs: dict[tuple[str, Subject], float] = {}
    with ExitStack() as stack:
        programs = {s: stack.enter_context(running(s, builds[s.build], shape, options)) for s in subjects}
        for number in range(options.rounds):
            progress(f"{shape.capitalize()} rows: round {number + 1} of {options.rounds}")
            for operation in [name for name in OPERATIONS if name in (*options.only, *row_calls.PREPARING)]:
                for subject, process in programs.items():
                    cost = measure(process, operation)
                    costs[operation, subject] = min(cost, costs.get((operation, subject), cost))
    return costs


def print_table(title: str, subjects: list[Subject], cells: dict[tuple[str, Subject], str], indent: str = "") -> None:
    lines = [f"| {title} | {' | '.join(map(str, subjects))} |", f"|---|{'---:|' * len(subjects)}"]
    for operation, label in OPERATIONS.items():
        if any(line := [cells.get((operation, subject), "") for subject in subjects]):
            lines.append(f"| {label} | {' | '.join(line)} |")
    print(*(indent + line for line in lines), "", sep="\n", flush=True)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--rows", type=positive_int, default=500, help="rows of the collection (500)")
    parser.add_argument("--calls", type=positive_int, default=50, help="calls of each kind in a round (50)")
    parser.add_argument("--rounds", type=positive_int, default=7, help="how often each is measured (7)")
    parser.add_argument("--shapes", nargs="+", choices=SHAPES, default=list(SHAPES), help="only these rows")
    parser.add_argument("--stores", nargs="+", choices=STORES, default=list(STORES), help="only these")
    parser.add_argument("--callers", nargs="+", choices=CALLERS, default=CALLERS, help="only these")
    parser.add_argument("--only", nargs="+", choices=OPERATIONS, default=list(OPERATIONS), metavar="OPERATION")
    add_beside_option(parser)
    options = parser.parse_args()
    if options.rows < max(options.calls, row_calls.ROWS_PER_OWNER):
        parser.error(f"--rows must be at least --calls, and at least {row_calls.ROWS_PER_OWNER}")
    builds = {"": find_uncompiled(sys.executable)} | {name: find_uncompiled(name) for name in options.beside}
    ours = [Subject(caller, store) for store in options.stores for caller in options.callers]
    subjects = [SQLITE, *(subject._replace(build=build) for subject in ours for build in builds)]
    for shape in options.shapes:
        costs = lowest_costs(subjects, builds, shape, options)
        cells = {place: f"{cost:,.{int(cost < 10)}f}" for place, cost in costs.items() if cost}
        print_table(f"{shape} rows, CPU µs", [SQLITE, *ours], cells)
        for build in options.beside:
            ratios = {
                (operation, subject._replace(build="")): f"{costs[operation, subject._replace(build='')] / cost:.2f}"
                for (operation, subject), cost in costs.items()
                if cost and subject.build == build
            }
            print_table(f"{shape} rows, ÷ {build}", ours, ratios, indent="    ")
