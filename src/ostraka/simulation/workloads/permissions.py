"""A workload of users whose permissions change while they read and write.

The first client is an administrator, who changes users, roles and permissions at random, and enables and disables auth.
Each client identifies itself at the node that it asks, as the server does. `replay` checks each result: a command is
executed only if the reference model permits it at this point of the log. Reads are checked here.
"""

from __future__ import annotations

from typing import Any, Final

from ostraka.database import commands as c
from ostraka.database import error_messages
from ostraka.database.access.auth import AuthState
from ostraka.database.access.users import NOBODY, Caller, ReadAuth
from ostraka.database.etcd_enums import PermissionKind
from ostraka.errors import OstrakaError
from ostraka.model.ids import Rng, roll
from ostraka.simulation.workloads.registers import Attempt, Client
from ostraka.simulation.workloads.transactions import KEYS, DatabaseOperation, Transactions

USERS: Final = ("root", "ann", "bob")
ROLES: Final = ("root", "reader", "writer", "both")
GRANTED_ENDS: Final = (b"", b"", b"", b"kb", b"l", b"m", b"m", b"\0")
_HIDDEN: Final = c.encode(error_messages.REPLY_OF_ANOTHER_USER)


def draw_auth_command(rng: Rng) -> c.Command:
    """A random command of the Auth service. Permissions and roles are granted more often than they are revoked."""
    user, role = USERS[roll(rng, len(USERS))], ROLES[roll(rng, len(ROLES))]
    key, range_end = KEYS[roll(rng, len(KEYS))], GRANTED_ENDS[roll(rng, len(GRANTED_ENDS))]
    permission = c.Permission(key, range_end, PermissionKind(roll(rng, 3)))
    frequent = (
        c.RoleGrantPermission(role, permission),
        c.UserGrantRole(user, role),
        c.UserGrantRole("root", "root"),
        c.UserAdd(user, b"hash"),
        c.RoleAdd(role),
        c.AuthEnable(),
    )
    rare = (
        c.RoleRevokePermission(role, key, range_end),
        c.UserRevokeRole(user, role),
        c.UserChangePassword(user, b"other"),
        c.UserDelete(user),
        c.RoleDelete(role),
        c.AuthDisable(),
    )
    return rare[roll(rng, len(rare))] if roll(rng, 3) == 0 else frequent[roll(rng, len(frequent))]


class Permissions(Transactions):
    """The workload of users and permissions. Its clients wait, time out and retry like those of `Transactions`."""

    def _new_database_operation(self, client: Client) -> DatabaseOperation:
        if client.number == 1 and roll(self._rng, 2):
            command = draw_auth_command(self._rng)
            return DatabaseOperation(client, command, True, self._known_revision, self._world.now)
        return super()._new_database_operation(client)

    def _caller(self, client: Client, auth: AuthState) -> Caller:
        """The client's user, as the server identifies it when a call starts. Some attempts have another user."""
        user = USERS[(client.number - 1 + (roll(self._rng, 8) == 0)) % len(USERS)]
        return Caller(user, auth.revision) if auth.user(user) is not None else NOBODY

    def _encoded(self, attempt: Attempt, command: Any) -> bytes:
        auth: AuthState = self._group(attempt).query(ReadAuth())
        if auth.enabled:
            caller = self._caller(attempt.operation.client, auth)
            command = c.ForUser(caller.user, caller.revision, command)
        return super()._encoded(attempt, command)

    def _executed(self, attempt: Attempt, reply: bytes | None, error: OstrakaError | None) -> None:
        replay, name = self._world.oracle.replay, (attempt.operation.client.session, attempt.operation.number)
        if reply == _HIDDEN:
            # The first attempt had another user, or none. The client can't learn the outcome.
            self._world.counts["a hidden reply"] += 1
            self._note_reply(attempt, None)
        elif (*name, reply) in replay.passing_refusals and replay.executed[name] != reply:
            self._note_reply(attempt, None)  # A retry has had another result since.
        else:
            super()._executed(attempt, reply, error)

    def _query(self, attempt: Attempt, command: Any) -> None:
        group = self._group(attempt)
        auth: AuthState = group.query(ReadAuth())
        caller = self._caller(attempt.operation.client, auth)
        refusal = auth.command_error(caller, command)
        if refusal is None:
            super()._query(attempt, command)
        expected = self._world.oracle.replay.read_refusal(group.applied, caller, command)
        actual = None if refusal is None else refusal.message
        assert actual == expected, f"{attempt}: {command} of {caller} was answered {actual}, but the model {expected}"
        self._world.counts["a permitted read" if refusal is None else "a refused read"] += auth.enabled
