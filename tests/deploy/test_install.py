"""`pip install` gives a package that works outside the checkout."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.real("pip and new interpreters")]


ROOT = Path(__file__).parent.parent.parent


def commit_source(repository: Path) -> None:
    """Make a repository of the source, which may have come without one."""
    shutil.copytree(ROOT / "src", repository / "src", ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    (repository / "tools").mkdir()
    for name in (".gitignore", "LICENSE", "README.md", "tools/hatch_build.py", "pyproject.toml"):
        shutil.copy(ROOT / name, repository / name)
    git = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.org"]
    environment = {"PATH": os.environ["PATH"]}  # Without the user's settings, such as signed commits.
    for words in (["init"], ["add", "."], ["commit", "--message", "Begin"]):
        subprocess.run([*git, *words], cwd=repository, env=environment, check=True)


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_a_git_url_installs_a_complete_package(tmp_path: Path) -> None:
    """All files of the source are in the package, and a command works from another directory."""
    site, repository = tmp_path / "site", tmp_path / "repository"
    commit_source(repository)
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps"]
    pip += ["--build-constraint", str(ROOT / "constraints.txt")]
    subprocess.run([*pip, "--target", str(site), f"git+file://{repository}"], check=True, cwd=tmp_path)
    source = subprocess.run(
        ["git", "ls-files", "src/ostraka"], cwd=repository, capture_output=True, text=True, check=True
    ).stdout
    missing = [path for path in source.split() if not (site / path.removeprefix("src/")).exists()]
    assert not missing, f"the package lacks {missing}"
    script = "import ostraka; print(ostraka.__file__)"
    for command in (["-m", "ostraka", "simulate", "--seeds", "1"], ["-c", script]):
        run = subprocess.run(
            [sys.executable, *command],
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": str(site)},
            capture_output=True,
            text=True,
            check=False,
        )
        assert run.returncode == 0, run.stderr
    assert run.stdout.startswith(str(site))


def test_a_free_threaded_python_runs_all_but_a_member(tmp_path: Path) -> None:
    """`make test-conda` uses a real one."""

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        script = "import sys, sysconfig; sys.modules['rocksdict'] = None; from ostraka.cli.__main__ import main"
        script += "; sysconfig.get_config_vars()['Py_GIL_DISABLED'] = 1; sys.exit(main())"
        command = [sys.executable, "-c", script, *words]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    for words in (("simulate", "--seeds", "1"), ("check", "--help"), ("snapshot", "save", "--help")):
        assert (done := run(*words)).returncode == 0, done.stderr
    server = run("serve", "--listen-client-urls=unix://c", "--advertise-client-urls=unix://c")
    assert server.returncode == 1 and "can't run on a free-threaded Python" in server.stderr
    assert len(server.stderr.splitlines()) == 1 and not list(tmp_path.iterdir())
