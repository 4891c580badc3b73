"""The records of users, roles and tokens, and the user of a call. Their rules are in `auth` and `tokens`."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import msgspec

from ostraka.database.commands import Permission
from ostraka.model.ids import ClusterTime, Index
from ostraka.model.machine import Query

if TYPE_CHECKING:
    from ostraka.database.access.auth import AuthState  # noqa: F401


class Caller(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The user of a call. `revision`: the auth revision when the user was identified; 0: the call has no user."""

    user: str = ""
    revision: int = 0
    password: bytes | None = None  # In a long call with a token: the hash of the password when the call began.
    revocation_mark: int | None = None  # Likewise, see `revocations.marks`. None: revocations don't end the call.


NOBODY: Final = Caller()


class User(msgspec.Struct, frozen=True, array_like=True):
    """A user, as it is stored in the row `uu`. `password`: its bcrypt hash; with PBFT, its `stored_key`."""

    name: str
    password: bytes = b""
    roles: tuple[str, ...] = ()  # In ascending order.
    no_password: bool = False


def stored_key(key: bytes) -> bytes:
    """A public key in the form of a password's hash. In this form, etcd's messages and backups can carry it."""
    return b"ed25519:" + key.hex().encode()


def is_stored_key(password: bytes) -> bool:
    return re.fullmatch(rb"ed25519:[0-9a-f]{64}", password) is not None


class Role(msgspec.Struct, frozen=True, array_like=True):
    """A role, as it is stored in the row `ur`."""

    name: str
    permissions: tuple[Permission, ...] = ()  # Permissions for the default keyspace, by key.
    in_keyspaces: tuple[tuple[str, tuple[Permission, ...]], ...] = ()  # Permissions by the names of other keyspaces.

    def permissions_in(self, keyspace: str) -> tuple[Permission, ...]:
        """The role's permissions for the keys of a keyspace."""
        return dict(self.in_keyspaces).get(keyspace, ()) if keyspace else self.permissions

    def with_permissions(self, keyspace: str, permissions: Iterable[Permission]) -> Role:
        """The role with these permissions for a keyspace, in place of the current ones."""
        ordered = tuple(sorted(permissions, key=lambda permission: (permission.key, permission.range_end)))
        if not keyspace:
            return Role(self.name, ordered, self.in_keyspaces)
        others = {**dict(self.in_keyspaces), keyspace: ordered}
        return Role(self.name, self.permissions, tuple(sorted((name, own) for name, own in others.items() if own)))


class Token(msgspec.Struct, array_like=True, gc=False):
    """A token, as it is stored in the row `ut`."""

    user: str
    index: Index  # The log entry that created it.
    ttl: int  # Seconds.
    deadline: ClusterTime


class ReadAuth(msgspec.Struct, Query["AuthState"], frozen=True, gc=False):
    """Read users, roles and tokens. The result is the live `auth.AuthState`, which must not be changed."""
