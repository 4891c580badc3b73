"""The lines at the end of a run of pytest that tell what has happened to databases.

They are no Python warnings, because `filterwarnings = error` would turn those into failures.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import pytest

from ostraka.errors import OstrakaError
from ostraka.testing.database import StoredKey, TemporaryDatabase
from ostraka.testing.exported import ExportedDatabases
from ostraka.under_pytest import NOTES_SUFFIX

TEMPORARY: Final = "ostraka: connect() used a temporary database; with --ostraka-environment, it uses the exported one"
NAMED_TESTS: Final = 3  # A warning names at most this many.
_OUTPUT_KEY: Final = "ostraka"  # In the results of a worker of pytest-xdist.


class Summary:
    """A plugin object for one run. It empties the temporary database, so that it can tell which keys are lost."""

    def __init__(self, config: pytest.Config, database: TemporaryDatabase, replaces_environment: bool) -> None:
        self.database: Final = database
        self._config: Final = config
        self._replaces_environment: Final = replaces_environment
        self._exported: Final = ExportedDatabases(Path(f"{database.path}{NOTES_SUFFIX}"), config.invocation_params.dir)
        self._exported.read_environment()
        config.add_cleanup(self._exported.close)
        self._writers: Final[dict[StoredKey, str]] = {}  # Keys that no test has written, until the next deletion.
        # The findings of this process and its workers.
        self._is_used = False
        self._deleted: Final[dict[str, str]] = {}  # For each such writer, one of its keys that was deleted.
        self._uses: Final[set[tuple[str, str]]] = set()  # See `ExportedDatabases.uses`.

    def empty_database(self) -> None:
        if self._writers:
            for stored in sorted(self._contents() & self._writers.keys()):
                self._deleted.setdefault(self._writers[stored], stored.key.decode(errors="replace"))
            self._writers.clear()
        self.database.clear()

    def _contents(self) -> set[StoredKey]:
        """The keys that a program would miss. A collection restores its indexes and its schema automatically."""
        with suppress(OstrakaError):  # A test must not fail for the sake of a warning.
            return {stored for stored in self.database.contents() if b"/@row/" in stored.key or b"/@" not in stored.key}
        return set()

    def pytest_collection_finish(self) -> None:
        self._exported.read_environment()  # An import may have loaded a `.env` file.
        self._writers.update(dict.fromkeys(self._contents(), "an import"))

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any]) -> Generator[None, Any, None]:
        if fixturedef.scope == "function":
            yield
            return
        before = self._contents()
        yield
        writer = f"the {fixturedef.scope} fixture {fixturedef.argname}"
        self._writers.update(dict.fromkeys(self._contents() - before, writer))

    @pytest.hookimpl(trylast=True)  # After the teardown of the last fixtures.
    def pytest_sessionfinish(self) -> None:
        self._is_used |= self.database.is_used
        self._uses.update(self._exported.uses())
        if (output := getattr(self._config, "workeroutput", None)) is not None:
            output[_OUTPUT_KEY] = (self._is_used, self._deleted, sorted(self._uses))

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        """Add the findings of a worker of pytest-xdist. One that has crashed has none."""
        if findings := getattr(node, "workeroutput", {}).get(_OUTPUT_KEY):
            is_used, deleted, uses = findings
            self._is_used |= is_used
            self._deleted.update(deleted)
            self._uses.update(uses)

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._is_used and self._replaces_environment:
            terminalreporter.write_line(TEMPORARY)
        for warning in self._warnings():
            terminalreporter.write_line(f"ostraka: warning: {warning}", yellow=True)

    def _warnings(self) -> list[str]:
        warnings = [
            f"keys that {writer} wrote, such as {key!r:.80}, were deleted before a test: "
            "write them in a fixture with the scope function"
            for writer, key in sorted(self._deleted.items())
        ]
        for address in sorted({address for address, _ in self._uses}):
            tests = sorted(test or "code outside of tests" for used, test in self._uses if used == address)
            more = f" and {len(tests) - NAMED_TESTS} more" if len(tests) > NAMED_TESTS else ""
            warnings.append(
                f"{', '.join(tests[:NAMED_TESTS])}{more} used the exported database {address}, not the temporary one: "
                "call connect() without an address, and run commands with the fixture ostraka_database"
            )
        return warnings
