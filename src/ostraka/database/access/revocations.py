"""Revoked keys of users. A certificate is refused if its generation is below the minimum of its user.

Minimums only grow, and each holder merges those that it meets. The holders are:

- the cluster, its mirrors and its backups, in the names of empty roles;
- the folders of nodes and of the administrator, in a file: see `transport.certificates.revoked_keys`;
- a key, which names the minimum at the time when it was issued.

A rotation issues a key above the minimum, and raises the minimum later. The holders record that generation in the same
way, under the name `newest(owner)`.

A node's key is recorded under its hash, since the clusters of one CA have nodes with the same names.

An *owner* is a certificate's subject together with its issuer. A user's *mark* is a revocation counter: see `marks`.

A certificate has its generation in the attribute `generationQualifier` of its subject; without one it is 0. It has the
minimum from the time of its issue in `dnQualifier`. A rotation's new generation is recorded as `USER@CA.newest`, so
that each later revocation exceeds it.

Design:   docs/decisions/0065-the-authority-outlives-a-cluster.md.
Evidence: tests/process/security/test_authority.py.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Final

Minimums = Mapping[str, int]
"""The minimum generations, by `owner`."""

FIRST_GENERATION: Final = 10**9  # Generations are times, so other CAs' use of the same attribute has no effect.
RECORD: Final = re.compile(r"([\w.@-]+)=([1-9][0-9]{9,17})")
_ROLE_PREFIX: Final = "revoked-keys:"
_NEWEST: Final = ".newest"


def owner(user: str, issuer: str) -> str:
    """A user of the CA with this CommonName. Revocations don't affect the keys of another CA."""
    return f"{user}@{sha256(issuer.encode(errors='replace')).hexdigest()[:8]}"


def newest(key_owner: str) -> str:
    """The name of the record with the generation of an owner's last rotation. It revokes nothing."""
    return key_owner + _NEWEST


def marks(roles: Iterable[str]) -> dict[str, int]:
    """For each user with revoked keys, a number that rises with each revocation in these roles, of any CA."""
    totals: dict[str, int] = {}
    for name, minimum in merged({}, in_roles(roles)).items():
        if not name.endswith(_NEWEST):
            user = name.rpartition("@")[0]
            totals[user] = totals.get(user, 0) + minimum
    return totals


def merged(known: Minimums, records: Iterable[str]) -> dict[str, int]:
    """The known minimums, raised by all texts of the form OWNER=GENERATION."""
    minimums = dict(known)
    for parts in filter(None, map(RECORD.fullmatch, records)):
        minimums[parts[1]] = max(int(parts[2]), minimums.get(parts[1], 0))
    return minimums


def as_records(known: Minimums) -> list[str]:
    return [f"{name}={generation}" for name, generation in sorted(known.items())]


def in_roles(roles: Iterable[str]) -> list[str]:
    """The records in the roles with these names."""
    return [role.removeprefix(_ROLE_PREFIX) for role in roles if role.startswith(_ROLE_PREFIX)]


def missing_roles(known: Minimums, roles: Iterable[str]) -> list[str]:
    """The roles that a cluster needs besides these, to know all these minimums."""
    stored = merged({}, in_roles(roles))
    missing = {name: generation for name, generation in known.items() if generation > stored.get(name, 0)}
    return [_ROLE_PREFIX + record for record in as_records(missing)]


def outdated_roles(roles: Iterable[str]) -> list[str]:
    """The roles for which there is one with a higher minimum."""
    records = list(filter(RECORD.fullmatch, in_roles(roles)))
    return [_ROLE_PREFIX + record for record in sorted({*records} - {*as_records(merged({}, records))})]
