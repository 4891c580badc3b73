"""`make` finds a Python that can run the server, and CI and the workflows fit the Makefile."""

import re
import shutil
import subprocess
import sys
from itertools import takewhile
from pathlib import Path

import pytest
import yaml
from benchmarks.harness import driver

from ostraka import __version__
from tests.soak.parts import PARTS, RELEASE_CHECK

pytestmark = pytest.mark.medium


ROOT = Path(__file__).parents[2]
MAKE = shutil.which("make")


@pytest.fixture
def project(tmp_path):
    """A folder with the Makefile, whose `bin` is the whole PATH, and has no Python yet."""
    (tmp_path / "bin").mkdir()
    for program in ("sed", "grep", "find", "echo"):
        (tmp_path / "bin" / program).symlink_to(shutil.which(program))
    for name in ("Makefile", "pyproject.toml", "constraints.txt", "src"):
        (tmp_path / name).symlink_to(ROOT / name)
    return tmp_path


def add_python(project, path, version, base=None, is_free_threaded=False):
    """Add a program that answers as this version of Python. `base`: the Python of a virtual environment."""
    file = project / path
    file.parent.mkdir(parents=True, exist_ok=True)
    disguise = (
        f"import ensurepip, sys; sys.version_info = {version}; sys._base_executable = '{project / (base or path)}'"
    )
    disguise += f"; import sysconfig; sysconfig.get_config_vars()['Py_GIL_DISABLED'] = {is_free_threaded}"
    file.write_text(f'#!/bin/sh\nexec {sys.executable} -S -c "{disguise}; $2"\n')
    file.chmod(0o755)
    if base:
        (project / ".venv/.runnable").touch()


def plan_demo(project, *variables):
    command = [MAKE, "--dry-run", "demo", "SYSTEM_PYTHON=", *variables]
    environment = {"PATH": str(project / "bin")}
    return subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)


def python_of_new_venv(project, *variables):
    """The name of the Python with which `make demo` would create .venv; None if it keeps .venv."""
    done = plan_demo(project, *variables)
    assert done.returncode == 0, done.stderr
    found = re.search(r"/([\w.]+) -m venv --clear \.venv", done.stdout)
    assert bool(found) == ("pip install" in done.stdout)
    return found and found[1]


@pytest.mark.parametrize("version", [(3, 10), (3, 15)])
def test_another_python_is_taken_if_python3_is_too_old_or_has_no_rocksdict(project, version):
    add_python(project, "bin/python3", version)
    add_python(project, "bin/python3.12", (3, 12))
    assert python_of_new_venv(project) == "python3.12"


@pytest.mark.parametrize(("name", "version"), [("python3", (3, 15)), ("python3.15", (3, 15)), ("python3", (3, 16))])
def test_a_python_without_rocksdict_is_taken_if_there_is_no_other(project, name, version):
    add_python(project, f"bin/{name}", version)
    assert python_of_new_venv(project) == name


@pytest.mark.parametrize("variables", [[], ["PYTHON=python3"], ["PYTHON=missing"]], ids=str)
@pytest.mark.parametrize(("version", "is_free_threaded"), [((3, 10), False), ((3, 15), True)])
def test_without_a_suitable_python_nothing_is_installed(project, variables, version, is_free_threaded):
    add_python(project, "bin/python3", version, is_free_threaded=is_free_threaded)
    done = plan_demo(project, *variables)
    assert done.returncode == 2 and not done.stdout
    assert "needs Python 3.11 or later" in done.stderr and "uv python install" in done.stderr


def test_a_venv_whose_python_can_not_run_the_server_is_replaced(project):
    add_python(project, "bin/python3.11", (3, 11))
    add_python(project, ".venv/bin/python", (3, 15), base="bin/python3", is_free_threaded=True)
    assert python_of_new_venv(project) == python_of_new_venv(project, "PYTHON=python3.11") == "python3.11"


@pytest.mark.parametrize("version", [(3, 13), (3, 15)])
def test_a_venv_keeps_its_python_until_another_is_named(project, version):
    add_python(project, "bin/python3", (3, 11))
    add_python(project, "elsewhere/python", version)
    add_python(project, ".venv/bin/python", version, base="elsewhere/python")
    assert python_of_new_venv(project) is None
    assert python_of_new_venv(project, "PYTHON=elsewhere/python") is None
    assert python_of_new_venv(project, "PYTHON=python3") == "python3"


def test_the_workflow_has_a_job_for_each_target_of_the_ci_script():
    job = yaml.safe_load((ROOT / ".github/workflows/ci.yaml").read_text())["jobs"]["test"]
    [targets] = re.findall(r"^targets=\((.*)\)", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    assert job["strategy"]["matrix"]["target"] == targets.split()
    assert job["steps"][-1] == {"run": ".ci/run ${{ matrix.target }}"}


def selected_tests(*targets):
    """The commands by which these targets of the Makefile run pytest."""
    printed = subprocess.check_output([MAKE, "--dry-run", *targets], cwd=ROOT, text=True)
    return {line for line in printed.splitlines() if "bin/pytest" in line}


def test_the_nightly_run_and_the_release_check_have_all_tests_of_the_ci_script_and_more():
    [targets] = re.findall(r"^targets=\((.*)\)", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    assert selected_tests("test-all") == selected_tests(*targets.split(), "test-slow", "test-lowest", "test-sqlite")
    job = yaml.safe_load((ROOT / ".github/workflows/nightly.yaml").read_text())["jobs"]["test"]
    assert job["steps"][-1] == {"run": ".ci/run test-all"}
    assert "make test-all" in RELEASE_CHECK.values()


def test_the_scheduled_workflow_names_only_existing_targets_and_parts():
    job = yaml.safe_load((ROOT / ".github/workflows/scheduled.yaml").read_text())["jobs"]["test"]
    runs = job["strategy"]["matrix"]["include"]
    assert {part for run in runs for part in run.get("parts", "").split()} <= PARTS.keys()
    subprocess.run([MAKE, "--dry-run", *(run["target"] for run in runs)], cwd=ROOT, check=True)


def test_the_scheduled_release_check_has_the_go_of_its_load_program():
    steps = yaml.safe_load((ROOT / ".github/workflows/scheduled.yaml").read_text())["jobs"]["test"]["steps"]
    [go] = [step for step in takewhile(lambda step: "run" not in step, steps) if "setup-go" in step.get("uses", "")]
    assert go["if"] == "matrix.target == 'release-check'"
    assert ROOT / go["with"]["go-version-file"] == driver.SOURCE / "go.mod"


def test_the_release_workflow_runs_only_make_targets():
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yaml").read_text())["jobs"].values()
    commands = [step["run"].split() for job in jobs for step in job.get("steps", ()) if "run" in step]
    assert {words[0] for words in commands} == {"make"}
    targets = {word for words in commands for word in words[1:] if "=" not in word}
    assert targets >= {"sdist", "compiled-wheel", "image", "chart", "site"}
    subprocess.run([MAKE, "--dry-run", *targets], cwd=ROOT, check=True)


@pytest.mark.parametrize(("tag", "code"), [(f"v{__version__}", 0), ("v0.0.1", 2), ("", 2)])
def test_a_tag_must_name_the_version(tag, code):
    assert subprocess.call([MAKE, "check-tag", f"TAG={tag}"], cwd=ROOT) == code
