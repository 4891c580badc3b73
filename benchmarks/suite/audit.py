"""Measures what `--audit-log` costs a member's event loop.

Two single members take turns, one with that flag and one without. The method is that of the benchmark `cores`, with TLS
and an application's user. The benchmark fails if the log has fewer lines than there were writes.
"""

from __future__ import annotations

import tempfile
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks.harness.cluster import DATA
from benchmarks.harness.driver import Driver, LoadFailed, build
from benchmarks.harness.jobs import Job
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.secured import SecuredCluster
from benchmarks.harness.slices import in_batch_mode, measure, ratio_cell
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import main_thread_cpu_us

_puts = partial(Job, "put", "put", prefix="/small/", keys=10_000, size=256, timeout=30)
JOBS = (_puts(500, callers=1, connections=1), _puts(6000, callers=256, connections=2))


def read_loop(cluster: SecuredCluster) -> list[int]:
    return [main_thread_cpu_us(cluster.nodes[0].pid)]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--slices", type=positive_int, default=15)
    slices = parser.parse_args().slices
    system = in_batch_mode(find_ostraka())
    driver = Driver(build(), 0, 0)
    with tempfile.TemporaryDirectory(dir=DATA) as directory:
        log = Path(directory, "audit.log")
        with SecuredCluster(system, 1) as plain, SecuredCluster(system, 1, flags=[f"--audit-log={log}"]) as logging:
            print("| request, callers | loop with the log ÷ without it (lowest..highest) |")
            print("|---|---:|")
            for job in JOBS:
                times = measure([plain, logging], driver, job, slices, read_loop)
                without, with_log = ([loop for [loop] in slices] for slices in times)
                progress(f"{median(without):,.1f} µs without the log, and {median(with_log):,.1f} µs with it")
                print(f"| {job.name}, {job.callers} | {ratio_cell(with_log, without, 2)} |", flush=True)
        if log.read_bytes().count(b'"KV/Put"') < (1 + slices) * sum(job.count for job in JOBS):
            raise LoadFailed("the audit log lacks lines")
