"""Notes of the addresses that a test has used, for the summary of pytest's run. `testing.exported` reads them."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

TEST_VARIABLE: Final = "PYTEST_OSTRAKA_DIRECTORY"
"""The plugin's temporary directory, for child processes. Empty: the tests have asked for the environment's database."""
NOTES_SUFFIX: Final = ".addresses"
"""The file of `note_address` has the path of that directory, and this suffix."""


def note_address(address: Path | list[str]) -> Path | list[str]:
    """Under pytest, tell the plugin that this test uses this address. A file also works for child processes."""
    if directory := os.environ.get(TEST_VARIABLE):
        import json

        test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]  # The last word is the test's phase.
        line = json.dumps([test, str(address) if isinstance(address, Path) else address]) + "\n"
        with suppress(OSError):  # A test must not fail for the sake of a warning.
            notes = os.open(directory + NOTES_SUFFIX, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            try:
                os.write(notes, line.encode())
            finally:
                os.close(notes)
    return address
