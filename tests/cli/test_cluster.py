"""Free ports for local clusters."""

from __future__ import annotations

import errno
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


@pytest.mark.parametrize(("linux_range", "limit"), [(None, 32_768), ("20000\t60999", 20_000), ("1024\t65535", 32_768)])
def test_ports_are_below_those_of_outgoing_connections_on_each_system(linux_range, limit, tmp_path, monkeypatch):
    """An outgoing connection could take the port of a killed node, which would then fail to restart."""
    monkeypatch.setattr(cluster, "_EPHEMERAL_PORTS", tmp_path / "range")
    if linux_range:
        (tmp_path / "range").write_text(linux_range)
    assert max(cluster.free_ports(20)) < limit


def test_the_search_ends_if_no_port_can_be_bound(monkeypatch):
    monkeypatch.setattr(cluster, "HOST", "192.0.2.1")  # Reserved for documentation, so no machine has this address.
    with pytest.raises(OSError, check=lambda error: error.errno == errno.EADDRNOTAVAIL):
        cluster.free_ports(1)


def test_many_clusters_fit_the_open_files_of_a_process_on_macos():
    program = """
import resource
from ostraka.harness import cluster
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
print(sum(len(cluster.free_ports(6)) for _ in range(50)))
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "300\n"
