"""A pytest plugin with the fixture `ostraka_world`: it runs simulated clusters in your own tests.

A test with this fixture runs once for each seed. The fixture is a function that creates a `World` with the seed:

    def test_my_machine(ostraka_world):
        ostraka_world(workload=MyMachine, nodes=3).run()

A failure shows the seed and the command that repeats the test. The simulator is imported when a test first needs it.

Each run of pytest loads this plugin, so it must work with pytest 6.2 and pluggy 1.0: no `stash`, no `wrapper=True`.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import pytest

from ostraka.errors import ConfigurationError
from ostraka.model.paths import require_local
from ostraka.text import shell_word

if TYPE_CHECKING:
    from ostraka.simulation.cluster.world import World
    from ostraka.simulation.trace import Event

pytest_plugins = ("ostraka.testing.plugin",)  # The fixtures for real clusters. Their package uses this one.
pytest.register_assert_rewrite("ostraka.testing.engine_contract", "ostraka.testing.engine_cluster")
SEEDS = 10
FIXTURE = "ostraka_world"
FAILED = "ostraka_failed"  # An attribute of a test that has failed.


class MakeWorld(Protocol):
    """The type of the fixture: a function that creates a `World`."""

    def __call__(self, **options: Any) -> World:
        """Create a `World` with the seed of the test. The options are those of `World`."""


def _folder(text: str) -> Path:
    try:
        return Path(require_local(text, "--ostraka-html"))
    except ConfigurationError as error:
        raise pytest.UsageError(str(error)) from None


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("ostraka", "simulated clusters")
    group.addoption(
        "--ostraka-seeds", type=int, default=SEEDS, metavar="N", help=f"number of seeds for each test; {SEEDS}"
    )
    group.addoption("--ostraka-seed", type=int, metavar="SEED", help="run each test with this seed only")
    group.addoption("--ostraka-engine", metavar="MODULE:NAME", help="the engine for ostraka.testing.engine_contract")
    group.addoption("--ostraka-html", type=_folder, metavar="FOLDER", help="write a page for each run that fails")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if FIXTURE in metafunc.fixturenames:
        one = metafunc.config.getoption("--ostraka-seed")
        seeds = range(metafunc.config.getoption("--ostraka-seeds")) if one is None else [one]
        metafunc.parametrize(FIXTURE, seeds, indirect=True, ids=lambda seed: f"seed{seed}")


@pytest.fixture
def ostraka_world(request: pytest.FixtureRequest) -> Iterator[MakeWorld]:
    """A function that creates a simulated `World`. The test runs once for each seed."""
    from ostraka.simulation.cluster.world import World

    folder = request.config.getoption("--ostraka-html")
    events: list[Event] = []

    def make(**options: Any) -> World:
        events.clear()
        return World(request.param, sink=None if folder is None else events.append, **options)

    yield make
    if folder is not None and getattr(request.node, FAILED, False):
        from ostraka.simulation.tools.trace_formats import html

        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"{request.node.name}.html").write_text(html(events), encoding="utf-8")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    outcome: Any = yield  # Its class has another name in each version of pluggy.
    if outcome.excinfo is not None:
        return
    report: pytest.TestReport = outcome.get_result()
    seed = getattr(item, "callspec", None) and item.callspec.params.get(FIXTURE)  # type: ignore[attr-defined]
    if report.when == "call" and report.failed and seed is not None:
        setattr(item, FAILED, True)
        test = item.nodeid.partition("[")[0]
        report.sections.append(
            ("seed", f"{seed}; to run it again:\n    pytest {shell_word(test)} --ostraka-seed {seed}")
        )
