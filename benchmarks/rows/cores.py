"""Estimates the cores from which etcd is faster: its busiest member's CPU time, divided by our busiest event loop's.

etcd spreads its work over all cores, while a member of Ostraka has one event loop. Our other threads are not counted,
since they would have their own cores. The estimate assumes that etcd scales perfectly.

Clusters of three members take turns, with the certificates of `ostraka init` and an application's user. The connections
of etcd's Go client are spread over the members, and each call has a deadline. Replies are not decoded, but events are.
The members run with SCHED_BATCH: as on separate machines, a message does not interrupt its sender.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from statistics import median

from benchmarks.harness.driver import Driver, build
from benchmarks.harness.jobs import Data, Job, repeatable
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.report import ETCD
from benchmarks.harness.secured import SecuredCluster
from benchmarks.harness.systems import find_etcd, find_ostraka
from benchmarks.harness.usage import cpu_us, main_thread_cpu_us
from benchmarks.ordinary.builds import find_build

_small = partial(Job, prefix="/small/", keys=10_000, size=256, callers=256, connections=6, timeout=30)
_objects = partial(_small, prefix="/pods/", size=3000)
JOBS = {
    "put": _small("put", "put", 6000),
    "get": _small("linearizable get", "get", 10_000),
    "update": _objects("Kubernetes' update of 3 kB, watched", "update", 3000, observers=3),
    "page": _objects("a page of 500 among 10,000 such objects", "page", 96, limit=500, callers=6),
    "rare-page": _objects(
        "the same among 40,000 objects", "page", 96, prefix="/more/", keys=40_000, limit=500, callers=6
    ),
    "watchers": _small("a put with 150 watching connections", "put", 60, callers=1, observers=150),
}
SETTLE_TIME = 0.05  # Seconds after a slice, in which the followers apply its last entries.


def busiest_us(cluster: SecuredCluster, run: Callable[[], None]) -> int:
    """The highest CPU time that a run takes on a member of etcd, or on an event loop of Ostraka."""
    used = cpu_us if cluster.system.name == ETCD else main_thread_cpu_us
    before = {node.pid: used(node.pid) for node in cluster.nodes}
    run()
    time.sleep(SETTLE_TIME)
    return max(used(pid) - earlier for pid, earlier in before.items())


def measure(clusters: Sequence[SecuredCluster], driver: Driver, job: Job, slices: int) -> list[list[float]]:
    """For each cluster, the microseconds per call in each slice. A further slice warms up."""
    times: dict[SecuredCluster, list[float]] = {cluster: [] for cluster in clusters}
    with ExitStack() as stack:
        runs = {
            each: stack.enter_context(repeatable(each.as_application(driver), each.nodes, job)) for each in clusters
        }
        for _ in range(1 + slices):
            for cluster, run in runs.items():
                times[cluster].append(busiest_us(cluster, run) / job.count)
    return [each[1:] for each in times.values()]


def cells(etcd: Sequence[float], ours: Sequence[float]) -> str:
    ratios = [theirs / own for theirs, own in zip(etcd, ours, strict=True)]
    return f"{median(ours):,.1f} | {median(ratios):.1f} ({min(ratios):.1f}..{max(ratios):.1f}) |"


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument(
        "--beside", nargs="+", default=[], help="further builds: `ostraka` programs, commits, or `last`"
    )
    parser.add_argument("--slices", type=positive_int, default=7)
    options = parser.parse_args()
    systems = [find_etcd(), find_ostraka(), *[find_build(name).system for name in options.beside]]
    jobs = [JOBS[name] for name in options.only]
    driver = Driver(build(), 0, 0)
    with ExitStack() as stack:
        clusters = []
        for system in systems:
            in_batch_mode = replace(system, command=("chrt", "--batch", "0", *system.command))
            cluster = stack.enter_context(SecuredCluster(in_batch_mode))
            clusters.append(cluster)
            for data in dict.fromkeys(Data(job.prefix, job.keys, job.size) for job in jobs):
                data.store(cluster.as_application(driver), cluster.nodes)
        names = ["Ostraka", *[each.version for each in systems[2:]]]
        titles = [f"loop of {name}, µs | etcd ÷ loop (lowest..highest) |" for name in names]
        print(f"| request, callers | etcd {systems[0].version}, µs |", *titles)
        print("|---|---:|" + "---:|---:|" * len(titles))
        for job in jobs:
            etcd, *others = measure(clusters, driver, job, options.slices)
            name = f"{job.name}, {job.callers}"
            print(f"| {name} | {median(etcd):,.0f} |", *[cells(etcd, each) for each in others], flush=True)
