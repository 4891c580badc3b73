"""Revoked keys of users, by the generation in a client's certificate.

A user's certificates below a minimum generation are refused. The name of an empty role stores that minimum, so it
outlasts the user, and reaches data nodes, mirrors and backups. `--revoked-keys` carries it into a new cluster, whose
backup may be older than the revocation.

Design:   docs/decisions/0065-the-authority-outlives-a-cluster.md.
Evidence: tests/process/test_authority.py.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

from ostraka.errors import ConfigurationError

_ROLE_PREFIX: Final = "revoked-keys:"
_MINIMUM: Final = re.compile(r"(.+)=([0-9]{1,18})")


def role_of(user: str, generation: int) -> str:
    """The name of the role that revokes a user's keys below this generation."""
    return f"{_ROLE_PREFIX}{user}={generation}"


def minimums(known: Mapping[str, int], roles: Iterable[str]) -> dict[str, int]:
    """The minimum generations by user: the known ones, raised by the roles with these names."""
    found = dict(known)
    for role in roles:
        if role.startswith(_ROLE_PREFIX) and (parts := _MINIMUM.fullmatch(role.removeprefix(_ROLE_PREFIX))):
            found[parts[1]] = max(int(parts[2]), found.get(parts[1], 0))
    return found


def parse(text: str) -> dict[str, int]:
    """The minimum generations in the value of `--revoked-keys`. Raises ConfigurationError."""
    parts = [each.strip() for each in text.split(",") if each.strip()]
    if not all(map(_MINIMUM.fullmatch, parts)):
        raise ConfigurationError(f"revoked-keys is {text!r}: give USER=GENERATION,..., as `ostraka init` writes it")
    return minimums({}, [_ROLE_PREFIX + each for each in parts])
