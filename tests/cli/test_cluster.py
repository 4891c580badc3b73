"""Free ports for local clusters."""

from __future__ import annotations

import subprocess
import sys

import pytest

from ostraka.harness import cluster

pytestmark = [pytest.mark.medium, pytest.mark.real("processes that compete for real ports")]


SEARCH_PROGRAM = "from ostraka.harness import cluster; print(*cluster._free_below(10_300, 50))"


def test_processes_that_search_ports_concurrently_find_different_ones() -> None:
    ours = cluster._free_below(10_300, 50)
    others = subprocess.run(
        [sys.executable, "-c", SEARCH_PROGRAM], capture_output=True, text=True, check=True
    ).stdout.split()
    assert len(others) == 50
    assert not {str(port) for port in ours} & {*others}
