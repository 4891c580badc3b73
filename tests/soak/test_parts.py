"""The program behind `make soak`."""

import random
import re
import subprocess
from importlib.util import find_spec

import pytest

from ostraka.simulation.cluster.world import WORKLOADS
from tests.soak.new_seeds import draw_options
from tests.soak.parts import PARTS, RELEASE_CHECK, main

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


def test_new_seeds_are_drawn_for_every_workload():
    dice = random.Random(0)
    assert {word for _ in range(1000) for word in draw_options(dice)} >= {*WORKLOADS, "pbft", "--data-nodes"}
