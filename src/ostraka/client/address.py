"""The address of a database: a directory, or the endpoints of a cluster. Only its spelling tells which.

Design: docs/decisions/0090-an-address-is-a-path-or-endpoints.md.
"""

from __future__ import annotations

import os
from pathlib import Path

from ostraka.client.connections.endpoints import parse_endpoint, split_endpoints
from ostraka.transport.urls import DIRECTORY_PREFIXES


def parse_address(address: str | os.PathLike[str]) -> Path | list[str]:
    """The absolute path of a directory, or endpoints. Raises ValueError."""
    if isinstance(address, os.PathLike):
        return Path(address).expanduser().absolute()
    parts = split_endpoints(address)
    if any(part.startswith(DIRECTORY_PREFIXES) for part in parts):
        # `//host:2379` is a URL without its scheme.
        if "," in address or parts[0].startswith("//") or not parts[0].isprintable():
            raise ValueError(f"{address!r} is not an address: give one directory without a comma, or only endpoints")
        return Path(parts[0]).expanduser().absolute()
    try:
        for part in parts:
            parse_endpoint(part)
    except ValueError as error:
        raise ValueError(f"{error}; the path of a directory must begin with ./ or /") from None
    return [part.rstrip("/") for part in parts]
