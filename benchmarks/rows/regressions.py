"""Runs ordinary loads on two builds of Ostraka in turn, and fails if the new build is worse.

Each load is a fixed amount of work on a new cluster, by etcd's Go client without retries. The new build is worse if

  - a program gets an error where it got none, or over 1.5 times as many errors;
  - the members use 1.5 times the CPU time, or write 1.5 times the bytes to files and sockets; or
  - a program's median latency is ten times as long.

Costs and latencies don't count if the old build has completed fewer calls, or if they differ by less than 0.1 s or
0.5 MB. A load that fails is measured again, and two of three comparisons decide.

A build is the `ostraka` program of a virtual environment, a commit, or `last` for the last release. A commit is
installed below build/ once. It is compiled if the Ostraka of this Python is.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from benchmarks.harness import driver
from benchmarks.harness.options import fraction, new_parser
from benchmarks.ordinary.builds import Build, find_build
from benchmarks.ordinary.distant import DISTANT_LOADS, run_distant
from benchmarks.ordinary.loads import LOADS, RESTORED
from benchmarks.ordinary.running import run_on_cluster, run_quiet_object, run_restore
from benchmarks.ordinary.verdict import Run, judge
from ostraka.harness.cluster import ClusterFailed

RESTORE = "restore"
QUIET_OBJECT = "quiet-object"
SUMMARIES = {
    **{name: load.summary for name, load in LOADS.items()},
    **{name: load.summary for name, load in DISTANT_LOADS.items()},
    RESTORE: f"`snapshot restore` of {RESTORED.keys:,} small keys, with the first start",
    QUIET_OBJECT: "an embedded object with 20,000 records gets a call every 12 s",
}


def runner_of(name: str, share: float) -> Callable[[Build], Run]:
    if name == QUIET_OBJECT:
        return run_quiet_object
    load_program = driver.Driver(driver.build(), seconds=0, warmup=0)
    if name == RESTORE:
        return partial(run_restore, load_program)
    if name in DISTANT_LOADS:
        return partial(run_distant, load_program, DISTANT_LOADS[name])
    load = replace(LOADS[name], share=min(share, LOADS[name].share))
    return partial(run_on_cluster, load_program, load)


def compare(run: Callable[[Build], Run], old: Build, new: Build) -> list[str]:
    """Print the runs of a load, and return the reasons for its failure."""

    def show(label: str, build: Build) -> Run:
        print(f"  {label}: ", end="", flush=True)
        result = run(build)
        print(result, flush=True)
        return result

    try:
        return judge(partial(show, "old", old), partial(show, "new", new))
    except (ClusterFailed, driver.LoadFailed) as error:
        print(error)
        return ["it did not run to its end"]


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--old", default="last", metavar="BUILD", help="by default the last release")
    parser.add_argument("--new", default=sys.executable, metavar="BUILD", help="by default the Ostraka of this Python")
    loads = "\n".join(f"{name:13} {summary}" for name, summary in SUMMARIES.items())
    parser.add_argument("--only", nargs="+", choices=SUMMARIES, default=SUMMARIES, metavar="LOAD", help=loads)
    parser.add_argument("--share", type=fraction, default=1, help="the part of the time in which servers run")
    options = parser.parse_args()
    old = find_build(options.old)
    new = find_build(options.new)
    print(f"Old: {old}.\nNew: {new}.")
    if old.is_compiled != new.is_compiled:
        parser.error("only one build is compiled, so their costs can't be compared: give two of the same kind")
    failures = {}
    for name in options.only:
        print(f"\n{name}: {SUMMARIES[name]}", flush=True)
        failures[name] = compare(runner_of(name, options.share), old, new)
    print()
    for name, reasons in failures.items():
        print(f"{name:13}", f"FAILED: {'; '.join(reasons)}" if reasons else "passed")
    return int(any(failures.values()))
