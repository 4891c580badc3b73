"""The releases, whose programs and data must keep working. Their files come from git's history."""

import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
RELEASES = ("5ef2a39", "76601742")
BLOCK = re.compile(r"```python\n(.*?)```", re.DOTALL)


def git(*arguments):
    done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=False)
    assert done.returncode == 0, f"{done.stderr.decode()}This test needs git's whole history: git fetch --unshallow"
    return done.stdout


def read(release, path):
    """The text of a file in a release; empty if the release does not have it."""
    return git("show", f"{release}:{path}").decode() if git("ls-tree", release, path) else ""


def check_out(release, directory, *paths):
    """Write these files and folders of a release, or all, into a directory."""
    subprocess.run(["tar", "-x", "-C", directory], input=git("archive", release, *paths), check=True)
    return directory
