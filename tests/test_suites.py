"""`make test` runs the files and folders in quick.txt, and `make test-slow` all others."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
QUICK = [ROOT / line for line in (ROOT / "tests/quick.txt").read_text().split()]
TEST_THE_TESTS = {"mutants", "soak"}  # These folders belong to no part of the product.


def test_the_quick_suite_has_tests_of_every_part():
    assert [path for path in QUICK if not path.exists()] == []
    files = list((ROOT / "tests").rglob("test_*.py"))
    covered = {file.parent for file in files if {file, *file.parents}.intersection(QUICK)}
    assert {file.parent.name for file in files if file.parent not in covered} <= TEST_THE_TESTS


def test_the_tests_that_the_compiled_build_skips_are_listed(tmp_path):
    (tmp_path / "test_skips.py").write_text(
        "import pytest\n"
        "def test_patch(): pytest.skip('replaces a part of what is compiled')\n"
        "def test_shell(): pytest.skip('fish is not installed')\n"
    )
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-n", "1", "--list-source-only=list"]
    subprocess.run(command, cwd=tmp_path, env={**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": ""}, check=True)
    assert (tmp_path / "list").read_text() == "test_skips.py::test_patch\n"


@pytest.mark.parametrize(("ci", "summary"), [("", "3 skipped"), ("true", "1 failed, 1 skipped, 1 error")])
def test_a_missing_program_is_a_failure_only_in_ci(tmp_path, ci, summary):
    (tmp_path / "test_skips.py").write_text(
        "import pytest\n"
        "def test_browser(): pytest.skip('Chromium is not installed')\n"
        "def test_shell(): pytest.skip('fish is not installed')\n"
        "@pytest.mark.skip(reason='nginx is not installed')\n"
        "def test_proxy(): pass\n"
    )
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest"]
    variables = {**os.environ, "CI": ci, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": ""}
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert summary in done.stdout, done.stdout + done.stderr
