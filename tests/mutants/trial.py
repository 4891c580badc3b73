r"""One mutant's trial, in a process of its own that imports the mutated code: which tests fail, and which seed.

    PYTHONPATH=where/it/was/planted python -m tests.mutants.trial \
        '{"engine": "raft", "workload": "registers", "tests": [...], "seeds": 40, "faults": [], "cpu_seconds": 240}'

The last line of its output is the verdict, as JSON.
"""

from __future__ import annotations

import json
import resource
import sys
from contextlib import redirect_stdout
from io import StringIO
from typing import Any

import pytest

import ostraka
from ostraka.consensus.engines import ENGINES
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.fault_plan import FAULTS_BY_NAME


class Watch:
    """A pytest plugin that records which tests were run and which failed."""

    def __init__(self) -> None:
        self.run: set[str] = set()
        self.failed: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        name = report.nodeid.split("[")[0]
        if name.split("::")[0].endswith(".story"):
            name = name.split("::")[0]
        self.run.add(name)
        if report.failed and "from pytest-timeout" not in report.longreprtext:  # A busy machine causes timeouts, too.
            self.failed.add(name)


def failing(tests: list[str]) -> list[str]:
    """The tests that fail. Raises LookupError if one of them does not exist."""
    if not tests:
        return []  # Without arguments pytest would run all tests.
    watch = Watch()
    options = ["-q", "--assert", "plain", "-p", "no:cacheprovider", "-p", "no:xdist"]
    with redirect_stdout(StringIO()) as said:
        pytest.main([*options, *tests], plugins=[watch])
    missing = [test for test in tests if test not in watch.run]
    if missing:
        raise LookupError(f"not run: {missing}\n{said.getvalue()[-2000:]}")
    return [test for test in tests if test in watch.failed]


def first_failing_seed(engine: str, workload: str, seeds: int, kinds: list[str], size: dict[str, Any]) -> int | None:
    """The first failing seed; None if all succeed."""
    wanted = [FAULTS_BY_NAME[kind] for kind in kinds] or None
    for seed in range(seeds):
        try:
            World(seed, consensus=ENGINES[engine], workload=workload, faults=wanted, **size).run()
        except SeedFailed:
            return seed
    return None


def main() -> None:
    asked: dict[str, Any] = json.loads(sys.argv[1])
    resource.setrlimit(resource.RLIMIT_CPU, (asked["cpu_seconds"],) * 2)  # A busy machine does not use this up.
    failed = failing(asked["tests"])
    sys.stdout.write(json.dumps({"failed": failed}) + "\n")  # Written now, because the simulator may never end.
    sys.stdout.flush()
    seed = first_failing_seed(asked["engine"], asked["workload"], asked["seeds"], asked["faults"], asked["size"])
    sys.stdout.write(json.dumps({"failed": failed, "seed": seed, "code": ostraka.__file__}) + "\n")


if __name__ == "__main__":
    main()
