"""A salvage opens no database that may have needed a login. Only root can open it, with `ostraka auth disable`.

Evidence: tests/backup/test_after_salvage.py, tests/backup/test_salvage.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ostraka.backup.recovery.salvage.losses import Losses, commands_in
from ostraka.database.access.auth import ROOT, AuthState
from ostraka.database.access.users import Role, User
from ostraka.database.commands import (
    AuthCommand,
    ForServer,
    ForUser,
    TokenCreate,
    TokenCreateUpTo,
    TokenExpire,
    TokenRenew,
    decode_command,
)
from ostraka.model.requests import Entry
from ostraka.sharding.commands import ALL_KEYS

_TRACE_OF_USERS: Final = AuthCommand | ForUser | ForServer | TokenCreate | TokenCreateUpTo | TokenRenew | TokenExpire
"""These commands count even if the replay refuses them, as it refuses `AuthEnable` after the loss of root."""


def needs_lock(auth: AuthState, losses: Losses, entries: Iterable[Entry]) -> bool:
    """True if the damage may have opened the database, or has locked root out. `entries`: those after the table."""
    if not losses.is_partial:
        return False
    if auth.enabled:
        root = auth.user(ROOT)
        return root is None or ROOT not in root.roles
    if losses.users:
        return True
    # Lost entries may have enabled users. Without any trace of users, all saved data is from the time before that.
    traces = (isinstance(command, _TRACE_OF_USERS) for command in commands_in(entries, decode_command))
    return losses.ranges() == [*ALL_KEYS] and (bool(auth.users()) or any(traces))


def lock(auth: AuthState, password: bytes) -> None:
    """Enable users, and give root all rights. `password`: the hash of its new one; b"": it keeps any that it has."""
    old = auth.user(ROOT) or User(ROOT)
    root = User(ROOT, password or old.password, tuple(sorted({*old.roles, ROOT})))
    users = [root, *[user for user in auth.users() if user.name != ROOT]]
    roles = auth.roles() if auth.role(ROOT) else [*auth.roles(), Role(ROOT)]
    auth.tokens.end_all()  # Some may be back after their end.
    auth.restore(users, roles, enabled=True, revision=auth.revision + 1)
