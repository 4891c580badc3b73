"""Events that name the actor of a change of users, members or keyspaces.

Every member records the change itself: see `changes`. But the replicated state does not tell who asked for it. Only the
member that has served the call knows that, so it records a second event. Two callers can both succeed with one change,
so the event says only that the actor "has asked" for it.

With PBFT, a change needs the consent of f + 1 voters. The log has these, so every member records them.

Evidence: tests/server/monitoring/test_actors.py.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import asdict

from ostraka.database import commands
from ostraka.database.access.users import Caller
from ostraka.database.cluster.consent import ConsentGiven
from ostraka.database.commands import ChangeMembership, Command, decode_command
from ostraka.node.basics.timeline import Timeline
from ostraka.server.monitoring.call_texts import shown, shown_address
from ostraka.server.rpc.calls import Rpc

_USER_CHANGES: Final[dict[type, str]] = {
    commands.AuthEnable: "enable authentication",
    commands.AuthDisable: "disable authentication",
    commands.UserAdd: "add the user {name}",
    commands.UserDelete: "delete the user {name}",
    commands.UserChangePassword: "change the password of the user {name}",
    commands.UserGrantRole: "grant the role {role} to the user {user}",
    commands.UserRevokeRole: "revoke the role {role} from the user {user}",
    commands.RoleAdd: "add the role {name}",
    commands.RoleDelete: "delete the role {name}",
    commands.RoleGrantPermission: "grant a permission to the role {role}",
    commands.RoleRevokePermission: "revoke a permission from the role {role}",
}


class Actor:
    """The caller of one call. Create it before the change, which may end the caller's token or delete its user."""

    def __init__(self, rpc: Rpc) -> None:
        member, access = rpc.member, rpc.member.access
        self._timeline: Final = member.host.timeline
        self._member_id: Final = member.id
        # With PBFT, a member's key counts as `root`, although it is not that user's.
        caller = access.identify(rpc.call) if access.enabled and access.signed is None else None
        address = shown_address(rpc.flow.address)
        if access.is_own_backup(rpc.call.head):
            self._name = "the automatic restore"
        elif isinstance(caller, Caller) and caller.user:
            self._name = f"the user {_quoted(caller.user)} at {address}"
        else:
            self._name = f"a client at {address}"

    def record(self, kind: str, change: str) -> None:
        """Record a request that this member has accepted. `change`: such as "delete the keyspace orders"."""
        # Without the member's name, the timeline would merge this event with an equal request to another member.
        self._timeline.record(kind, f"{self._name} has asked {self._timeline.name(self._member_id)} to {change}")


def record_consent(timeline: Timeline, consent: ConsentGiven) -> None:
    """Record a voter's consent, if it is about users or members."""
    command, voter = decode_command(consent.subject), timeline.name(consent.voter)
    if isinstance(command, ChangeMembership):
        timeline.record("member", f"{voter} has consented to {_membership_change(timeline, command)}")
    elif type(command) in _USER_CHANGES:
        timeline.record("user", f"{voter} has consented to {user_change(command)}")


def user_change(command: Command) -> str:
    """A change of users or roles, in words."""
    if isinstance(command, commands.InKeyspace):
        command = command.command
    names = {field: _quoted(value) for field, value in asdict(command).items() if isinstance(value, str)}
    return _USER_CHANGES[type(command)].format_map(names)


def member_addition(peer_urls: tuple[str, ...]) -> str:
    return f"add a member at {shown(', '.join(peer_urls))}"


def _membership_change(timeline: Timeline, change: ChangeMembership) -> str:
    if not change.member:
        return member_addition(change.peer_urls)
    if change.key:
        return f"replace the member {timeline.name(change.member)}"
    return f"{'promote' if change.promotes else 'remove'} the member {timeline.name(change.member)}"


def _quoted(name: str) -> str:
    """A name in quotes, so that it can't pass for a part of the sentence. A long one would displace the rest."""
    return shown(repr(name))
