"""The program behind `make soak`."""

import random
import re
import subprocess
from importlib.util import find_spec
from pathlib import Path

import pytest

from ostraka.simulation.cluster.world import WORKLOADS
from tests.soak.new_seeds import draw_options
from tests.soak.parts import PARTS, RELEASE_CHECK, main

ROOT = Path(__file__).parents[2]
SCRIPTS = {"first": "echo the reason; (exit 3)\necho too far", "second": "python -c 'import ostraka'"}


def test_a_failure_ends_only_its_part(tmp_path, capsys):
    assert main([], SCRIPTS, tmp_path) == 1
    progress, table = capsys.readouterr().out.split("\n\n")
    assert "the reason" in progress and "too far" not in (tmp_path / "first.log").read_text()
    rows = [line.split()[:2] for line in table.splitlines()]
    assert rows == [["part", "result"], ["first", "FAILED"], ["second", "passed"]]


def test_parts_are_chosen_by_name(tmp_path, capsys):
    with pytest.raises(SystemExit):
        main(["first", "third"], SCRIPTS, tmp_path)
    assert "there is no part third: choose from first, second" in capsys.readouterr().err
    assert main(["second"], SCRIPTS, tmp_path) == 0
    assert [log.name for log in tmp_path.iterdir()] == ["second.log"]


def test_the_parts_are_valid_scripts_whose_modules_exist():
    scripts = "\n".join([*PARTS.values(), *RELEASE_CHECK.values()])
    subprocess.run(["bash", "-nc", scripts], check=True)
    modules = re.findall(r"python -m (tests\S+)", scripts)
    assert modules and all(map(find_spec, modules))


def test_one_part_runs_all_tests_with_their_repetitions():
    command = PARTS["repetitions"].splitlines()[-1]
    assert re.fullmatch(r"OSTRAKA_SEEDS=\d+ pytest( (-n|--dist|--timeout) \w+)* \$TESTS", command)


def test_a_part_or_a_target_names_each_file_whose_tests_pytest_does_not_collect():
    commands = "\n".join([*PARTS.values(), (ROOT / "Makefile").read_text()])
    named = {path for pattern in re.findall(r"tests/soak/\S+\.py", commands) for path in ROOT.glob(pattern)}
    files = [path for path in (ROOT / "tests/soak").rglob("*.py") if not path.name.startswith("test_")]
    with_tests = {path for path in files if re.search(r"^(async )?def test_", path.read_text(), re.MULTILINE)}
    assert with_tests and with_tests <= named


def test_new_seeds_are_drawn_for_every_workload():
    rng = random.Random(0)
    assert {word for _ in range(1000) for word in draw_options(rng)} >= {*WORKLOADS, "pbft", "--data-nodes"}
