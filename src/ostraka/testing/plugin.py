"""A pytest plugin with fixtures that start clusters of real processes.

    def test_my_service(ostraka_cluster):
        service = MyService(ostraka_cluster.endpoints)
        ostraka_cluster.kill(ostraka_cluster.leader())
        assert service.works()

`ostraka.simulation.plugin` loads it. Ostraka is imported when a test first needs a cluster.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Protocol

import pytest

if TYPE_CHECKING:
    from ostraka.testing.cluster import Argument, ClusterUnderTest, ProgramUnderTest

MARK = "ostraka_cluster"


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        f"{MARK}(nodes=3, consensus='raft', flags=()): the cluster that the fixture {MARK} starts for this test",
    )


@pytest.fixture
def ostraka_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ClusterUnderTest]:
    """A cluster for this test alone: three members, or as its mark `ostraka_cluster` says."""
    from ostraka.testing.cluster import ClusterUnderTest

    mark = request.node.get_closest_marker(MARK)
    with ClusterUnderTest(tmp_path_factory.mktemp("ostraka"), **(mark.kwargs if mark else {})) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="session")
def _ostraka_session(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterUnderTest]:
    from ostraka.testing.cluster import ClusterUnderTest

    with ClusterUnderTest(tmp_path_factory.mktemp("ostraka")) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def ostraka_shared_cluster(_ostraka_session: ClusterUnderTest) -> ClusterUnderTest:
    """A cluster that all tests share, one after the other. Before each test it is healed, and its keys are deleted."""
    cluster = _ostraka_session
    cluster.restart()
    cluster.heal()
    with cluster.client() as client, client.session() as session:  # A session repeats the call if a leader changes.
        session.delete(prefix="")
    return cluster


class StartProgram(Protocol):
    """The type of the fixture `ostraka_program`."""

    def __call__(
        self, program: Argument, *arguments: Argument, nodes: int = 3, consensus: str = "raft"
    ) -> ProgramUnderTest:
        """Start a process of the program for each member, and wait until all members serve."""


@pytest.fixture
def ostraka_program(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StartProgram]:
    """A function that runs a program with an `ostraka.Node` as a cluster: `ostraka_program("app.py", nodes=3)`."""
    from ostraka.testing.cluster import ProgramUnderTest

    def start(program: Argument, *arguments: Argument, nodes: int = 3, consensus: str = "raft") -> ProgramUnderTest:
        directory = tmp_path_factory.mktemp("ostraka")
        cluster = clusters.enter_context(ProgramUnderTest(directory, [program, *arguments], nodes, consensus))
        cluster.start()
        return cluster

    with ExitStack() as clusters:
        yield start
