"""The commands about PBFT's consents since command version 14: to membership changes, their list, and withdrawals.

Evidence: tests/database/cluster/test_member_changes.py. Design: docs/decisions/0060-membership-is-signed-state.md.
"""

from __future__ import annotations

from msgspec.structs import replace

from ostraka.database import commands, error_messages
from ostraka.database.cluster import member_changes
from ostraka.database.cluster.consent import CONSENT_LIFETIME, ConsentGiven, id_of
from ostraka.database.cluster.member_changes import CHANGE_CONSENT_LIFETIME
from ostraka.database.commands import ChangeMembership, Done, ListedConsent, Reply, decode_command, encode
from ostraka.database.execution.context import Context
from ostraka.model.ids import SECOND, Duration, NodeId


def give(context: Context, voter: NodeId, subject: bytes, lifetime: Duration = CONSENT_LIFETIME) -> bool:
    """Record a voter's consent to an encoded command. Returns True if it completes that of f + 1 voters."""
    if voter in context.consent.members.voters:
        context.notices.append(ConsentGiven(voter, subject))
    is_complete = context.consent.give(voter, subject, context.now, lifetime)
    if not is_complete and context.lists_consents():
        context.consent.describe(voter, subject, context.now + lifetime)
    return is_complete


def consent_to_change(context: Context, command: ChangeMembership) -> Reply:
    """Count the submitter's consent. `Done` means that the change is agreed, not that it is made."""
    if command.is_anonymous and context.auth.enabled:  # Users were enabled while the command was on its way.
        return error_messages.USER_EMPTY
    change = replace(command, is_anonymous=False)
    if change in member_changes.agreed(context.table):
        return Done()
    if not member_changes.is_possible(context.table, change, context.consent.members):
        return error_messages.IMPOSSIBLE_CHANGE
    if not give(context, context.submitter, encode(change), CHANGE_CONSENT_LIFETIME):
        return error_messages.NEEDS_CONSENT
    member_changes.agree(context.tracked, change)
    context.members_changed = True
    return Done()


def after_new_members(context: Context) -> None:
    """Forget all changes that the new members make impossible, so that none becomes possible again much later."""
    now = context.consent.members
    member_changes.drop_impossible(context.tracked, now)
    for voter, _, subject in context.consent.listed():
        change = decode_command(subject)
        if isinstance(change, ChangeMembership) and member_changes.target_of(change, now) is None:
            context.consent.withdraw(voter, subject)


def forget_anonymous(context: Context) -> None:
    """Forget the consents that anybody could have asked a member for, because users were disabled until now."""
    for voter, _, subject in context.consent.listed():
        if isinstance(decode_command(subject), ChangeMembership | commands.SetAlarm):
            context.consent.withdraw(voter, subject)


def list_all(context: Context) -> Reply:
    listed = [
        ListedConsent(id_of(subject), voter, subject, (until - context.now) // SECOND)
        for voter, until, subject in context.consent.listed()
        if context.now <= until
    ]
    agreed = [
        ListedConsent(id_of(encoded), 0, encoded, 0) for encoded in map(encode, member_changes.agreed(context.table))
    ]
    return commands.ConsentList((*agreed, *listed))


def withdraw(context: Context, voter: NodeId, wanted: str) -> Reply:
    for signer, _, subject in context.consent.listed():
        if signer == voter and id_of(subject) == wanted:
            context.consent.withdraw(voter, subject)
            return Done()
    return error_messages.NO_SUCH_CONSENT
