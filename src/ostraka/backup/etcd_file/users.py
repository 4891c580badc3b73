"""Users and roles in backups. Passwords are bcrypt hashes in both systems, so they stay valid. Tokens are left out."""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.backup.etcd_file.bbolt import BboltFile, Row
from ostraka.database.access.auth import AuthState
from ostraka.database.access.users import Role, User
from ostraka.database.commands import Permission
from ostraka.errors import Corruption

ENABLED: Final = b"authEnabled"
REVISION: Final = b"authRevision"


def auth_rows(state: AuthState) -> list[Row]:
    """The rows of the bucket `auth`."""
    return [(ENABLED, bytes([state.enabled])), (REVISION, state.revision.to_bytes(8, "big"))]


def role_rows(state: AuthState) -> list[Row]:
    """The rows of the bucket `authRoles`."""
    rows = []
    for role in state.roles():
        permissions = [
            etcd.Permission(permType=permission.kind, key=permission.key, range_end=permission.range_end)
            for permission in role.permissions
        ]
        name = role.name.encode()
        rows.append((name, etcd.Role(name=name, keyPermission=permissions).SerializeToString()))
    return rows


def user_rows(state: AuthState) -> list[Row]:
    """The rows of the bucket `authUsers`."""
    rows = []
    for user in state.users():
        name, options = user.name.encode(), etcd.UserAddOptions(no_password=user.no_password)
        stored = etcd.User(name=name, password=user.password, roles=user.roles, options=options)
        rows.append((name, stored.SerializeToString()))
    return rows


def restore_users(state: AuthState, file: BboltFile, auth: list[Row], roles: list[Row], users: list[Row]) -> None:
    """Write the content of the three buckets to an empty state. Raises Corruption."""
    state.restore(*read_users(file, auth, roles, users))


def read_users(
    file: BboltFile, auth: list[Row], roles: list[Row], users: list[Row]
) -> tuple[list[User], list[Role], bool, int]:
    """The content of the three buckets, as the arguments of `AuthState.restore`. Raises Corruption."""
    settings = dict(auth)
    try:
        return (
            [_user(etcd.User.FromString(value)) for _, value in users],
            [_role(etcd.Role.FromString(value)) for _, value in roles],
            settings.get(ENABLED) == b"\x01",
            max(int.from_bytes(settings.get(REVISION, b""), "big"), 1),
        )
    except (DecodeError, UnicodeDecodeError) as error:
        raise Corruption(
            f"{file.path} is damaged: a user or role can't be read: {error}; use another backup"
        ) from error


def _user(stored: etcd.User) -> User:
    return User(stored.name.decode(), stored.password, tuple(sorted(stored.roles)), stored.options.no_password)


def _role(stored: etcd.Role) -> Role:
    permissions = [Permission(granted.key, granted.range_end, granted.permType) for granted in stored.keyPermission]
    return Role(stored.name.decode(), tuple(sorted(permissions, key=lambda granted: (granted.key, granted.range_end))))
