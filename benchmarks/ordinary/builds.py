"""Finds or installs the builds of Ostraka that are compared."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests import releases

import ostraka
from benchmarks.harness.cluster import System
from benchmarks.harness.driver import Missing
from benchmarks.harness.options import progress
from benchmarks.harness.report import OSTRAKA


@dataclass(frozen=True)
class Build:
    python: Path
    version: str
    is_compiled: bool
    source: Path | None = None  # A folder with the package, which replaces the installed one: see `find_uncompiled`.

    @property
    def system(self) -> System:
        return System(OSTRAKA, self.version, (str(self.python), "-P", "-m", "ostraka.cli", "serve"))

    def __str__(self) -> str:
        directory = self.source or self.python.parents[1]
        return f"{self.version}, {'compiled' if self.is_compiled else 'not compiled'}, in {directory}"


def add_beside_option(parser: argparse.ArgumentParser) -> None:
    """Print the figures of these builds indented. `make figures` then leaves them out of the manual."""
    parser.add_argument(
        "--beside",
        nargs="+",
        default=os.environ.get("BENCH_BESIDE", "").split(),
        metavar="BUILD",
        help="additional builds: `ostraka` programs, commits, or `last`; by default those in BENCH_BESIDE",
    )


def find_build(name: str) -> Build:
    """`name`: a program in a virtual environment, a commit, or `last` for the last release. Raises Missing."""
    python = Path(name).absolute().with_name("python") if Path(name).is_file() else _install(name)
    return _describe(python, None)


def find_uncompiled(name: str) -> Build:
    """As `find_build`, but this Python runs a commit's source, or this clone's. It installs nothing. Raises Missing."""
    if name == sys.executable:
        return _describe(Path(sys.executable), releases.ROOT / "src")
    if not Path(name).is_file():
        return _describe(Path(sys.executable), _check_out(name))
    build = find_build(name)
    if build.is_compiled:
        raise Missing(f"{name} is compiled, and some loads need an uncompiled build: give a commit, or omit them")
    return build


def environment_for(source: Path | None) -> dict[str, str] | None:
    """The environment of a process that runs a build with this `source`. None: the current one."""
    return None if source is None else {**os.environ, "PYTHONPATH": str(source)}


def _describe(python: Path, source: Path | None) -> Build:
    command = [python, "-P", "-c", "import ostraka; print(ostraka.__version__, ostraka.is_compiled())"]
    try:
        version, is_compiled = subprocess.check_output(command, env=environment_for(source), text=True).split()
    except (OSError, subprocess.CalledProcessError):
        raise Missing(f"{python} can't run Ostraka: give the `ostraka` program of a virtual environment") from None
    return Build(python, version, is_compiled == "True", source)


def _check_out(name: str) -> Path:
    commit = _commit_of(name)
    directory = releases.ROOT / "build" / f"source-{commit}"
    directory.mkdir(parents=True, exist_ok=True)
    return releases.check_out(commit, directory, "src") / "src"


def _install(name: str) -> Path:
    commit = _commit_of(name)
    progress(f"Installing {commit}, unless it is in build/ already.")
    return releases.install(commit, compiled=ostraka.is_compiled())


def _commit_of(name: str) -> str:
    commit = releases.hash_of(releases.commit_of(name))
    if commit is None:
        raise Missing(f"{name} is neither a program nor a commit of this clone: check it, or fetch the whole history")
    return commit
