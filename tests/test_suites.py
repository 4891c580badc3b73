"""`make test` runs the files and folders in quick.txt, and `make test-slow` all others."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests import versions

ROOT = Path(__file__).parent.parent
QUICK = [ROOT / line for line in (ROOT / "tests/quick.txt").read_text().split()]
TEST_THE_TESTS = {"mutants", "soak"}  # These folders belong to no part of the product.
COUNTED_WHOLE = [ROOT / "tests" / name for name in ("client", "database", "process", "server/process", "simulation")]
"""Folders that need quick tests in only one of their subfolders: others have only slow tests."""
TESTED_BY = {
    "cli/tpcc": "tests/cli/test_bench.py",
    "embed/deploying": "tests/embed/test_node.py",
    "embed/upgrading": "tests/embed/test_node.py",
    "labs/page": "tests/labs/test_labs.py",
    "labs/picture": "tests/labs/test_labs.py",
    "node/group_parts": "tests/node/test_group.py",
    "pages": "tests/labs/test_labs.py",
    "server/assembly": "tests/server/services/test_services.py",
}
"""Folders of the source, and quick tests that use them without naming them."""


def folder_of(file):
    return next((folder for folder in COUNTED_WHOLE if folder in file.parents), file.parent)


def test_the_quick_suite_has_tests_of_every_folder_of_tests():
    assert [path for path in QUICK if not path.exists()] == []
    files = list((ROOT / "tests").rglob("test_*.py"))
    covered = {folder_of(file) for file in files if {file, *file.parents}.intersection(QUICK)}
    assert {file.parent.name for file in files if folder_of(file) not in covered} <= TEST_THE_TESTS


def test_the_quick_suite_tests_every_package_of_the_source_and_its_folders():
    """A quick test has the folder's name in its own path, imports from the folder, or is listed in `TESTED_BY`."""
    files = [file for path in QUICK for file in (path.rglob("test_*.py") if path.is_dir() else [path])]
    assert {ROOT / file for file in TESTED_BY.values()} <= set(files)
    paths = " ".join(str(file.relative_to(ROOT)) for file in files)
    imports = {name for file in files for name in re.findall(r"^from ostraka\.(\S+) import", file.read_text(), re.M)}
    source = ROOT / "src/ostraka"
    folders = [
        file.parent.relative_to(source) for depth in ("*", "*/*") for file in source.glob(f"{depth}/__init__.py")
    ]
    untested = {
        str(folder)
        for folder in folders
        if not re.search(rf"[/_]{folder.name}[/_.]", paths)
        and not any(Path(*name.split(".")).is_relative_to(folder) for name in imports)
    }
    assert untested <= TESTED_BY.keys(), f"add tests of {sorted(untested - TESTED_BY.keys())} to tests/quick.txt"


def test_the_lock_file_has_an_allowed_version_of_each_dependency():
    pins = [line.split()[0].split("==") for line in versions.locked()]
    for wanted in map(Requirement, versions.ranges()):
        found = [version for name, version in pins if name == canonicalize_name(wanted.name)]
        assert found and all(wanted.specifier.contains(each, prereleases=True) for each in found), "run `make lock`"


def test_the_tests_that_the_compiled_build_skips_are_listed(tmp_path):
    (tmp_path / "test_skips.py").write_text(
        "import pytest\n"
        "def test_patch(): pytest.skip('replaces a part of what is compiled')\n"
        "def test_shell(): pytest.skip('fish is not installed')\n"
    )
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-n", "1", "--list-source-only=list"]
    subprocess.run(command, cwd=tmp_path, env={**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": ""}, check=True)
    assert (tmp_path / "list").read_text() == "test_skips.py::test_patch\n"


def test_workers_leave_out_exactly_the_given_files_and_folders(tmp_path):
    (tmp_path / "folder").mkdir()
    for name in ("test_a.py", "test_ab.py", "folder/test_b.py"):
        (tmp_path / name).write_text("def test(): pass\n")
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-n", "1", "-rp"]
    command += ["--leave-out=test_a.py", "--leave-out=folder"]
    variables = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": ""}
    output = subprocess.check_output(command, cwd=tmp_path, env=variables, text=True)
    assert re.findall(r"^PASSED (\S+)", output, re.MULTILINE) == ["test_ab.py::test"]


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
