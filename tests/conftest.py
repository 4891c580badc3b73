"""Fixtures and hooks for all tests. With `--tables`, the statistics that tests record are shown at the end.

With OSTRAKA_TEST_CONSENSUS=multipaxos or pbft, all clusters that tests start run that engine, unless the test names
another.

The compiled build (docs/decisions/0013) skips only tests that replace parts of compiled code, with `monkeypatch` or
under the mark `replaces_compiled_code`. Compiled functions call each other directly, and accept only objects of their
declared classes. With `--list-passed` and `--except-listed`, the Makefile runs all others on the source.
"""

from __future__ import annotations

import gc
import inspect
import os
import pkgutil
import re
import signal
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import hypothesis
import pytest

import ostraka
from ostraka.consensus.engines import ENGINES
from ostraka.harness.cluster import Cluster
from ostraka.testing import plugin
from tests import preloaded
from tests.global_state import keep_global_state
from tests.mutants import catalogue
from tests.seeds import IS_SOAK
from tests.strict_renames import make_renames_strict
from tests.virtual_by_default import (  # noqa: F401 - pytest finds these fixtures and hooks here.
    pytest_pyfunc_call,
    pytest_runtest_call,
    pytest_runtest_setup,
    refuse_unmarked_servers,
    virtual_time,
    virtual_time_first,
)

collect_ignore = ["windows"]  # On Linux, other tests cover the same. These run only if their folder is named.

if sys.platform != "win32":
    # A shell ignores these signals for what runs in the background, and so would the programs that the tests start.
    for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)

# A busy machine may delay any example. Only `make soak` draws new examples in each run.
hypothesis.settings.register_profile(
    "tests", deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow], derandomize=not IS_SOAK
)
hypothesis.settings.load_profile("tests")

sys.dont_write_bytecode = False  # Otherwise pytest would compile all test modules again in each run.

gc.set_threshold(20_000, 5, 5)  # As in `ostraka simulate`. The default costs a tenth of a simulation's time.

preloaded.pytest_configure()
refuse_unmarked_servers()
make_renames_strict()

CONSENSUS = os.environ.get("OSTRAKA_TEST_CONSENSUS", "raft")
assert Cluster.__init__.__kwdefaults__ is not None
Cluster.__init__.__kwdefaults__["consensus"] = CONSENSUS

IS_CI = os.environ.get("CI", "").lower() in ("true", "1")
MISSING_PROGRAM = re.compile(
    r"\b(chromium|nginx|haproxy|h2load|promtool|jq|logrotate) (is|are) not installed", re.IGNORECASE
)
"""The reason of a skip that must not happen in CI, since `.ci/run` installs these programs."""


def size(nodes: int, consensus: str = CONSENSUS) -> int:
    """The number of members that tolerates as many faults with this engine: PBFT needs 4 instead of 3, and 7 for 5."""
    return 3 * ((nodes - 1) // 2) + 1 if ENGINES[consensus].signs else nodes


copies_replicas = pytest.mark.skipif(ostraka.is_compiled(), reason="compiled replicas can't be copied")
replaces_compiled_code = pytest.mark.skipif(ostraka.is_compiled(), reason="replaces a part of what is compiled")


def is_built_in(target: Any, name: str, even_constants: bool = False) -> bool:
    """Return True if compiled code may use this attribute directly, so that a test can't replace it."""
    owner = target if isinstance(target, ModuleType | type) else type(target)
    home = owner if isinstance(owner, ModuleType) else sys.modules[owner.__module__]
    if not home.__name__.startswith("ostraka.") or str(home.__file__).endswith(".py"):
        return False
    return even_constants or home is not target or getattr(getattr(home, name), "__module__", "") == home.__name__


def pytest_configure(config: pytest.Config) -> None:
    replace = pytest.MonkeyPatch.setattr
    is_repeated = bool(config.getoption("list_passed", None))  # Then a skip loses nothing, so skip in any doubt.

    def replace_if_it_helps(patch: pytest.MonkeyPatch, target: Any, name: Any, *rest: Any, **options: Any) -> None:
        if isinstance(target, str) and is_repeated:
            path, _, attribute = target.rpartition(".")
            target, name, rest = pkgutil.resolve_name(path), attribute, (name, *rest)
        if not isinstance(target, str) and is_built_in(target, name, even_constants=is_repeated):
            pytest.skip(f"replaces {name} of {target}, which is compiled")
        replace(patch, target, name, *rest, **options)

    if ostraka.is_compiled():
        pytest.MonkeyPatch.setattr = replace_if_it_helps  # type: ignore[method-assign, assignment]


state_of_file = pytest.fixture(keep_global_state, name="state_of_file", autouse=True, scope="module")
state_of_test = pytest.fixture(keep_global_state, name="state_of_test", autouse=True)

# As a fixture of the session, the plugin's idle cluster would run beside all later tests.
shared_cluster = pytest.fixture(inspect.unwrap(plugin._ostraka_session), name="_ostraka_session", scope="module")


@pytest.fixture
def closed_endpoints() -> Iterator[list[str]]:
    """Two endpoints without a server. The test holds the ports, so no other program can listen there."""
    with socket.socket() as one, socket.socket() as other:
        for each in (one, other):
            each.bind(("127.0.0.1", 0))
        yield [f"127.0.0.1:{each.getsockname()[1]}" for each in (one, other)]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """In CI, fail a test that skips itself for a missing program."""
    report = yield
    if IS_CI and report.skipped and (missing := MISSING_PROGRAM.search(str(report.longrepr))):
        report.outcome, report.longrepr = "failed", f"{missing[0]}, and CI must run this test: install the program"
    return report


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tables", action="store_true", help="show the statistics that tests have recorded")
    parser.addoption("--list-passed", metavar="FILE", help="write the tests that have passed into a file")
    parser.addoption("--except-listed", metavar="FILE", help="leave out the tests in a file of --list-passed")


@pytest.hookimpl(tryfirst=True)  # Before pytest selects by markers.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if "mutant" in config.option.markexpr:
        named = {mutant.tests[0] for mutant in catalogue.load(*catalogue.CATALOGUES)}
        for item in items:
            if item.nodeid.partition("[")[0] in named:
                item.add_marker("mutant")
    if file := config.getoption("except_listed", None):
        listed = set(Path(file).read_text().splitlines())
        items[:] = [item for item in items if item.nodeid not in listed]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """List the passed tests, and show the tables that tests recorded with `record_property("table", text)`."""
    if file := terminalreporter.config.getoption("list_passed", None):
        Path(file).write_text("".join(f"{report.nodeid}\n" for report in terminalreporter.stats.get("passed", ())))
    if not terminalreporter.config.getoption("tables", False):
        return
    for reports in terminalreporter.stats.values():
        for report in reports:
            for name, text in getattr(report, "user_properties", ()):
                if name == "table" and getattr(report, "when", "") == "call":
                    terminalreporter.write_line("")
                    terminalreporter.write_line(text)


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """The shop creates a client at its import. That would start a temporary database, which each test must empty."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ostraka.under_pytest.endpoints_for_tests", lambda client: None)
        return (yield)


def pytest_collectstart() -> None:
    gc.disable()  # Nearly all that imports create stays.


def pytest_collection_finish() -> None:
    """Exclude the collected tests from garbage collection, which would otherwise search them repeatedly."""
    gc.collect()
    gc.freeze()
    gc.enable()
