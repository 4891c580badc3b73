"""`ostraka simulate`: output and exit codes."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from ostraka.cli.__main__ import main
from ostraka.simulation.cluster.world import WORKLOADS, World
from ostraka.simulation.workloads.registers import Registers, Undecided

pytestmark = pytest.mark.medium


SHORT_RUN = ("--minutes", "0.005", "--nodes", "3")


class FailsForOddSeeds(Registers):
    """A workload whose check fails if the seed is odd."""

    def __init__(self, world: World, rng: object) -> None:
        super().__init__(world, world.rng("workload"), 2, 1, 100, 2_000_000)
        self.seed = world.seed

    def verdict(self) -> None:
        if self.seed % 2:
            raise AssertionError(f"the check fails for seed {self.seed}")


def test_the_standard_output_depends_only_on_the_seed(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["simulate", "--seed", "7", *SHORT_RUN]) == 0
    first = capsys.readouterr()
    assert first.out.startswith("seed 7: all checks pass\n") and "virtual seconds" in first.err
    assert main(["simulate", "--seed", "7", *SHORT_RUN]) == 0
    assert capsys.readouterr().out == first.out


@pytest.mark.slow
def test_a_failed_run_prints_the_command_that_repeats_it(capsys: pytest.CaptureFixture[str]) -> None:
    failing = ("--workload", f"{__name__}:FailsForOddSeeds", "--faults", "crashes:1,torn-writes")
    assert main(["simulate", "--seed", "3", *SHORT_RUN, *failing]) == 1
    first = capsys.readouterr().out
    assert "seed 3: FAILED after" in first and "the check fails for seed 3" in first
    command = first.splitlines()[-1]
    assert main(shlex.split(command)[1:]) == 1
    assert capsys.readouterr().out == first


@pytest.mark.slow
def test_a_sweep_prints_each_failed_seed_and_its_command(capsys: pytest.CaptureFixture[str]) -> None:
    failing = ("--workload", f"{__name__}:FailsForOddSeeds", "--jobs", "2")
    assert main(["simulate", "--seed", "10", "--seeds", "4", *SHORT_RUN, *failing]) == 1
    shown = capsys.readouterr().out
    assert shown.startswith("seed 11: FAILED") and shown.splitlines()[4] == "seeds 10 to 13: 2 of 4 runs failed"
    assert len(shown.splitlines()) == 6, "counters are shown only on request"
    assert f"    ostraka simulate --seed 13 --workload {__name__}:FailsForOddSeeds --nodes 3 --minutes 0.005\n" in shown


def test_an_incomplete_check_has_its_own_exit_code(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    class Undecidable(FailsForOddSeeds):
        def verdict(self) -> None:
            raise Undecided("too many orders")

    monkeypatch.setitem(WORKLOADS, "undecidable", Undecidable)
    assert main(["simulate", *SHORT_RUN, "--workload", "undecidable"]) == 2
    assert "a check was not completed, " in capsys.readouterr().out


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--engine", "zab"], "there is no engine 'zab'; there are raft, multipaxos"),
        (["--workload", "tests:Nothing"], "can't load the workload tests:Nothing"),
        (["--faults", "crashes:9"], "there is no fault 'crashes:9'; there are losses, "),
    ],
)
def test_an_error_about_an_unknown_name_lists_the_known_names(
    capsys: pytest.CaptureFixture[str], words: list[str], message: str
) -> None:
    assert main(["simulate", *words]) == 2
    assert message in capsys.readouterr().err


def test_no_option_is_silently_ignored(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    with pytest.raises(SystemExit):
        main(["simulate", "--seed", "1", "--view", "--html", str(tmp_path / "run.html")])
    assert "leave out --trace, --html" in capsys.readouterr().err


@pytest.mark.slow
def test_shrink_prints_a_file_that_repeats_the_failure(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert main(["simulate", "--seed", "3", *SHORT_RUN, "--workload", f"{__name__}:FailsForOddSeeds", "--shrink"]) == 1
    file = tmp_path / "smallest.yaml"
    file.write_text(capsys.readouterr().out)
    assert "faults: []" in file.read_text()
    assert main(["simulate", str(file)]) == 1
    assert "the check fails for seed 3" in capsys.readouterr().out
    assert main(["simulate", str(file), "--seed", "2"]) == 0  # Options override the values in the file.
