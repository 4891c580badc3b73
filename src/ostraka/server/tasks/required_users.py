"""`--require-users`: a member creates the user root, and enables users, without a call of a client."""

from __future__ import annotations

from ostraka.database.access.auth import ROOT, AuthState
from ostraka.database.commands import AuthCommand, AuthEnable, RoleAdd, UserAdd, UserGrantRole


def next_step(state: AuthState) -> AuthCommand | None:
    """The next command on the way to enabled users. Each can be repeated, also by several members at once."""
    root = state.user(ROOT)
    if state.enabled:
        return None
    if root is None:
        return UserAdd(ROOT, no_password=True)
    if state.role(ROOT) is None:
        return RoleAdd(ROOT)
    return AuthEnable() if ROOT in root.roles else UserGrantRole(ROOT, ROOT)
