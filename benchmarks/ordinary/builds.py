"""Finds or installs the builds of Ostraka that are compared."""

from __future__ import annotations

import argparse
import os
import subprocess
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

    @property
    def system(self) -> System:
        return System(OSTRAKA, self.version, (str(self.python), "-P", "-m", "ostraka.cli", "serve"))

    def __str__(self) -> str:
        return f"{self.version}, {'compiled' if self.is_compiled else 'not compiled'}, in {self.python.parents[1]}"


def add_beside_option(parser: argparse.ArgumentParser) -> None:
    """Print the figures of these builds indented. `make figures` then leaves them out of the manual."""
    parser.add_argument(
        "--beside",
        nargs="+",
        default=os.environ.get("BENCH_BESIDE", "").split(),
        metavar="BUILD",
        help="further builds: `ostraka` programs, commits, or `last`; by default those in BENCH_BESIDE",
    )


def find_build(name: str) -> Build:
    """`name`: a program in a virtual environment, a commit, or `last` for the last release. Raises Missing."""
    python = Path(name).absolute().with_name("python") if Path(name).is_file() else _install(name)
    script = "import ostraka; print(ostraka.__version__, ostraka.is_compiled())"
    try:
        version, is_compiled = subprocess.check_output([python, "-P", "-c", script], text=True).split()
    except (OSError, subprocess.CalledProcessError):
        raise Missing(f"{python} can't run Ostraka: give the `ostraka` program of a virtual environment") from None
    return Build(python, version, is_compiled == "True")


def _install(name: str) -> Path:
    commit = releases.hash_of(releases.commit_of(name))
    if commit is None:
        raise Missing(f"{name} is neither a program nor a commit of this clone: check it, or fetch the whole history")
    progress(f"Installing {commit}, unless it is in build/ already.")
    return releases.install(commit, compiled=ostraka.is_compiled())
