"""A program may read the files of its own directory, although that cancels all POSIX locks that it has on them."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.stores import HAS_ROCKSDB, prefix_for, store_of

pytestmark = [pytest.mark.slow, pytest.mark.real("locks between processes")]

PROGRAM = """
import shutil, subprocess, sys
import ostraka

def run(*arguments):
    return subprocess.run([sys.executable, "-m", "ostraka", *arguments], capture_output=True, text=True, timeout=120)

with ostraka.connect("./data", timeout=60) as db:
    for number in range(3):
        db.put(f"k{number}", "v" * 100_000)
        shutil.make_archive("archive", "tar", "data")
        saved = run("backup", "save", f"saved-{number}", "--endpoints", "./data")
        assert saved.returncode == 0, saved.stderr
    shutil.make_archive("archive", "tar", "data")
    second = subprocess.run([sys.executable, "-c", sys.argv[1]], capture_output=True, text=True, timeout=120)
    assert "DirectoryInUse" in second.stderr, second.stderr
    assert db.get("k0").value == b"v" * 100_000
"""
SECOND_OWNER = """
from pathlib import Path
from ostraka.storage.read_only import keep_stopped
keep_stopped(Path("data"))
"""


@pytest.mark.parametrize("store", ["SQLite", *["RocksDB"] * HAS_ROCKSDB])
def test_a_program_that_archives_its_directory_survives_backups_and_stays_the_owner(tmp_path, store):
    command = [*prefix_for(store), sys.executable, "-c", PROGRAM, SECOND_OWNER]
    program = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=600, check=False)
    assert program.returncode == 0, program.stderr
    assert store_of(tmp_path / "data") == store
