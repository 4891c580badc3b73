"""The CPU time of a call in the members' event loops. Secured clusters take turns, with short slices of one job."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from statistics import median

from benchmarks.harness.cluster import System
from benchmarks.harness.driver import Driver
from benchmarks.harness.jobs import Job, repeatable
from benchmarks.harness.secured import SecuredCluster

SETTLE_TIME = 0.05  # Seconds after a slice, in which the followers apply its last entries.
CHANGED_ONE_IN = 40  # Keys. So many change before each slice of a walk.
CHANGES_PER_TXN = 25

Meter = Callable[[SecuredCluster], Sequence[int]]
"""Reads some CPU times of a cluster, in microseconds."""


def in_batch_mode(system: System) -> System:
    """With SCHED_BATCH, a message does not interrupt its sender, as on separate machines."""
    return replace(system, command=("chrt", "--batch", "0", *system.command))


def measure(
    clusters: Sequence[SecuredCluster], driver: Driver, job: Job, slices: int, meter: Meter
) -> list[list[list[float]]]:
    """For each cluster and each slice, the meter's microseconds per call. An additional slice warms up."""
    with ExitStack() as stack:
        runs = [stack.enter_context(_slices_of(cluster, driver, job, meter)) for cluster in clusters]
        rounds = [[run() for run in runs] for _ in range(1 + slices)]
    return [list(samples) for samples in zip(*rounds[1:], strict=True)]


@contextmanager
def _slices_of(cluster: SecuredCluster, driver: Driver, job: Job, meter: Meter) -> Iterator[Callable[[], list[float]]]:
    """A function that measures one slice. Before a walk, it changes keys, so that no page comes from a cache."""

    def run_slice() -> list[float]:
        if change_keys is not None:
            change_keys()
            time.sleep(SETTLE_TIME)
        before = meter(cluster)
        run_job()
        time.sleep(SETTLE_TIME)
        return [(now - then) / job.count for now, then in zip(meter(cluster), before, strict=True)]

    driver = cluster.as_application(driver)
    with ExitStack() as stack:
        run_job = stack.enter_context(repeatable(driver, cluster.nodes, job))
        change_keys = None
        if job.call == "walk":
            count = job.keys // CHANGED_ONE_IN // CHANGES_PER_TXN
            changes = Job("changes", "scatter", count, job.prefix, job.keys, job.size, batch=CHANGES_PER_TXN)
            change_keys = stack.enter_context(repeatable(driver, cluster.nodes, changes))
        yield run_slice


def ratio_cell(dividends: Sequence[float], divisors: Sequence[float], digits: int = 1) -> str:
    """The median of the ratios of all slices, with the lowest and the highest."""
    ratios = [dividend / divisor for dividend, divisor in zip(dividends, divisors, strict=True)]
    return f"{median(ratios):.{digits}f} ({min(ratios):.{digits}f}..{max(ratios):.{digits}f})"
