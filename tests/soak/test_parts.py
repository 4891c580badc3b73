"""The program behind `make soak`."""

import re
import subprocess
from importlib.util import find_spec

import pytest

from tests.soak.parts import PARTS, main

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
    scripts = "\n".join(PARTS.values())
    subprocess.run(["bash", "-nc", scripts], check=True)
    modules = re.findall(r"python -m (tests\S+)", scripts)
    assert modules and all(map(find_spec, modules))
