"""Type checkers accept the right calls of replicated objects, and reject each wrong one."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import ostraka
from ostraka.errors import ConfigurationError
from tests.embed.typed_calls import Hall, in_threads

CALLS = Path(__file__).with_name("typed_calls.py")


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("node"), reason="pyright needs Node.js")
@pytest.mark.real("pyright")
def test_pyright_rejects_exactly_the_wrong_calls(monkeypatch, tmp_path):
    """`make check` gives the same file to mypy, which reports each comment that ignores no error."""
    monkeypatch.setenv("PYRIGHT_PYTHON_IGNORE_WARNINGS", "1")  # Otherwise it looks for a newer version.
    (tmp_path / "calls.py").write_text(CALLS.read_text().replace("type: ignore", ""))
    command = [sys.executable, "-m", "pyright", "--pythonpath", sys.executable, tmp_path / "calls.py"]
    output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    wrong = {number for number, line in enumerate(CALLS.read_text().splitlines(), 1) if "type: ignore" in line}
    assert {int(each) for each in re.findall(r":(\d+):\d+ - error", output)} == wrong, output


def test_marked_methods_can_be_called(tmp_path):
    assert in_threads(tmp_path) == "ann"
    assert Hall().book(1, "bob")


@pytest.mark.parametrize(("right", "other"), [(ostraka, ostraka.blocking), (ostraka.blocking, ostraka)])
def test_a_node_names_the_remedy_for_a_wrong_object(right, other):
    for wrong in (Hall, Hall(), other.replicate(Hall)):
        with pytest.raises(ConfigurationError, match=r"pass the result of ostraka\.(blocking\.)?replicate"):
            right.Node(wrong)
