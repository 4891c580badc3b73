"""Commands about users, roles and tokens, and their replies."""

from __future__ import annotations

import msgspec

from ostraka.database.commands.base import Command, Reply, Unsigned
from ostraka.database.etcd_enums import PermissionKind


class Permission(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """The permission to read or write the keys in a range, given as in `Range`. `kind`: a `PermissionKind`."""

    key: bytes
    range_end: bytes = b""
    kind: int = PermissionKind.READ


class AuthEnable(Command, frozen=True, tag=22):
    """Require permissions from now on. Errors: the user `root` doesn't exist, or doesn't have the role `root`."""


class AuthDisable(Command, frozen=True, tag=23):
    """Stop requiring permissions, and revoke all tokens."""


class UserAdd(Command, frozen=True, tag=24):
    """Create a user. `password`: its bcrypt hash. Errors: the name is empty; the user exists."""

    name: str
    password: bytes = b""
    no_password: bool = False  # The user can log in only with a certificate.


class UserDelete(Command, frozen=True, tag=25):
    """Delete a user, and revoke its tokens. Errors: the user doesn't exist; it is `root`, and auth is enabled."""

    name: str


class UserChangePassword(Command, frozen=True, tag=26):
    """Replace the bcrypt hash of a user's password, and revoke the user's tokens. Error: the user doesn't exist."""

    name: str
    password: bytes


class UserGrantRole(Command, frozen=True, tag=27):
    """Grant a role to a user. The role `root` need not exist. Errors: the user or the role doesn't exist."""

    user: str
    role: str


class UserRevokeRole(Command, frozen=True, tag=28):
    """Take a role from a user. Errors: the user doesn't exist, or doesn't have it; `root` would lose `root`."""

    user: str
    role: str


class RoleAdd(Command, frozen=True, tag=29):
    """Create a role. Errors: the name is empty; the role exists."""

    name: str


class RoleDelete(Command, frozen=True, tag=30):
    """Delete a role, also from all users. Errors: it doesn't exist; it is `root`, and auth is enabled."""

    name: str


class RoleGrantPermission(Command, frozen=True, tag=31):
    """Add a permission to a role. It replaces the one for the same range.

    Errors: there is no permission; its range is empty or has no key; the role doesn't exist.
    """

    role: str
    permission: Permission | None


class RoleRevokePermission(Command, frozen=True, tag=32):
    """Remove a role's permission for exactly this range. Errors: the role doesn't exist, or has no such permission."""

    role: str
    key: bytes
    range_end: bytes = b""


AuthCommand = (
    AuthEnable
    | AuthDisable
    | UserAdd
    | UserDelete
    | UserChangePassword
    | UserGrantRole
    | UserRevokeRole
    | RoleAdd
    | RoleDelete
    | RoleGrantPermission
    | RoleRevokePermission
)
"""A command of etcd's Auth service."""


class InKeyspace(Command, frozen=True, tag=54):
    """Change a role's permissions for the keys of a sharded keyspace, in place of those for the default one.

    Errors: those of the command; the keyspace doesn't exist.
    """

    keyspace: str
    command: RoleGrantPermission | RoleRevokePermission


class AuthDone(Reply, frozen=True, tag=15):
    """The result of an `AuthCommand`. `revision`: the current revision of the store, not the auth revision."""

    revision: int


class TokenCreate(Command, frozen=True, tag=33):
    """Create a token for a user whose password was checked at this auth revision. Error: the revision is outdated.

    The log never contains the token itself, but its digest (`tokens.token_digest`).
    """

    user: str
    digest: bytes
    ttl: Unsigned  # The token ends this many seconds after its last renewal.
    auth_revision: Unsigned


class TokenCreateUpTo(Command, frozen=True, tag=38):
    """Create a token of a user who may have `limit` of them. The proposer chooses it, so all replicas use the same."""

    create: TokenCreate
    limit: Unsigned


class TokenCreated(Reply, frozen=True, tag=16):
    """The result of a `TokenCreate`. `index`: the index of its log entry, which is part of the token."""

    revision: int
    index: int


class TokenRenew(Command, frozen=True, tag=34):
    """Renew the tokens with these digests: each expires one TTL after the entry's cluster time."""

    digests: tuple[bytes, ...]


class TokenExpire(Command, frozen=True, tag=35):
    """Remove the tokens with these digests that have expired at the entry's cluster time."""

    digests: tuple[bytes, ...]
