"""Runs ordinary loads on the last two releases and on this code in turn, and fails if this code is worse than either.

Each load is a fixed amount of work: on a new cluster, by etcd's Go client without retries, or on a new directory, by a
Python program. The new build is worse if

  - a program gets an error where it got none, or over 1.5 times as many errors;
  - the members use 1.5 times the CPU time, or write 1.5 times the bytes to files and sockets; or
  - a program's median latency is ten times as long.

Costs and latencies don't count if the old build has completed fewer calls, or if they differ by less than 0.1 s or
0.5 MB. A load that fails is measured again, and two of three comparisons decide. But an error in any run fails it, if
the old build has none in any run. A load that costs a fifth more is also measured again, and listed as dearer.

A build is the `ostraka` program of a virtual environment, a commit, or `last` for the last release. A commit is
installed below build/ once. It is compiled if the Ostraka of this Python is. The loads `service…` and `node-burst`
always run uncompiled, from the source, so they need no installation.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial

from tests import releases

from benchmarks.harness import driver
from benchmarks.harness.options import fraction, new_parser
from benchmarks.ordinary.builds import Build, find_build, find_uncompiled
from benchmarks.ordinary.distant import DISTANT_LOADS, run_distant
from benchmarks.ordinary.loads import LOADS, RESTORED, SERVICE_LOADS
from benchmarks.ordinary.running import run_on_cluster, run_quiet_object, run_restore, run_service
from benchmarks.ordinary.verdict import Comparison, Run, Verdict, reach_verdict
from ostraka.harness.cluster import ClusterFailed

RESTORE = "restore"
QUIET_OBJECT = "quiet-object"
SUMMARIES = {
    **{name: load.summary for name, load in LOADS.items()},
    **{name: load.summary for name, load in DISTANT_LOADS.items()},
    RESTORE: f"`snapshot restore` of {RESTORED.keys:,} small keys, with the first start",
    QUIET_OBJECT: "an embedded object with 20,000 records gets a call every 12 s",
    **SERVICE_LOADS,
}
NEW = "new"
UNFINISHED = "it did not run to its end"


def runner_of(name: str, share: float) -> Callable[[Build], Run]:
    if name == QUIET_OBJECT:
        return run_quiet_object
    if name in SERVICE_LOADS:
        return partial(run_service, name)
    load_program = driver.Driver(driver.build(), seconds=0, warmup=0)
    if name == RESTORE:
        return partial(run_restore, load_program)
    if name in DISTANT_LOADS:
        return partial(run_distant, load_program, DISTANT_LOADS[name])
    load = replace(LOADS[name], share=min(share, LOADS[name].share))
    return partial(run_on_cluster, load_program, load)


class Unfinished(Exception):
    """A build has not run a load to its end."""


def compare(run: Callable[[Build], Run], olds: Mapping[str, Build], new: Build) -> dict[str, Verdict]:
    """Print the runs of a load, and return a verdict for each old build that can run it."""
    first, *others = olds.items()
    builds = dict([first, (NEW, new), *others])

    @cache
    def run_all(number: int) -> dict[str, Run]:
        """Run each build once. The order changes, or a machine that slows down would count against the later ones."""
        runs = {}
        for name in reversed(builds) if number % 2 else builds:
            print(f"  {name}: ", end="", flush=True)
            try:
                runs[name] = run(builds[name])
                print(runs[name], flush=True)
            except (ClusterFailed, driver.LoadFailed) as error:
                print(error)
        return runs

    def comparison(old: str, number: int) -> Comparison:
        runs = run_all(number)
        if old not in runs or NEW not in runs:
            raise Unfinished
        return runs[old], runs[NEW]

    # The older release may lack a feature that the load uses.
    able = [old for old in olds if old in run_all(0)] or list(olds)
    verdicts = {}
    for old in able:
        try:
            verdicts[old] = reach_verdict(partial(comparison, old))
        except Unfinished:
            verdicts[old] = Verdict([UNFINISHED])
    return verdicts


def find_builds(find: Callable[[str], Build], olds: Sequence[str], new: str) -> tuple[dict[str, Build], Build]:
    """The old builds by their names, and the new one. Raises Missing."""
    old_builds = {name: find(name) for name in olds}
    new_build = find(new)
    for name, build in (*old_builds.items(), (NEW, new_build)):
        print(f"{name}: {build}.")
    if any(build.is_compiled != new_build.is_compiled for build in old_builds.values()):
        raise driver.Missing("only some builds are compiled, so their costs can't be compared: give builds of one kind")
    return old_builds, new_build


def print_summary(results: Mapping[str, Mapping[str, Verdict]]) -> None:
    """`results`: the verdicts of each load."""
    print()
    for load, verdicts in results.items():
        failures = [f"{reason} ({old})" for old, verdict in verdicts.items() for reason in verdict.failures]
        print(f"{load:15}", f"FAILED: {'; '.join(failures)}" if failures else f"passed ({', '.join(verdicts)})")
    dearer = [
        f"{load:15} {cost} ({old})"
        for load, verdicts in results.items()
        for old, verdict in verdicts.items()
        for cost in verdict.dearer
    ]
    print("\nMore than a fifth dearer:", *(dearer or ["no load"]), sep="\n")


def main() -> int:
    parser = new_parser(__doc__)
    last_two = releases.RELEASES[-2:]
    parser.add_argument("--old", nargs="+", default=last_two, metavar="BUILD", help="by default the last two releases")
    parser.add_argument("--new", default=sys.executable, metavar="BUILD", help="by default the Ostraka of this Python")
    loads = "\n".join(f"{name:15} {summary}" for name, summary in SUMMARIES.items())
    parser.add_argument("--only", nargs="+", choices=SUMMARIES, default=SUMMARIES, metavar="LOAD", help=loads)
    parser.add_argument("--share", type=fraction, default=1, help="the part of the time in which servers run")
    options = parser.parse_args()
    finders = {name: find_uncompiled if name in SERVICE_LOADS else find_build for name in options.only}
    builds = {find: find_builds(find, options.old, options.new) for find in dict.fromkeys(finders.values())}
    results = {}
    for name in options.only:
        print(f"\n{name}: {SUMMARIES[name]}", flush=True)
        results[name] = compare(runner_of(name, options.share), *builds[finders[name]])
    print_summary(results)
    return int(any(verdict.failures for verdicts in results.values() for verdict in verdicts.values()))
