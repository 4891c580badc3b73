"""The requests of etcd's Auth service that change users and roles, as commands."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable
from typing import Any, Final

from ostraka.api import etcd
from ostraka.database import commands
from ostraka.database.commands import Command, Permission
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status

PASSWORD_MISSING: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: the password is empty; nothing was done; give a password",
)
INVALID_HASH: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: hashedPassword is not base64; nothing was done",
)


def _add_user(ask: etcd.AuthUserAddRequest) -> Command | Refusal:
    if ask.options.no_password or not ask.hashedPassword:  # Without the option, the user can get a password later.
        return commands.UserAdd(ask.name, b"", ask.options.no_password)
    stored = _stored_hash(ask)
    return commands.UserAdd(ask.name, stored) if isinstance(stored, bytes) else stored


def _change_password(ask: etcd.AuthUserChangePasswordRequest) -> Command | Refusal:
    stored = _stored_hash(ask)
    return commands.UserChangePassword(ask.name, stored) if isinstance(stored, bytes) else stored


def _stored_hash(ask: etcd.AuthUserAddRequest | etcd.AuthUserChangePasswordRequest) -> bytes | Refusal:
    """The hash of the password in a request. As in etcd, a client may send the hash itself."""
    if not ask.hashedPassword:
        return PASSWORD_MISSING
    try:
        return b64decode(ask.hashedPassword, validate=True)
    except ValueError:
        return INVALID_HASH


def _grant_permission(ask: etcd.AuthRoleGrantPermissionRequest) -> Command:
    given = Permission(ask.perm.key, ask.perm.range_end, ask.perm.permType) if ask.HasField("perm") else None
    return commands.RoleGrantPermission(ask.name, given)


def _revoke_permission(ask: etcd.AuthRoleRevokePermissionRequest) -> Command:
    return commands.RoleRevokePermission(ask.role, ask.key, ask.range_end)


def _delete_user(ask: etcd.AuthUserDeleteRequest) -> Command:
    return commands.UserDelete(ask.name)


def _grant_role(ask: etcd.AuthUserGrantRoleRequest) -> Command:
    return commands.UserGrantRole(ask.user, ask.role)


def _revoke_role(ask: etcd.AuthUserRevokeRoleRequest) -> Command:
    return commands.UserRevokeRole(ask.name, ask.role)


def _add_role(ask: etcd.AuthRoleAddRequest) -> Command:
    return commands.RoleAdd(ask.name)


def _delete_role(ask: etcd.AuthRoleDeleteRequest) -> Command:
    return commands.RoleDelete(ask.role)


COMMANDS: Final[dict[str, Callable[[Any], Command | Refusal]]] = {
    "AuthEnable": lambda ask: commands.AuthEnable(),
    "AuthDisable": lambda ask: commands.AuthDisable(),
    "UserAdd": _add_user,
    "UserDelete": _delete_user,
    "UserChangePassword": _change_password,
    "UserGrantRole": _grant_role,
    "UserRevokeRole": _revoke_role,
    "RoleAdd": _add_role,
    "RoleDelete": _delete_role,
    "RoleGrantPermission": _grant_permission,
    "RoleRevokePermission": _revoke_permission,
}
"""The methods that change users and roles, with the command for each request."""
