"""A pytest plugin with a database for `ostraka.connect()`, and fixtures that start clusters of real processes.

    def test_my_service(ostraka_cluster):
        service = MyService(ostraka_cluster.endpoints)
        ostraka_cluster.kill(ostraka_cluster.leader())
        assert service.works()

`ostraka.simulation.plugin` loads it. Ostraka is imported when a test first needs a cluster.
"""

from __future__ import annotations

import atexit
from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Protocol, cast

import pytest

from ostraka import connecting, under_pytest
from ostraka.testing import plain_imports
from ostraka.testing.database import TemporaryDatabase, delete_all_keys
from ostraka.testing.summary import Summary

if TYPE_CHECKING:
    from ostraka.client import Client
    from ostraka.testing.cluster import Argument, ClusterUnderTest, ProgramUnderTest

MARK = "ostraka_cluster"
_SUMMARY = "ostraka-summary"  # The name of the run's `Summary` among the plugins.


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("ostraka").addoption(
        "--ostraka-environment",
        action="store_true",
        help="let ostraka.connect() and Client() use the database that the environment names; it is never emptied",
    )


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    _prepare_database(early_config)  # A conftest.py may import the program, which connects.


def _prepare_database(config: pytest.Config) -> None:
    if config.pluginmanager.has_plugin(_SUMMARY):
        return
    plain_imports.install(config)
    database = TemporaryDatabase()
    config.add_cleanup(database.close)
    uses_environment = getattr(config.known_args_namespace, "ostraka_environment", False)
    config.pluginmanager.register(Summary(config, database, replaces_environment=not uses_environment), _SUMMARY)
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    if uses_environment:
        _use_environment(patch)
    else:
        patch.setattr(under_pytest, "directory_for_tests", database.directory)
        patch.setenv(under_pytest.TEST_VARIABLE, str(database.path))
        config.add_cleanup(_guard_exit_handlers)


def _summary(config: pytest.Config) -> Summary:
    return cast(Summary, config.pluginmanager.get_plugin(_SUMMARY))


def _use_environment(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(under_pytest, "directory_for_tests", None)
    patch.setenv(under_pytest.TEST_VARIABLE, "")


def _guard_exit_handlers() -> None:
    """Keep the tests' exit handlers from the real database. The handler that is registered last runs first."""
    atexit.register(setattr, under_pytest, "directory_for_tests", under_pytest.refuse_without_plugin)


def pytest_configure(config: pytest.Config) -> None:
    _prepare_database(config)  # If a conftest.py has loaded this plugin, the earlier hook was not called.
    config.addinivalue_line(
        "markers",
        f"{MARK}(nodes=3, consensus='raft', flags=()): the cluster that the fixture {MARK} starts for this test",
    )


@pytest.fixture(autouse=True)
def _ostraka_empty_database(pytestconfig: pytest.Config) -> None:
    _summary(pytestconfig).empty_database()


@pytest.fixture
def ostraka_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let `ostraka.connect()` and `Client()` read the environment, in this test and its child processes."""
    _use_environment(monkeypatch)


@pytest.fixture
def ostraka_database(pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client of the temporary database of `ostraka.connect()`. Commands get its address, too."""
    from ostraka.client.environment import CONFIG_VARIABLE, ENDPOINTS_VARIABLE, VARIABLES

    directory = _summary(pytestconfig).database.directory()
    for name in (CONFIG_VARIABLE, *VARIABLES.values()):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv(ENDPOINTS_VARIABLE, str(directory))
    with connecting.connect(directory) as client:
        yield client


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
    """A cluster that all tests share, one after the other. Before each test it is healed, and all keys are deleted."""
    cluster = _ostraka_session
    cluster.restart()
    cluster.heal()
    with cluster.client() as client:
        delete_all_keys(client)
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
