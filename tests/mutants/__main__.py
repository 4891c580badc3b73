"""`make mutants`: does every slip in the catalogue make its tests fail? Prints a table; exits with 1 if one survives.

python -m tests.mutants                      all of them
python -m tests.mutants votes_twice_in_a_term half_is_a_majority
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from .catalogue import CATALOGUES, ROOT, Mutant, load

DEFAULT_SEEDS = 20
"""Seeds to try with the simulator if the catalogue does not require it to find the mutant. Only for the report."""

TRIAL_CPU_SECONDS = 240
"""The limit for one mutant. A test or a simulation that does not end has found nothing."""

MIX_SEED_CPU_SECONDS = 4
"""Further seconds for each seed of the workload mix, whose runs take longer."""

MAX_SLOWDOWN = 10
"""A trial that only waits is ended after this multiple of its CPU seconds."""


@dataclass
class Verdict:
    """The result of a mutant's trial."""

    mutant: Mutant
    failed: list[str]  # The tests that failed.
    seconds: float
    seed: int | None = None  # The first failing seed.
    tried: int = 0  # The number of seeds tried.
    trouble: str = ""  # The reason if the mutant could not be tried.

    @property
    def survived(self) -> str:
        """The reason why the mutant survived; empty if it was found."""
        if self.trouble:
            return self.trouble
        alive = [test for test in self.mutant.tests if test not in self.failed]
        if alive:
            return "it passes " + ", ".join(alive)
        if self.mutant.seeds and self.tried and self.seed is None:
            return f"the simulator finds nothing in {self.tried} seeds"
        return ""

    @property
    def simulator(self) -> str:
        if self.seed is not None:
            return f"seed {self.seed}"
        return f"not in {self.tried} seeds" if self.tried else "not tried"


def trial(mutant: Mutant, simulator: bool = True) -> Verdict:
    """Apply the mutant, and run its tests and the simulator."""
    began = time.monotonic()
    seeds = (mutant.seeds or DEFAULT_SEEDS) if simulator else 0
    cpu_seconds = TRIAL_CPU_SECONDS + (MIX_SEED_CPU_SECONDS * seeds if mutant.workload == "mix" else 0)
    asked = json.dumps(
        {
            "engine": mutant.engine,
            "workload": mutant.workload,
            "tests": mutant.tests,
            "seeds": seeds,
            "cpu_seconds": cpu_seconds,
            "faults": mutant.faults,
            "size": {"nodes": mutant.nodes, "data_nodes": mutant.data_nodes},
        }
    )
    with tempfile.TemporaryDirectory(prefix="mutant-") as place:
        try:
            mutant.plant(Path(place))
        except (ValueError, SyntaxError, OSError) as error:
            return Verdict(mutant, [], 0, trouble=str(error))
        command = [sys.executable, "-m", "tests.mutants.trial", asked]
        environment = {**os.environ, "PYTHONPATH": place}
        process = subprocess.Popen(
            command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        try:
            said, wrong = process.communicate(timeout=MAX_SLOWDOWN * cpu_seconds)
        except subprocess.TimeoutExpired:
            process.kill()
            said, wrong = process.communicate()
    seconds = time.monotonic() - began
    lines = [line for line in said.splitlines() if line.startswith('{"failed"')]
    if not lines:
        return Verdict(mutant, [], seconds, trouble=f"its trial failed: {(wrong or said)[-1500:] or 'it did not end'}")
    verdict = json.loads(lines[-1])
    if "seed" not in verdict and seeds and mutant.seeds:
        return Verdict(mutant, verdict["failed"], seconds, trouble=f"its simulation did not end: {wrong[-1500:]}")
    if "code" in verdict and not verdict["code"].startswith(place):
        return Verdict(mutant, [], seconds, trouble=f"{verdict['code']} was tried, not the mutated code")
    return Verdict(mutant, verdict["failed"], seconds, verdict.get("seed"), seeds if "seed" in verdict else 0)


def short(test: str) -> str:
    """The name of a test in the table, without its folders."""
    return test.rsplit("/", 1)[-1]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description="Try mutants of the code.")
    parser.add_argument("names", nargs="*", help="which mutants; all if none is named")
    parser.add_argument("--tests", action="store_true", help="run their tests only, not the simulator")
    parser.add_argument("--draw", type=int, metavar="N", help="try only N of them, drawn at random")
    options = parser.parse_args()
    mutants = load(*CATALOGUES)
    unknown = set(options.names) - {mutant.name for mutant in mutants}
    if unknown:
        parser.error(f"no such mutant: {', '.join(sorted(unknown))}")
    chosen = [mutant for mutant in mutants if mutant.name in options.names or not options.names]
    if options.draw:
        chosen = random.sample(chosen, min(options.draw, len(chosen)))
        print("to repeat: python -m tests.mutants", *(mutant.name for mutant in chosen), flush=True)
    began = time.monotonic()
    verdicts = []
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        for verdict in pool.map(partial(trial, simulator=not options.tests), chosen):
            verdicts.append(verdict)
            fate = f"SURVIVES: {verdict.survived}" if verdict.survived else ", ".join(map(short, verdict.failed))
            print(f"{verdict.mutant.name:55} {verdict.seconds:5.1f} s  {verdict.simulator:17} {fate}", flush=True)
    survivors = [verdict.mutant.name for verdict in verdicts if verdict.survived]
    seconds = time.monotonic() - began
    print(f"{len(verdicts)} mutants in {seconds:.0f} s, {len(survivors)} survive {' '.join(survivors)}")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
