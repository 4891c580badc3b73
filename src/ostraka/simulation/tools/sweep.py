"""Execution of scenarios: a single run, or a sweep over many seeds."""

from __future__ import annotations

import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from ostraka.consensus.engines import find_engine
from ostraka.loading import load
from ostraka.model.ids import Instant
from ostraka.simulation.cluster.world import WORKLOADS, SeedFailed, World
from ostraka.simulation.faults.fault_plan import PlannedFault, parse_fault
from ostraka.simulation.faults.interventions import parse_all
from ostraka.simulation.scenario import Scenario
from ostraka.simulation.trace import Sink
from ostraka.simulation.workloads.registers import Undecided

CHUNK_SECONDS: Final = 2.0
"""Target duration of one chunk of seeds, in real time.

It is much longer than the overhead of passing a chunk to a worker.
"""


class Result(msgspec.Struct, frozen=True):
    """The result of a run."""

    scenario: Scenario
    holds: bool | None  # True: all checks passed. None: a check could not be completed.
    why: str  # The failed check. "": no check has failed.
    counts: dict[str, int]  # Counts of notable events, by kind, for the report.
    events: int
    ended: Instant
    faults: tuple[PlannedFault, ...]  # All faults of the run.
    occurrences: tuple[int, ...]
    nodes: int  # Number of nodes at the start.
    where: str = ""  # The line of code that raised the error. "": the run has not failed.
    report: str = ""  # The traceback of the error. "": the run has not failed.


def world_of(scenario: Scenario, sink: Sink | None = None) -> World:
    """Create the simulated cluster of a scenario. Raises ValueError if the scenario is invalid."""
    parse_all(scenario.interventions)
    own = scenario.workload not in WORKLOADS
    return World(
        scenario.seed,
        consensus=find_engine(scenario.engine),
        nodes=scenario.nodes,
        clients=scenario.clients,
        calls=scenario.calls,
        left_out=scenario.left_out,
        data_nodes=scenario.data_nodes,
        zones=scenario.zones,
        faults=None if scenario.faults is None else [parse_fault(fault) for fault in scenario.faults],
        workload=_own_workload(scenario.workload) if own else scenario.workload,
        sink=sink,
        interventions=scenario.interventions,
    )


def _own_workload(name: str) -> Any:
    if ":" not in name:
        raise ValueError(
            f"there is no workload {name!r}; there are {', '.join(WORKLOADS)}, and your own as module:name"
        )
    return load(name, "workload")


def run(scenario: Scenario, sink: Sink | None = None) -> Result:
    """Run one scenario to its end. Raises ValueError if the scenario is invalid."""
    world = world_of(scenario, sink)
    holds: bool | None = True
    why = where = report = ""
    nodes = len(world.nodes)
    try:
        world.run(scenario.fault_duration)
    except SeedFailed as failure:
        cause = failure.__cause__
        assert cause is not None, "`World.run` sets the cause"
        holds, why, where = False, failure.what, _failing_line(cause)
        report = "".join(traceback.format_exception(cause))
    except Undecided as doubt:
        holds, why = None, str(doubt)
    faults = tuple(PlannedFault(type(fault), fault.strength, fault.selected) for fault in world.faults)
    occurrences = tuple(fault.occurrences for fault in world.faults)
    seen = dict(world.counts)
    return Result(scenario, holds, why, seen, world.events, world.now, faults, occurrences, nodes, where, report)


def _failing_line(error: BaseException) -> str:
    """The line of code that raised the error. For a timeout, the line that called `wait_until` comes first."""
    frames = traceback.extract_tb(error.__traceback__)
    lines = [f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames]
    return " ".join(lines[-2:]) if frames[-1].name == "wait_until" else lines[-1]


class Chunk(NamedTuple):
    """The results of one chunk of seeds."""

    results: list[Result]
    seconds: float  # Duration in real time.


def run_chunk(scenario: Scenario, first: int, end: int) -> Chunk:
    """Run a scenario with each of these seeds, one after the other. Workers call this."""
    begun = time.perf_counter()
    results = [run(msgspec.structs.replace(scenario, seed=seed)) for seed in range(first, end)]
    return Chunk(results, time.perf_counter() - begun)


class Workers(NamedTuple):
    """The workers that execute a sweep: see `job_runners`."""

    submit: Callable[[Scenario, int, int], Future[Chunk]]  # Calls `run_chunk` in a worker.
    number: int


def sweep(scenario: Scenario, seeds: range, workers: Workers) -> Iterator[Chunk]:
    """Run a scenario with many seeds, on all workers. Yields the chunks as they finish, in any order."""
    next_seed, size = seeds.start, 1
    under_way: set[Future[Chunk]] = set()
    while next_seed < seeds.stop or under_way:
        # One chunk more than workers is submitted, so that no worker is idle.
        while next_seed < seeds.stop and len(under_way) < workers.number + 1:
            end = min(next_seed + size, seeds.stop)
            under_way.add(workers.submit(scenario, next_seed, end))
            next_seed = end
        done, under_way = wait(under_way, return_when=FIRST_COMPLETED)
        for future in done:
            chunk = future.result()
            seconds_per_seed = chunk.seconds / len(chunk.results)
            # Small last chunks let all workers end at about the same time.
            max_size = max(1, (seeds.stop - next_seed) // (2 * workers.number))
            size = max(1, min(4 * size, int(CHUNK_SECONDS / seconds_per_seed), max_size))
            yield chunk
