"""The rules for all tests: locked versions, no missing program in CI, no changed global state, and virtual time."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests import versions
from tests.mutants.catalogue import CATALOGUES, load

pytestmark = pytest.mark.medium


ROOT = Path(__file__).parent.parent


def test_the_lock_file_has_an_allowed_version_of_each_dependency():
    pins = [line.split()[0].split("==") for line in versions.locked()]
    for wanted in map(Requirement, versions.ranges()):
        found = [version for name, version in pins if name == canonicalize_name(wanted.name)]
        assert found and all(wanted.specifier.contains(each, prereleases=True) for each in found), "run `make lock`"


@pytest.mark.slow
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


def test_the_marker_mutant_selects_the_tests_that_mutants_name_first():
    file = "tests/node/test_lineages.py"
    named = {mutant.tests[0] for mutant in load(*CATALOGUES) if mutant.tests[0].startswith(file)}
    command = [sys.executable, "-m", "pytest", "--collect-only", "-m", "mutant", file]
    printed = subprocess.check_output(command, cwd=ROOT, env={**os.environ, "PYTEST_ADDOPTS": "-v"}, text=True)
    assert named and set(re.findall(r"<Function (\w+)", printed)) == {test.partition("::")[2] for test in named}


LEAKS = """
import os, signal, time
import pytest
from ostraka.client import Client, lease

def state():
    return lease.clock, Client.put, time.sleep, os.getenv("LEAK"), os.getcwd(), signal.getsignal(signal.SIGTERM)

BEFORE = state()

def test_clock(monkeypatch):
    with pytest.MonkeyPatch.context() as ends_earlier:
        ends_earlier.setattr(lease, "clock", int)
        monkeypatch.setattr(lease, "clock", float)

def test_method(): Client.put = print
def test_standard_module(): time.sleep = print
def test_variable(): os.environ["LEAK"] = "1"
def test_directory(tmp_path): os.chdir(tmp_path)
def test_signal(): signal.signal(signal.SIGTERM, print)
def test_proper_patch(monkeypatch): monkeypatch.setattr(lease, "clock", float)
def test_all_is_put_back(): assert state() == BEFORE

@pytest.fixture(scope="module")
def shared(): lease.clock = float
def test_fixture(shared): pass
"""


def test_a_test_that_leaves_global_state_changed_fails_itself(tmp_path):
    (tmp_path / "test_leaks.py").write_text(LEAKS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest"]
    variables = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": ""}
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    blamed = re.findall(r"^(?:ERROR|FAILED) test_leaks.py::test_(\w+)", done.stdout, re.MULTILINE)
    assert blamed == ["clock", "method", "standard_module", "variable", "directory", "signal", "fixture"], done.stdout
    assert "left changed for later tests: ostraka.client.lease.clock" in done.stdout


TIMES = """
import asyncio, time
import pytest
from ostraka.harness.cluster import Cluster

def is_virtual():
    return time.process_time() == 0

def start_server(directory):
    with Cluster(directory, 1, command=["true"]) as cluster:
        cluster.launch(cluster.nodes[0])

async def test_coroutine():
    await asyncio.sleep(3600)
    assert is_virtual()

def test_fixture(virtual_time): assert is_virtual()

@pytest.mark.real("a reason")
async def test_marked(virtual_time, tmp_path):
    assert not is_virtual()
    start_server(tmp_path)

@pytest.mark.real
def test_no_reason(): pass

def test_unmarked_server(tmp_path): start_server(tmp_path)
async def test_unmarked_process(): __import__("subprocess").run("true")
"""


@pytest.mark.slow
def test_a_test_is_virtual_unless_it_says_why_not(tmp_path):
    (tmp_path / "test_times.py").write_text(TIMES)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-o", "markers=real", "--timeout=100"]
    variables = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": "", "OSTRAKA_TEST_REAL": "", "COLUMNS": "300"}
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    blamed = re.findall(r"^(?:ERROR|FAILED) test_times.py::test_(\w+) - .*pytest.mark.real", done.stdout, re.MULTILINE)
    assert blamed == ["unmarked_server", "unmarked_process", "no_reason"] and "3 passed" in done.stdout, done.stdout
