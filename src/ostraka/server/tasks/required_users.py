"""`--require-users`: a member creates the user root, and enables users, without a call of a client.

It also gives the cluster the revocations that only this member knows, as after the restore of an older backup.
"""

from __future__ import annotations

from ostraka.database.access.auth import ROOT, AuthState
from ostraka.database.access.revocations import missing_roles, outdated_roles
from ostraka.database.commands import (
    AuthCommand,
    AuthEnable,
    ReadStatus,
    RoleAdd,
    RoleDelete,
    UserAdd,
    UserGrantRole,
)
from ostraka.database.mirror.actions import CLOSED, ReadMirror
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Waits, proposal
from ostraka.server.rpc.member import Member


def keep_users_enabled(member: Member) -> None:
    """Check now and then regularly, since a restore or a member without the flag can disable users."""
    settings = member.group.engine.settings

    def check() -> Waits[None]:
        state = member.access.state
        task.every = settings.election_timeout if state.enabled else settings.heartbeat
        step = None if state.unavailable is not None else _revocation(member) if state.enabled else _next_step(state)
        if step is not None:
            yield proposal(member.group, member.access.for_server(step))

    task = Task(member.host, check)
    task.start()


def _revocation(member: Member) -> AuthCommand | None:
    """The next change of the roles that store revocations. A new cluster gets none: it may yet become a mirror."""
    if not member.access.revoked:
        return None
    state, mirror, status = member.access.state, member.query(ReadMirror()), member.query(ReadStatus())
    if mirror is None or status is None or mirror.phase in CLOSED or (status.revision == 1 and len(state.users()) == 1):
        return None
    roles = [role.name for role in state.roles()]
    steps: list[AuthCommand] = [RoleAdd(role) for role in missing_roles(member.access.revoked, roles)]
    return next(iter(steps or map(RoleDelete, outdated_roles(roles))), None)


def _next_step(state: AuthState) -> AuthCommand:
    """The next command on the way to enabled users. Each can be repeated, also by several members at once."""
    root = state.user(ROOT)
    if root is None:
        return UserAdd(ROOT, no_password=True)
    if state.role(ROOT) is None:
        return RoleAdd(ROOT)
    return AuthEnable() if ROOT in root.roles else UserGrantRole(ROOT, ROOT)
