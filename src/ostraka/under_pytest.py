"""The hooks of the pytest plugin, which keep clients without an address from the real database.

Clients, nodes and commands call this module. The modules above them set its variables, so it imports none of them.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NoReturn

if TYPE_CHECKING:
    from pathlib import Path

TEST_VARIABLE: Final = "PYTEST_OSTRAKA_DIRECTORY"
"""The plugin's temporary directory, for child processes. Empty: the tests have asked for the environment's database."""
NOTES_SUFFIX: Final = ".addresses"
"""The file of `note_address` has the path of that directory, and this suffix. A file also works for child processes."""

directory_for_tests: Callable[[], Path] | None = None
"""Set by the pytest plugin. Its result replaces the environment's address, certificates and login."""
use_directory: Callable[[Any, Path], list[str]] | None = None
"""Runs a directory's node as long as a client exists, and returns its endpoints.

The import of `connecting` sets it. The plugin imports that module, and in its child processes `ostraka` does.
"""


def note_address(address: Path | list[str]) -> Path | list[str]:
    """Under pytest, tell the plugin that this test uses this address. `testing.exported` reads the notes."""
    if directory := os.environ.get(TEST_VARIABLE):
        import json

        test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]  # The last word is the test's phase.
        line = json.dumps([test, address if isinstance(address, list) else str(address)]) + "\n"
        with suppress(OSError):  # A test must not fail for the sake of a warning.
            notes = os.open(directory + NOTES_SUFFIX, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            try:
                os.write(notes, line.encode())
            finally:
                os.close(notes)
    return address


def endpoints_for_tests(client: object) -> list[str] | None:
    """Under pytest, the temporary database's endpoints, for a client without an address. Raises ConfigurationError."""
    if (directory := temporary_directory()) is None:
        return None
    if use_directory is None:
        refuse_without_plugin()
    return use_directory(client, directory)


def temporary_directory() -> Path | None:
    """The temporary database, in pytest and its child processes. Raises ConfigurationError."""
    if directory_for_tests is not None:  # It also holds in a test that clears the environment.
        return directory_for_tests()
    inherited = os.environ.get(TEST_VARIABLE)
    if inherited is None and "PYTEST_VERSION" in os.environ:  # pytest sets it before it imports any plugin.
        refuse_without_plugin()
    if not inherited:
        return None
    from pathlib import Path  # Other programs start faster without it.

    return Path(inherited)


def refuse_without_plugin() -> NoReturn:
    from ostraka.errors import ConfigurationError

    raise ConfigurationError(
        "a client without an address would use the real database, since pytest's plugin `ostraka` is disabled, has not "
        "started or has ended: enable it, and connect from a conftest.py or a test, or give an address"
    )
