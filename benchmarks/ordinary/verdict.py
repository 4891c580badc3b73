"""Decides whether a load has become worse."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from benchmarks.harness.jobs import JobResult

MAX_RATIO = 1.5
DEARER_RATIO = 1.2  # A load whose costs have grown by this factor is listed.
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


@dataclass(frozen=True)
class Verdict:
    """The differences between the new build and an old one."""

    failures: list[str]
    dearer: list[str] = field(default_factory=list)  # These don't fail the load.


Comparison = tuple[Run, Run]
"""The runs of an old build and of the new one, one after the other."""


def regressions(old: Run, new: Run) -> list[str]:
    """A sentence for each figure that is much worse in the new run."""
    problems = [
        f"{job}: {new.failed_calls(job)} calls failed instead of {old.failed_calls(job)}"
        for job in new.jobs
        if new.failed_calls(job) > MAX_RATIO * old.failed_calls(job)
    ]
    if _has_left_out_work(old, new):
        return problems
    problems += higher_costs(old, new, MAX_RATIO)
    for job, result in new.jobs.items():
        before = old.jobs[job].median
        if result.median >= max(MAX_SLOWDOWN * before, before + LATENCY_NOISE):
            problems.append(f"{job}: a median of {1000 * result.median:.0f} ms instead of {1000 * before:.0f}")
    return problems


def higher_costs(old: Run, new: Run, ratio: float = DEARER_RATIO) -> list[str]:
    """A sentence for each cost that has grown by this factor."""
    if _has_left_out_work(old, new):
        return []
    problems = []
    if new.cpu >= max(ratio * old.cpu, old.cpu + CPU_NOISE):
        problems.append(f"{new.cpu:.2f} s of CPU time instead of {old.cpu:.2f}")
    if new.written >= max(ratio * old.written, old.written + WRITE_NOISE):
        problems.append(f"{new.written / 1e6:.2f} MB written instead of {old.written / 1e6:.2f}")
    return problems


def _has_left_out_work(old: Run, new: Run) -> bool:
    """True if the old build has completed fewer calls, so that its costs are no measure."""
    return any(new.failed_calls(job) < old.failed_calls(job) for job in new.jobs)


def reach_verdict(comparison: Callable[[int], Comparison]) -> Verdict:
    """`comparison` measures the first (0), second or third one. It is called once for each one that is needed."""
    made: dict[int, Comparison] = {}

    def compared(number: int) -> Comparison:
        if number not in made:
            made[number] = comparison(number)
        return made[number]

    def confirmed(find: Callable[[Run, Run], list[str]]) -> list[str]:
        """If the first comparison finds something, two of three decide."""
        return find(*compared(0)) and (find(*compared(1)) or find(*compared(2)))

    failures = confirmed(regressions)
    dearer = confirmed(higher_costs)
    return Verdict(failures or _new_errors(list(made.values())), dearer)


def _new_errors(comparisons: Sequence[Comparison]) -> list[str]:
    """The jobs that had an error in any run of the new build, and in none of the old one. A rare error counts, too."""
    problems = []
    for job in comparisons[0][1].jobs:
        failed = sum(new.failed_calls(job) for _, new in comparisons)
        if failed and not any(old.failed_calls(job) for old, _ in comparisons):
            problems.append(f"{job}: {failed} calls failed in {len(comparisons)} runs instead of 0")
    return problems
