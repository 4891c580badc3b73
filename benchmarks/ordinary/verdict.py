"""Decides whether a load has become worse."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from benchmarks.harness.jobs import JobResult

MAX_RATIO = 1.5
MAX_SLOWDOWN = 10  # Of a job's median. Latencies vary much more than costs.
# Smaller differences than these can come from timers and other programs alone.
CPU_NOISE = 0.1  # Seconds.
LATENCY_NOISE = 0.1  # Seconds.
WRITE_NOISE = 500_000  # Bytes.


@dataclass(frozen=True)
class Run:
    """The costs of one load on one build, and the results of its jobs."""

    cpu: float  # Seconds.
    written: int  # Bytes.
    jobs: Mapping[str, JobResult] = field(default_factory=dict)

    def failed_calls(self, job: str) -> int:
        return sum(self.jobs[job].errors.values())

    def __str__(self) -> str:
        jobs = "".join(f"\n    {name}: {result}" for name, result in self.jobs.items())
        return f"{self.cpu:.2f} s of CPU time, {self.written / 1e6:.2f} MB written{jobs}"


def regressions(old: Run, new: Run) -> list[str]:
    """A sentence for each figure that is worse in the new run."""
    found = [
        f"{job}: {new.failed_calls(job)} calls failed instead of {old.failed_calls(job)}"
        for job in new.jobs
        if new.failed_calls(job) > MAX_RATIO * old.failed_calls(job)
    ]
    if any(new.failed_calls(job) < old.failed_calls(job) for job in new.jobs):
        return found  # The old build has left out work, so its costs are no measure.
    if new.cpu >= max(MAX_RATIO * old.cpu, old.cpu + CPU_NOISE):
        found.append(f"{new.cpu:.2f} s of CPU time instead of {old.cpu:.2f}")
    if new.written >= max(MAX_RATIO * old.written, old.written + WRITE_NOISE):
        found.append(f"{new.written / 1e6:.2f} MB written instead of {old.written / 1e6:.2f}")
    for job, result in new.jobs.items():
        before = old.jobs[job].median
        if result.median >= max(MAX_SLOWDOWN * before, before + LATENCY_NOISE):
            found.append(f"{job}: a median of {1000 * result.median:.0f} ms instead of {1000 * before:.0f}")
    return found


def judge(run_old: Callable[[], Run], run_new: Callable[[], Run]) -> list[str]:
    """The regressions of a load. If the first comparison finds any, two of three comparisons decide."""
    if not regressions(run_old(), run_new()):
        return []
    # The order changes, since a machine that slows down would always count against the later build.
    return regressions(new=run_new(), old=run_old()) or regressions(run_old(), run_new())
