"""The rules of commands with PBFT, where any member can submit any command. `declarations` gives each one its rule.

| a command about | needs |
|---|---|
| keys, leases, sessions | a user's signature, once users are enabled: see `signed` |
| users and roles | the signatures of f + 1 voters: see `signed` |
| calls of replicated objects | nothing: the program of each member makes them |
| their code and checkpoints | f + 1 voters: see `objects.code` |
| one member | to come from that member |
| the command version | the announcements of all voters |
| members, alarms, the end of leases and replies, automatic compactions, the revision after a restore | f + 1 voters |
| anything else | is refused |

A stored log before version 13 keeps its rules, which check only the commands about members and the version. Such a log
may have any command of version 11 or 12, since a restore gives a cluster the version of its release.

Evidence: tests/database/cluster/test_consent.py. Design: docs/decisions/0051-no-member-decides-alone.md.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.database import commands, error_messages
from ostraka.database.cluster import member_changes, members
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import Command, Compact, Done, RaiseRevision, Reply, encode
from ostraka.database.execution import consents
from ostraka.database.execution.context import Context, Handler
from ostraka.database.features import Feature
from ostraka.database.state import RESTORED_KEY
from ostraka.model.ids import NodeId

MAX_RECORD_BYTES: Final = 8 << 10
"""Maximum size of a command about a member. With a huge name, the list of members would reach no new member."""

PbftRule = Callable[[Context, Handler], Handler]
"""Makes the handler for a request without a signature from the handler that trusts its submitter."""


def refused(context: Context, trusting: Handler) -> Handler:
    """The rule for a command that no PBFT cluster needs. Choose it in doubt."""
    return _refuse if context.needs_consent() else trusting


def from_anybody(context: Context, trusting: Handler) -> Handler:
    """The rule for a command that needs no check of its submitter. Its declaration gives the reason."""
    return trusting


def signed_by_user(context: Context, trusting: Handler) -> Handler:
    """The rule for a client's command. Once users are enabled, only `signed` executes it."""
    return _refuse_unsigned if context.needs_consent() and context.auth.enabled else trusting


def signed_by_voters(context: Context, trusting: Handler) -> Handler:
    """The rule for a change of users and roles. Only `signed` executes it."""
    return refused(context, trusting)


def from_member(is_permitted: Callable[[Any, NodeId], bool]) -> PbftRule:
    """The rule for a command about one member. `is_permitted` gets the command and its submitter."""
    return lambda context, trusting: partial(_execute_if_permitted, is_permitted, trusting)


def from_voter(context: Context, trusting: Handler) -> Handler:
    """The rule for a command whose handler counts the consents of voters."""
    return partial(_execute_if_permitted, lambda command, by: by in context.consent.members.voters, trusting)


def by_voters(count: Callable[[Handler, Context, Any], Reply]) -> PbftRule:
    """The rule for a command that several voters must submit. `count` executes it once they are enough."""
    return lambda context, trusting: partial(count, trusting) if context.needs_consent() else trusting


def announced_by_all(context: Context, trusting: Handler) -> Handler:
    """The rule for `ClusterVersion`."""
    return partial(_raise_version, trusting)


def until_consents_are_listed(context: Context, trusting: Handler) -> Handler:
    """The rule for `AddMember`. Before version 14, any member may submit it, since the id is a hash of the record."""
    return _refuse if context.lists_consents() else partial(_execute_if_permitted, _has_signer_id, trusting)


def _has_signer_id(command: commands.AddMember, by: NodeId) -> bool:
    return command.id == members.signer_id(command.peer_urls, command.key) and not command.promote


def _refuse(context: Context, command: Command) -> Reply:
    return error_messages.NOT_WITH_PBFT


def _refuse_unsigned(context: Context, command: Command) -> Reply:
    return error_messages.USER_EMPTY


def _execute_if_permitted(
    is_permitted: Callable[[Any, NodeId], bool], execute: Handler, context: Context, command: Command
) -> Reply:
    if not context.submitter or not is_permitted(command, context.submitter):
        return error_messages.NOT_THE_MEMBER_ITSELF
    if context.needs_consent() and len(encode(command)) > MAX_RECORD_BYTES:
        return error_messages.RECORD_TOO_LARGE
    return execute(context, command)


def _raise_version(execute: Handler, context: Context, command: commands.ClusterVersion) -> Reply:
    """Raise the version only as far as all voters have announced, since a higher one would stop some of them."""
    announced = dict(members.known_members(context.table).versions)
    common = min([announced.get(voter, 1) for voter in context.consent.members.voters], default=1)
    if not context.submitter or not Feature.CONSENT.is_in(command.version) or command.version > common:
        return error_messages.NOT_THE_MEMBER_ITSELF
    context.members_changed = True  # Links without a proof of their key end now.
    reply = execute(context, command)
    if context.lists_consents():
        member_changes.drop_unused_addresses(context.tracked, member_changes.MAX_UNUSED_ADDRESSES)
    return reply


def set_alarm(execute: Handler, context: Context, command: commands.SetAlarm) -> Reply:
    is_full = command.kind == AlarmKind.NOSPACE and command.member in context.state.full_members
    is_raised = (command.kind, command.member) in context.alarms.raised
    if is_raised if command.raised else not (is_raised or is_full):
        # A consent that is left over would let a faulty member undo the next change of this alarm.
        return commands.AlarmSet(context.state.revision, is_raised)
    is_own = not command.raised and not is_raised and not command.check and command.member == context.submitter
    if is_own or consents.give(context, context.submitter, encode(command)):
        return execute(context, command)
    return error_messages.NEEDS_CONSENT


def raise_revision(execute: Handler, context: Context, command: RaiseRevision) -> Reply:
    """Continue at the median of 2f + 1 voters' clocks, which lies between two correct ones."""
    if context.table.get(RESTORED_KEY) is None:
        return Done()
    faulty = context.consent.max_faulty()
    revisions = context.consent.state(context.submitter, b"raise", command.revision)
    if len(revisions) <= 2 * faulty:
        return error_messages.NEEDS_CONSENT
    return execute(context, RaiseRevision(revisions[faulty]))


def compact(execute: Handler, context: Context, command: commands.ForServer) -> Reply:
    """Compact as far as the retention of f + 1 voters allows. No other command runs without a permission."""
    inner = command.command
    if not isinstance(inner, Compact):
        return error_messages.NOT_WITH_PBFT
    faulty = context.consent.max_faulty()
    revisions = context.consent.state(context.submitter, b"compact", inner.revision)
    if len(revisions) <= faulty:
        return error_messages.NEEDS_CONSENT
    return context.client_handlers[Compact](context, Compact(revisions[faulty]))


def drop_replies(execute: Handler, context: Context, command: commands.DropReplies) -> Reply:
    """Drop what f + 1 voters find expired. Otherwise a faulty primary could drop replies that clients wait for."""
    faulty = context.consent.max_faulty()
    times = context.consent.state(context.submitter, b"replies", command.time)
    large_before = context.consent.state(context.submitter, b"large replies", command.large_before)
    if min(len(times), len(large_before)) <= faulty:
        return error_messages.NEEDS_CONSENT
    return execute(context, commands.DropReplies(times[faulty], large_before[faulty]))
