"""Fixtures that start clusters on loopback, each in its own directory, and always stop them."""

from __future__ import annotations

import contextlib
import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Protocol

import pytest

from ostraka.harness.cluster import SERVE, Cluster
from tests.conftest import CONSENSUS, size
from tests.virtual_by_default import is_real, mark_folder

STEADY = ("--election-timeout", "3000", "--log-level", "warn")
"""The timing of real clusters. A killed leader is still replaced at once, since its port is closed."""
FAST = ("--heartbeat-interval", "60", "--election-timeout", "400", "--log-level", "warn")
"""For virtual time, and for real tests that wait for the timeout, as PBFT does after each failure of its primary.

A stall of the machine then causes an election, so such a test must tolerate an unknown outcome of each plain write.
"""
COMMAND = tuple(shlex.split(os.environ.get("OSTRAKA_TEST_SERVER", ""))) or SERVE
"""The command that starts a server. To check a test against etcd, set OSTRAKA_TEST_SERVER=…/etcd."""


class Start(Protocol):
    """Starts a cluster of `nodes` members with this engine, and waits until it serves. See `conftest.size`."""

    def __call__(self, nodes: int, consensus: str = CONSENSUS, timing: Sequence[str] = ...) -> Cluster: ...


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    real = pytest.mark.real("the kernel's processes, signals, sockets and disks")
    mark_folder(items, __file__, real, pytest.mark.timeout(150))


@pytest.fixture
def start(request: pytest.FixtureRequest, virtual_time: None, tmp_path: Path) -> Iterator[Start]:
    """Starts clusters, waits until they serve, and stops them after the test."""
    default_timing = STEADY if is_real(request.node) else FAST
    with contextlib.ExitStack() as stack:

        def begin(nodes: int, consensus: str = CONSENSUS, timing: Sequence[str] = default_timing) -> Cluster:
            many = size(nodes, consensus)
            cluster = Cluster(tmp_path / "cluster", many, consensus=consensus, command=COMMAND, flags=timing)
            stack.enter_context(cluster)
            cluster.start()
            return cluster

        yield begin


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes that serve (four with PBFT), shared by tests that do not harm them."""
    with Cluster(tmp_path_factory.mktemp("three"), size(3), command=COMMAND, flags=STEADY) as cluster:
        cluster.start()
        yield cluster
