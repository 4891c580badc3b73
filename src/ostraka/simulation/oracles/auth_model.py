"""The reference model of users, roles and permissions: a simple implementation of etcd's rules with sets and dicts.

Tests and the simulator compare the database with it. The two share only the classes of the commands.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator
from typing import Any

from ostraka.database import commands as c
from ostraka.simulation.oracles.reference import State

READ, WRITE, READWRITE = 0, 1, 2
NO_NAME = "etcdserver: user name is empty"
OUTDATED = "etcdserver: revision of auth store is old"
DENIED = "etcdserver: permission denied"
NO_USER = "etcdserver: user name not found"
NO_ROLE = "etcdserver: role name not found"
INVALID = "etcdserver: invalid auth management"

Grants = dict[tuple[bytes, bytes], int]
"""The permissions of a role: the kind of access by key and range end."""


class AuthModel:
    """Users, roles and permissions. Methods return an error as its message."""

    def __init__(self) -> None:
        self.version = 0  # The cluster version.
        self.enabled = False
        self.revision = 1
        self.users: dict[str, set[str]] = {}  # The roles of each user.
        self.roles: dict[str, Grants] = {}
        self._sharded: set[tuple[str, str, bytes, bytes]] = set()  # Keyspace, role and range of each permission.

    def after_keyspace_change(self, command: c.InKeyspace | c.DeleteKeyspace | c.DeleteClosedKeyspace) -> AuthModel:
        """The model after such a command has succeeded. Each changed role raises the auth revision."""
        new = copy.deepcopy(self)
        if not isinstance(command, c.InKeyspace):
            new._sharded = {entry for entry in self._sharded if entry[0] != command.name}
            new.revision += len({role for _, role, _, _ in self._sharded - new._sharded})
            return new
        change = command.command
        if isinstance(change, c.RoleRevokePermission):
            new._sharded.remove((command.keyspace, change.role, change.key, change.range_end))
        elif change.permission is not None:
            new._sharded.add((command.keyspace, change.role, change.permission.key, change.permission.range_end))
        new.revision += 1
        return new

    def after(self, command: Any) -> tuple[AuthModel, str | None]:
        """The model after a command of the Auth service, and the command's error. The old model stays valid."""
        new = copy.deepcopy(self)
        error, changed = new._execute(command)
        new.revision += changed
        return (self, error) if error else (new, None)

    def _execute(self, command: Any) -> tuple[str | None, bool]:
        """Execute a command. Returns its error, and whether it raises the auth revision."""
        users, roles = self.users, self.roles
        match command:
            case c.ClusterVersion(version):
                self.version = max(self.version, version)
                return None, False
            case c.AuthEnable():
                if not self.enabled and "root" not in users:
                    return "etcdserver: root user does not exist", False
                if not self.enabled and "root" not in users["root"]:
                    return "etcdserver: root user does not have root role", False
                self.enabled = True
                return None, False
            case c.AuthDisable():
                was_enabled, self.enabled = self.enabled, False
                return None, was_enabled
            case c.UserAdd(name):
                if not name or name in users:
                    return "etcdserver: user name already exists" if name else NO_NAME, False
                users[name] = set()
            case c.UserDelete(name):
                if self.enabled and name == "root":
                    return INVALID, False
                if users.pop(name, None) is None:
                    return NO_USER, False
            case c.UserChangePassword(name):
                if name not in users:
                    return NO_USER, False
            case c.UserGrantRole(name, role):
                if name not in users or not (role == "root" or role in roles):
                    return NO_ROLE if name in users else NO_USER, False
                if role in users[name]:
                    return None, False
                users[name].add(role)
            case c.UserRevokeRole(name, role):
                if self.enabled and name == role == "root":
                    return INVALID, False
                if name not in users or role not in users[name]:
                    return "etcdserver: role is not granted to the user" if name in users else NO_USER, False
                users[name].remove(role)
            case _:
                return self._execute_on_roles(command)
        return None, True

    def _execute_on_roles(self, command: Any) -> tuple[str | None, bool]:
        users, roles = self.users, self.roles
        match command:
            case c.RoleAdd(role):
                if not role or role in roles:
                    return "etcdserver: role name already exists" if role else "etcdserver: role name is empty", False
                roles[role] = {}
            case c.RoleDelete(role):
                if self.enabled and role == "root":
                    return INVALID, False
                if roles.pop(role, None) is None:
                    return NO_ROLE, False
                self._sharded = {entry for entry in self._sharded if entry[1] != role}
                for granted in users.values():
                    granted.discard(role)
            case c.RoleGrantPermission(role, permission):
                if permission is None:
                    return "etcdserver: permission not given", False
                key, end = permission.key, permission.range_end
                if not key or (end not in (b"", b"\0") and end <= key):
                    return INVALID, False
                if role not in roles:
                    return NO_ROLE, False
                roles[role][key, end] = permission.kind
            case c.RoleRevokePermission(role, key, end):
                if role not in roles or (key, end) not in roles[role]:
                    error = "etcdserver: permission is not granted to the role"
                    return error if role in roles else NO_ROLE, False
                del roles[role][key, end]
        return None, True

    def refusal(self, user: str, revision: int, command: Any, state: State) -> str | None:
        """The error if the user lacks a permission for a command. `state`: all keys."""
        if not self.enabled:
            return None
        if isinstance(command, c.CommitTransaction):
            writes = [c.Put(write.key, prev_kv=True) if isinstance(write, c.Add) else write for write in command.writes]
            same = c.Txn((), (*[c.Range(*read) for read in command.reads], *writes))
            return self.refusal(user, revision, c.LeaseGrant(1, 1), state) or self.refusal(user, revision, same, state)
        is_root = "root" in self.users.get(user, ())
        if not isinstance(command, c.Put | c.Range | c.DeleteRange | c.Txn):
            if not revision:
                return NO_NAME
            if isinstance(command, c.LeaseGrant) or is_root:
                return None
            if not isinstance(command, c.LeaseRevoke | c.LeaseTimeToLive):
                return DENIED if user in self.users else NO_USER
        for kind, key, end in needs(command, state):
            if not revision:
                return NO_NAME
            if revision < self.revision:
                return OUTDATED
            if not is_root and not self._covers(self._grants(user, kind), key, end):
                return DENIED
        return None

    def _grants(self, user: str, kind: int) -> list[tuple[bytes, bytes]]:
        roles = [self.roles.get(role, {}) for role in sorted(self.users.get(user, ()))]
        return [key_range for role in roles for key_range, granted in role.items() if granted in (kind, READWRITE)]

    def _covers(self, grants: Iterable[tuple[bytes, bytes]], key: bytes, end: bytes) -> bool:
        """True if each key of a range is in one of the granted ranges.

        The first key without a grant can only be the start of the range, or the end of a grant. Only these are checked.
        """
        ends = [last if last else first + b"\x00" for first, last in grants if last != b"\0"]
        return all(
            any(_within(candidate, *granted) for granted in grants)
            for candidate in [key, *(boundary for boundary in ends if boundary > key and _within(boundary, key, end))]
        )


def needs(command: Any, state: State) -> Iterator[tuple[int, bytes, bytes]]:
    """The kind of access, key and range end of each permission that a command needs."""
    match command:
        case c.Put():
            yield WRITE, command.key, b""
            if command.prev_kv:
                yield READ, command.key, b""
            yield from _needs_of_lease(WRITE, command.lease, state)
        case c.Range():
            yield READ, command.key, command.range_end
        case c.DeleteRange():
            yield WRITE, command.key, command.range_end
            if command.prev_kv:
                yield READ, command.key, command.range_end
        case c.Txn():
            for compare in command.compares:
                yield READ, compare.key, compare.range_end
            for operation in command.success + command.failure:
                yield from needs(operation, state)
        case c.LeaseRevoke():
            yield from _needs_of_lease(WRITE, command.id, state)
        case c.LeaseTimeToLive() if command.keys:
            yield from _needs_of_lease(READ, command.id, state)


def _needs_of_lease(kind: int, lease: int, state: State) -> Iterator[tuple[int, bytes, bytes]]:
    return ((kind, key, b"") for key, pair in state.items() if lease and pair.lease == lease)


def _within(key: bytes, start: bytes, end: bytes) -> bool:
    if end == b"\0":
        return key >= start
    return start <= key < end if end else key == start
