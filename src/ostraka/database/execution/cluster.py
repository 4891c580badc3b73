"""Commands about the cluster: its members, nodes, version, alarms, keyspaces and buckets."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from ostraka.database import commands, error_messages
from ostraka.database.call_journal import OBJECT_ROWS, PLAIN_CALLS
from ostraka.database.cluster import keyspaces, lineage, members
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import Alarm, Command, Done, Failure, MemberInfo, Reply
from ostraka.database.digest import TrackedTable
from ostraka.database.execution.context import Context
from ostraka.database.features import Feature
from ostraka.database.mirror.steps import READ_ONLY
from ostraka.model.ids import NodeId


def publish(context: Context, command: commands.Publish) -> Reply:
    is_first = context.table.get(members.registration_key(command.member.id)) is None
    reply = members.publish(context.tracked, command)
    if _begin_lineage(context) or is_first:
        context.notices.append(command)
    return reply


def _begin_lineage(context: Context) -> bool:
    return context.state.knows(Feature.LINEAGE) and lineage.begin(context.tracked)


def change_members(change: Callable[[TrackedTable, Any], Reply], context: Context, command: Command) -> Reply:
    """Execute a command that changes members' addresses."""
    context.members_changed = True
    return change(context.tracked, command)


def change_nodes(change: Callable[[TrackedTable, Any], Reply], context: Context, command: Command) -> Reply:
    context.members_changed = True
    return notify_if_done(change, context, command)


def cluster_version(context: Context, command: commands.ClusterVersion) -> Reply:
    context.require_supported(command.version)
    skips_types = not context.state.knows(Feature.TYPED_CALLS) and Feature.PLAIN_CALLS.is_in(command.version)
    if skips_types and any(context.table.scan(*OBJECT_ROWS)):
        context.table.put(PLAIN_CALLS, b"1")
    context.state.cluster_version = max(context.state.cluster_version, command.version)
    if _begin_lineage(context):
        context.notices.append(command)
    return Done()


def member_version(context: Context, command: commands.MemberVersion) -> Reply:
    return members.set_version(context.tracked, command)


def alarm(context: Context, command: Alarm) -> Reply:
    full = set(context.state.full_members) - {command.member}
    context.state.full_members = tuple(sorted(full | {command.member} if command.raised else full))
    return Done()


def set_alarm(context: Context, command: commands.SetAlarm) -> Reply:
    full = command.kind == AlarmKind.NOSPACE and command.member in context.state.full_members
    found = full or (command.kind, command.member) in context.alarms.raised
    refused = context.alarms.change(command)
    if full and not command.raised:
        alarm(context, Alarm(command.member, False))
    context.notices.append(command)
    return refused or commands.AlarmSet(context.state.revision, found)


def describe(context: Context) -> Reply:
    """The members of a PBFT cluster, and the alarms that have an effect."""
    known, present = members.known_members(context.table), context.consent.members
    addresses, claims = dict(known.addresses), {each.member.id: each.member for each in known.registrations}
    infos = []
    for node in present.everyone():
        claim = claims.get(node, MemberInfo(node, "", (), ()))
        urls = addresses[node].peer_urls if node in addresses else ()
        infos.append(MemberInfo(node, claim.name, urls or claim.peer_urls, claim.client_urls, node in present.learners))
    full = context.state.full_members if context.is_full() else ()
    alarms = sorted({*context.alarms.raised, *[(int(AlarmKind.NOSPACE), each) for each in full]})
    return commands.ClusterDescription(
        context.state.revision, context.index, context.epoch, tuple(infos), tuple(alarms)
    )


def remove_alarms_of_former_members(context: Context, everyone: Sequence[NodeId]) -> None:
    """Clear the alarms of removed members, which can't clear them themselves."""
    context.alarms.forget(members.former_members(context.table))
    context.state.full_members = tuple([each for each in context.state.full_members if each in everyone])


def create(create: Callable[[TrackedTable, Any], Reply], context: Context, command: Command) -> Reply:
    """Create a keyspace or bucket."""
    if context.mirror.follows_source and not isinstance(command, commands.CreateMirrorKeyspace):
        return READ_ONLY
    return context.alarm_error() or notify_if_done(create, context, command)


def notify_if_done(execute: Callable[[TrackedTable, Any], Reply], context: Context, command: Command) -> Reply:
    """Execute a command about keyspaces or buckets, and pass it to the observers of the log if it has succeeded."""
    reply = execute(context.tracked, command)
    if not isinstance(reply, Failure):
        context.notices.append(command)
    return reply


def delete_keyspace(context: Context, command: commands.DeleteKeyspace | commands.DeleteClosedKeyspace) -> Reply:
    if context.alarms.has(AlarmKind.CORRUPT):
        return error_messages.CORRUPT
    if refused := keyspaces.delete(context.tracked, command):
        return refused
    if not context.mirror.follows_source:  # A standby has exactly the roles of its source.
        context.auth.forget_keyspace(command.name)
    context.notices.append(command)
    return Done()
