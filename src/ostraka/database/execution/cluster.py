"""Commands about the cluster: its members, nodes, version, alarms, keyspaces and buckets."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

from ostraka.database import commands
from ostraka.database.call_journal import OBJECT_ROWS, PLAIN_CALLS
from ostraka.database.cluster import backup_series, buckets, keyspaces, lineage, members, settings
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import Alarm, Command, Done, Failure, MemberInfo, Reply
from ostraka.database.digest import TrackedTable
from ostraka.database.execution.context import Context
from ostraka.database.features import Feature
from ostraka.model.ids import NodeId

Kind = TypeVar("Kind", bound=Command)


def with_notice(change: Callable[[TrackedTable, Kind], Reply]) -> Callable[[Context, Kind], Reply]:
    """The handler for a change of the catalog. It passes a successful command to the observers of the log."""

    def execute(context: Context, command: Kind) -> Reply:
        reply = change(context.tracked, command)
        if not isinstance(reply, Failure):
            context.notices.append(command)
        return reply

    return execute


def changing_members(change: Callable[[TrackedTable, Kind], Reply]) -> Callable[[Context, Kind], Reply]:
    """The handler for a change of members' addresses."""

    def execute(context: Context, command: Kind) -> Reply:
        context.members_changed = True
        return change(context.tracked, command)

    return execute


def changing_nodes(change: Callable[[TrackedTable, Kind], Reply]) -> Callable[[Context, Kind], Reply]:
    """The handler for a change of the nodes, which is a change of both the catalog and the addresses."""

    def execute(context: Context, command: Kind) -> Reply:
        context.members_changed = True
        return with_notice(change)(context, command)

    return execute


def publish(context: Context, command: commands.Publish) -> Reply:
    is_first = context.table.get(members.registration_key(command.member.id)) is None
    reply = members.publish(context.tracked, command)
    if _begin_lineage(context) or is_first:
        context.notices.append(command)
    return reply


def _begin_lineage(context: Context) -> bool:
    return context.state.knows(Feature.LINEAGE) and lineage.begin(context.tracked)


def add_member(context: Context, command: commands.AddMember) -> Reply:
    context.members_changed = True
    return members.add(context.tracked, command, may_share_urls=context.needs_consent())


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
    known, current = members.known_members(context.table), context.consent.members
    addresses, claims = (
        dict(known.addresses),
        {registration.member.id: registration.member for registration in known.registrations},
    )
    infos = []
    for node in current.everyone():
        claim = claims.get(node, MemberInfo(node, "", (), ()))
        urls = addresses[node].peer_urls if node in addresses else ()
        infos.append(MemberInfo(node, claim.name, urls or claim.peer_urls, claim.client_urls, node in current.learners))
    full = context.state.full_members if context.is_full() else ()
    alarms = sorted({*context.alarms.raised, *[(int(AlarmKind.NOSPACE), member) for member in full]})
    return commands.ClusterDescription(
        context.state.revision, context.index, context.epoch, tuple(infos), tuple(alarms)
    )


def remove_alarms_of_former_members(context: Context, everyone: Sequence[NodeId]) -> None:
    """Clear the alarms of removed members, which can't clear them themselves."""
    context.alarms.forget(members.former_members(context.table))
    context.state.full_members = tuple([member for member in context.state.full_members if member in everyone])


def update_bucket(context: Context, command: commands.UpdateBucket) -> Reply:
    update = partial(buckets.update, with_lowest=context.state.knows(Feature.BUCKET_UPDATE_COPIES))
    return with_notice(update)(context, command)


def change_ring(context: Context, command: commands.ChangeRing) -> Reply:
    change = buckets.change_ring_of_active_nodes if context.state.knows(Feature.ACTIVE_RINGS) else buckets.change_ring
    return with_notice(change)(context, command)


def configure_keyspace(context: Context, command: commands.ConfigureKeyspace) -> Reply:
    change = partial(settings.configure, version=context.state.cluster_version)
    return with_notice(change)(context, command)


def delete_keyspace(context: Context, command: commands.DeleteKeyspace | commands.DeleteClosedKeyspace) -> Reply:
    if refused := keyspaces.delete(context.tracked, command):
        return refused
    if not context.mirror.follows_source:  # A standby has exactly the roles of its source.
        context.auth.forget_keyspace(command.name)
    context.notices.append(command)
    return Done()


def set_series(context: Context, command: commands.SetSeries) -> Reply:
    return backup_series.change(context.tracked, command)
