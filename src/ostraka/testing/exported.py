"""The tests that use the database that the environment has exported, through its address or through a command."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from ostraka.errors import ConfigurationError

_VARIABLES: Final = ("OSTRAKA_ENDPOINTS", "OSTRAKA_CLIENT_CONFIG")  # Importing them would load the client in each run.


class ExportedDatabases:
    """Compares the addresses of `note_address` with those that were exported outside of tests."""

    def __init__(self, notes: Path, working_directory: Path) -> None:
        self._notes: Final = notes
        self._working_directory: Final = working_directory
        self._environments: Final[set[tuple[str, ...]]] = set()

    def read_environment(self) -> None:
        """Count what is exported now as a real database."""
        self._environments.add(tuple(os.environ.get(name, "") for name in _VARIABLES))

    def uses(self) -> list[tuple[str, str]]:
        """Each exported address that was used, with the test. "": outside of a test."""
        try:
            lines = dict.fromkeys(self._notes.read_text().splitlines())
        except OSError:  # No address was given.
            return []
        noted = []
        for line in lines:
            with suppress(ValueError):  # The disk was full.
                noted.append(json.loads(line))
        matches = []
        for environment in sorted(self._environments):
            with suppress(ValueError, ConfigurationError):  # Nobody can use an invalid address.
                exported = self._address_in(*environment)
                endpoints = self._endpoints(exported)
                shown = exported if isinstance(exported, str) else ",".join(exported)
                matches += [(shown, test) for test, address in noted if endpoints & self._endpoints(address)]
        return matches

    def _address_in(self, endpoints: str, config: str) -> str | list[str]:
        """The absolute path of a directory, or endpoints. Raises ValueError, ConfigurationError."""
        if not endpoints and not config:
            return []
        from ostraka.client.connections.endpoints import split_endpoints
        from ostraka.client.environment import defaults
        from ostraka.transport.urls import DIRECTORY_PREFIXES

        text = (endpoints or str(defaults(self._working_directory / config)["endpoints"])).strip()
        if text.startswith(DIRECTORY_PREFIXES):  # A test may have left another working directory.
            return str(self._working_directory / os.path.expanduser(text))
        return split_endpoints(text)

    def _endpoints(self, address: str | list[str]) -> set[str]:
        """The directory or the servers of an address, each in one spelling."""
        if isinstance(address, str):
            return {os.path.realpath(address)}
        return {endpoint.rpartition("://")[2].rstrip("/") for endpoint in address}

    def close(self) -> None:
        with suppress(OSError):
            self._notes.unlink()
