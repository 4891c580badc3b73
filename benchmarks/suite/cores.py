"""Estimates the cores from which etcd is faster: its busiest member's CPU time, divided by our busiest event loop's.

etcd spreads its work over all cores, while a member of Ostraka has one event loop. Our other threads are not counted,
since they would have their own cores. The estimate assumes that etcd scales perfectly.

Clusters of three members take turns, with the certificates of `ostraka init` and an application's user. The connections
of etcd's Go client are spread over the members, and each call has a deadline. Replies are not decoded, except events
and the get of a new connection. The members run with SCHED_BATCH: as on separate machines, a message does not interrupt
its sender.

For changed pages, one key in 40 changes before each slice. In the slice, each member reads each page once.
A second table compares the compiled build with the source in .venv, for puts and gets.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from statistics import median

from benchmarks.harness.cluster import NODES, System
from benchmarks.harness.driver import Driver, build
from benchmarks.harness.jobs import Data, Job
from benchmarks.harness.options import new_parser, positive_int
from benchmarks.harness.report import ETCD
from benchmarks.harness.secured import SecuredCluster
from benchmarks.harness.slices import in_batch_mode, measure, ratio_cell
from benchmarks.harness.systems import find_etcd, find_ostraka, find_source
from benchmarks.harness.usage import cpu_us, main_thread_cpu_us
from benchmarks.ordinary.builds import Build, add_beside_option, find_build

PAGE_KEYS = 500

_small = partial(Job, prefix="/small/", keys=10_000, size=256, callers=256, connections=6, timeout=30)
_objects = partial(_small, prefix="/pods/", size=3000)
_pages = partial(_objects, limit=PAGE_KEYS, callers=6)


def _changed_pages(name: str, prefix: str, keys: int, size: int) -> Job:
    return _pages(name, "walk", NODES * keys // PAGE_KEYS, prefix=prefix, keys=keys, size=size)


JOBS = {
    "put": _small("put", "put", 6000),
    "get": _small("linearizable get", "get", 10_000),
    "traced-get": _small("the same with a changing `traceparent`", "get", 10_000, traced=True),
    "update": _objects("Kubernetes' update of 3 kB, watched", "update", 3000, observers=3),
    "page": _pages("a page of 500 among 10,000 such objects", "page", 96),
    "rare-page": _pages("the same among 40,000 objects", "page", 96, prefix="/more/", keys=40_000),
    "changed-page": _changed_pages("a changed page of 500 objects of 3 kB", "/pods/", 10_000, 3000),
    "changed-large-page": _changed_pages("the same with objects of 6 kB", "/large/", 5000, 6000),
    "watchers": _small("a put with 150 watching connections", "put", 60, callers=1, observers=150),
    "connect": _small("a new TLS connection with one get", "connect", 300, callers=32, connections=0),
}
UNCOMPILED_JOBS = (JOBS["put"], JOBS["get"])


def read_members(cluster: SecuredCluster) -> list[int]:
    """The CPU time of each member of etcd, or of each event loop of Ostraka."""
    used = cpu_us if cluster.system.name == ETCD else main_thread_cpu_us
    return [used(node.pid) for node in cluster.nodes]


def busiest_us(clusters: Sequence[SecuredCluster], driver: Driver, job: Job, slices: int) -> list[list[float]]:
    """For each cluster, the microseconds per call of its busiest member in each slice."""
    return [list(map(max, samples)) for samples in measure(clusters, driver, job, slices, read_members)]


def start(stack: ExitStack, system: System, driver: Driver, jobs: Iterable[Job]) -> SecuredCluster:
    """A new cluster with the keys of these jobs."""
    cluster = stack.enter_context(SecuredCluster(in_batch_mode(system)))
    for data in dict.fromkeys(Data(job.prefix, job.keys, job.size) for job in jobs):
        data.store(cluster.as_application(driver), cluster.nodes)
    return cluster


def compare_with_etcd(others: Sequence[Build], driver: Driver, jobs: Sequence[Job], slices: int) -> None:
    systems = [find_etcd(), find_ostraka(), *[other.system for other in others]]
    other_lines: list[list[str]] = [[] for _ in others]
    with ExitStack() as stack:
        clusters = [start(stack, system, driver, jobs) for system in systems]
        version = systems[0].version
        print(f"| request, callers | etcd {version}, µs | loop of Ostraka, µs | etcd ÷ loop (lowest..highest) |")
        print("|---|---:|---:|---:|")
        for job in jobs:
            name = f"{job.name}, {job.callers}"
            etcd, ours, *other_loops = busiest_us(clusters, driver, job, slices)
            print(f"| {name} | {median(etcd):,.0f} | {median(ours):,.1f} | {ratio_cell(etcd, ours)} |", flush=True)
            for lines, loop in zip(other_lines, other_loops, strict=True):
                ratios = f"{ratio_cell(etcd, loop)} | {ratio_cell(ours, loop, 2)}"
                lines.append(f"| {name} | {median(loop):,.1f} | {ratios} |")
    for other, lines in zip(others, other_lines, strict=True):
        head = "| request, callers | its loop, µs | etcd ÷ its loop | present loop ÷ its loop |"
        print(f"\nOstraka {other}:", head, *lines, sep="\n  ")


def compare_with_source(source: System, driver: Driver, jobs: Sequence[Job], slices: int) -> None:
    with ExitStack() as stack:
        clusters = [start(stack, system, driver, jobs) for system in (find_ostraka(), source)]
        print("\n| request, callers | uncompiled loop ÷ compiled loop (lowest..highest) |")
        print("|---|---:|")
        for job in jobs:
            compiled, uncompiled = busiest_us(clusters, driver, job, slices)
            print(f"| {job.name}, {job.callers} | {ratio_cell(uncompiled, compiled)} |", flush=True)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=JOBS, default=list(JOBS))
    add_beside_option(parser)
    parser.add_argument("--slices", type=positive_int, default=7)
    options = parser.parse_args()
    jobs = [JOBS[name] for name in options.only]
    driver = Driver(build(), 0, 0)
    compare_with_etcd(list(map(find_build, options.beside)), driver, jobs, options.slices)
    source = find_source()
    uncompiled_jobs = [job for job in jobs if job in UNCOMPILED_JOBS]
    if source is not None and uncompiled_jobs:
        compare_with_source(source, driver, uncompiled_jobs, options.slices)
