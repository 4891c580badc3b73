"""`--require-users`: a member creates the user root, and enables users, without a call of a client."""

from __future__ import annotations

from ostraka.database.access.auth import ROOT, AuthState
from ostraka.database.commands import AuthCommand, AuthEnable, RoleAdd, UserAdd, UserGrantRole, encode
from ostraka.model.requests import Request
from ostraka.server.rpc.member import Member


def keep_users_enabled(member: Member) -> None:
    """Check now and then regularly, since a restore or a member without the flag can disable users."""
    if member.host.stopped:
        return
    clock, state = member.host.clock, member.access.state

    def check_again(*outcome: object) -> None:
        settings = member.group.engine.settings
        pause = settings.election_timeout if state.enabled else settings.heartbeat
        clock.call_at(clock.now() + pause, lambda: keep_users_enabled(member))

    if state.enabled or state.unavailable is not None:
        check_again()
    else:
        member.group.propose(Request(encode(_next_step(state))), check_again)


def _next_step(state: AuthState) -> AuthCommand:
    """The next command on the way to enabled users. Each can be repeated, also by several members at once."""
    root = state.user(ROOT)
    if root is None:
        return UserAdd(ROOT, no_password=True)
    if state.role(ROOT) is None:
        return RoleAdd(ROOT)
    return AuthEnable() if ROOT in root.roles else UserGrantRole(ROOT, ROOT)
