"""A few seconds of `make soak`, which runs real clusters in network namespaces and partitions them."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


def test_a_short_soak_finds_no_error() -> None:
    """Two faults, and then a check of all replies to clients."""
    command = [sys.executable, "-m", "tests.soak", "--rounds", "2", "--clients", "2"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0 and "no violation" in done.stdout, done.stdout + done.stderr
