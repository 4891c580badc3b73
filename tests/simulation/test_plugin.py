"""Tests of the pytest plugin, and of the examples that use it."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

import forgetful
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.workloads.own_machine import OwnMachine
from tickets import Tickets

TEST = """
def test_it(ostraka_world):
    world = ostraka_world(nodes=1, faults=[])
    world.run(10_000_000)
    assert world.seed != 2, "two is odd"
"""


def run_pytest(folder: Path, *words: str) -> tuple[int, str]:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *words], cwd=folder, capture_output=True, text=True, check=False
    )
    return done.returncode, done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.real("pytest's own process")
def test_a_failure_shows_its_seed_and_the_command_that_repeats_it(tmp_path: Path) -> None:
    (tmp_path / "test_mine.py").write_text(TEST)
    code, said = run_pytest(tmp_path, "--ostraka-seeds", "3", "--ostraka-html", "pages")
    assert code == 1 and "1 failed, 2 passed" in said, said
    command = re.search(r"2; to run it again:\n +pytest (.*)", said)
    assert command is not None, said
    assert "<title>Seed 2: raft" in (tmp_path / "pages/test_it[seed2].html").read_text()
    code, said = run_pytest(tmp_path, *shlex.split(command[1]))
    assert code == 1 and "1 failed in" in said, said


def test_a_custom_engine_is_checked() -> None:
    with pytest.raises(SeedFailed, match=r"has voted for|votes for"):
        for seed in range(20):
            World(seed, consensus=forgetful.ENGINE).run()


class Nondeterministic(Tickets):
    """A state machine that is not deterministic."""

    sold = 0

    def step(self, state: dict[str, str], command: list[str]) -> tuple[dict[str, str], object]:
        Nondeterministic.sold += 1
        return state, Nondeterministic.sold


class Oversold(Tickets):
    """A state machine that sells more tickets than there are seats."""

    def step(self, state: dict[str, str], command: list[str]) -> tuple[dict[str, str], object]:
        return state | {str(len(state)): command[1]}, "yours"


@pytest.mark.parametrize(
    ("machine", "why"), [(Nondeterministic, "in a second execution"), (Oversold, "21 tickets for 20 seats")]
)
def test_a_custom_state_machine_is_checked(machine: type[OwnMachine], why: str) -> None:
    with pytest.raises(SeedFailed, match=why):
        World(4, workload=machine, nodes=3, faults=[]).run()
