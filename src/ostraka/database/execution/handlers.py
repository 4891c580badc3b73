"""The handler of each command. It depends on the alarms, on auth, on the cluster version, and on being a mirror."""

from __future__ import annotations

from functools import partial
from typing import Final, get_args

from ostraka.database import commands, error_messages, txn
from ostraka.database.access.users import NOBODY
from ostraka.database.cluster import buckets, keyspaces, lineage, members, nodes, placement, repairs
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import Command, Failure, Reply
from ostraka.database.execution import byzantine, cluster, keys, leases, revisions, users
from ostraka.database.execution.context import Context, Handler
from ostraka.database.features import Feature
from ostraka.database.mirror.steps import FENCED, is_write
from ostraka.database.state import USES_TRANSACTIONS_KEY
from ostraka.errors import NewerFormat

_COMMANDS_OF: Final[dict[Feature, tuple[type[Command], ...]]] = {
    Feature.USERS: (
        *get_args(commands.AuthCommand),
        *(commands.TokenCreate, commands.TokenRenew, commands.TokenExpire, commands.ForUser, commands.ForServer),
    ),
    Feature.CLIENT_ALARMS: (commands.SetAlarm,),
    Feature.CORRUPTION_CHECKS: (commands.CompareStates, commands.ReportHash),
    Feature.SHARDED_KEYSPACES: (commands.CreateKeyspace, commands.DeleteKeyspace),
    Feature.BUCKETS: (commands.CreateBucket, commands.DeleteBucket, commands.ChangeRing, commands.SetSessionKey),
    Feature.PLACEMENT: get_args(commands.PlacementCommand),
    Feature.KEYSPACE_CLOSING: (commands.DeleteClosedKeyspace,),
    Feature.MIRRORS: (commands.MirrorStep,),
    Feature.RAISED_REVISIONS: (commands.RaiseRevision,),
    Feature.DATA_NODES: (commands.AddNode, commands.UpdateNode, commands.SetNodeState),
    Feature.TIME_MARKS: (commands.MarkTime,),
    Feature.SHARDED_MIRRORS: (commands.CreateMirrorKeyspace,),
    Feature.LINEAGE: (commands.SetForked,),
    Feature.KEYSPACE_URLS: (commands.SetKeyspaceUrls,),
    Feature.LEADER_ZONES: (commands.SetLeaderZones,),
    Feature.REPAIR_PERMITS: (commands.BeginRepair, commands.EndRepair),
    Feature.LOGGED_CONSENT: (commands.ChangeMembership,),
    Feature.REPAIRS: (commands.ReportHashOfCopy,),
}
"""The commands that each feature adds. Until all members know it, they are refused as older members refuse them."""
_REFUSED_BY_MIRRORS: Final[tuple[type[Command], ...]] = (
    commands.ForUser,
    commands.ForServer,
    commands.LeaseRenew,
    commands.Calls,
)
"""The commands besides those of clients that a closed mirror refuses if they write."""
_REFUSED_BY_FENCES: Final[tuple[type[Command], ...]] = (
    *(commands.Put, commands.DeleteRange, commands.Txn),
    *(commands.Compact, commands.LeaseGrant, commands.LeaseRevoke),
)


def choose(context: Context) -> None:
    """Choose the handler of each command by alarms, auth and version, so that a put need not check these."""
    full = context.is_full()  # Deletions and compactions are executed even if this is true.
    clients = context.client_handlers = _client_handlers(full)
    has_users = context.state.knows(Feature.USERS)
    clients[commands.InKeyspace] = users.change_permissions_in_keyspace if has_users else _refuse_unknown
    if not context.state.knows(Feature.TRANSACTIONS) and context.table.get(USES_TRANSACTIONS_KEY) is None:
        clients |= dict.fromkeys((commands.CommitTransaction, commands.ReserveKeys), _first_transaction)
    if context.alarms.has(AlarmKind.CORRUPT):
        clients |= dict.fromkeys(
            (commands.Put, commands.DeleteRange, commands.Compact, commands.LeaseGrant, commands.LeaseRevoke),
            _refuse_as_corrupt,
        )
        clients[commands.Txn] = _refuse_txn_as_corrupt
    for kind in _REFUSED_BY_FENCES if context.mirror.fences else ():
        clients[kind] = partial(_execute_unless_write, FENCED, clients[kind])
    is_fenced = context.alarms.has(AlarmKind.CORRUPT) and context.state.knows(Feature.WIDE_CORRUPT_ALARM)
    if is_fenced:
        clients |= dict.fromkeys((*get_args(commands.AuthCommand), commands.InKeyspace), _refuse_as_corrupt)
    context.handlers = _member_handlers() | clients
    if context.state.knows(Feature.ACTIVE_RINGS):
        context.handlers[commands.ChangeRing] = partial(cluster.notify_if_done, buckets.change_ring_of_active_nodes)
    if is_fenced:
        context.handlers |= dict.fromkeys(
            (commands.DeleteBucket, commands.SetReplicas, commands.SetLeaderZones), _refuse_as_corrupt
        )
    if full or context.alarms.has(AlarmKind.CORRUPT):
        context.handlers[commands.Calls] = _refuse_for_space if full else _refuse_as_corrupt
    if context.auth.enabled:
        context.handlers |= dict.fromkeys(clients, partial(users.execute_for, NOBODY))
    if context.mirror.is_closed:
        for kind in [*clients, *_REFUSED_BY_MIRRORS]:
            context.handlers[kind] = partial(_execute_in_mirror, context.handlers[kind])
    context.auth.unavailable = None if has_users else error_messages.NO_USERS_YET
    for feature, kinds in _COMMANDS_OF.items():
        if not context.state.knows(feature):
            context.handlers |= dict.fromkeys(kinds, _refuse_unknown)
    if not context.supports(Feature.REPLICATED_OBJECTS):
        context.handlers[commands.Calls] = _refuse_unknown
    if context.byzantine:
        byzantine.restrict(context)
        # Older members can't decode a later command. A session stores the refusal, so it must be the same as theirs.
        for feature, kinds in _COMMANDS_OF.items():
            if not context.state.knows(feature) and not feature.is_in(Feature.CONSENT.version):
                context.handlers |= dict.fromkeys(kinds, _refuse_unknown)


def _client_handlers(full: bool) -> dict[type[Command], Handler]:
    """The handlers of the commands that need permissions if auth is enabled."""
    return {
        commands.Put: _refuse_for_space if full else keys.put,
        commands.DeleteRange: keys.delete_range,
        commands.Range: keys.read_range,
        commands.Txn: _refuse_txn_with_puts if full else keys.transact,
        commands.CommitTransaction: keys.commit,
        commands.ReserveKeys: keys.reserve,
        commands.Compact: revisions.compact,
        commands.MirrorStep: partial(_then_choose, revisions.mirror_step),
        commands.LeaseGrant: _refuse_for_space if full else leases.grant,
        commands.LeaseRevoke: leases.revoke,
        commands.LeaseTimeToLive: leases.time_to_live,
        **dict.fromkeys(get_args(commands.AuthCommand), users.change_auth),
        **dict.fromkeys((commands.AuthEnable, commands.AuthDisable), partial(_then_choose, users.change_auth)),
    }


def _member_handlers() -> dict[type[Command], Handler]:
    """The handlers of the commands that only nodes propose."""
    return {
        commands.Publish: cluster.publish,
        commands.InitialMembers: partial(cluster.change_members, members.set_initial),
        commands.AddMember: partial(cluster.change_members, members.add),
        commands.UpdateMember: partial(cluster.change_members, members.update),
        commands.AddNode: partial(cluster.change_nodes, nodes.add),
        commands.UpdateNode: partial(cluster.change_nodes, nodes.update),
        commands.SetKeyspaceUrls: partial(cluster.notify_if_done, nodes.set_keyspace_urls),
        commands.SetNodeState: partial(cluster.change_nodes, nodes.set_state),
        commands.SetForked: partial(cluster.change_nodes, lineage.set_forked),
        commands.RegisterSession: users.register_session,
        commands.ClusterVersion: partial(_then_choose, cluster.cluster_version),
        commands.MemberVersion: cluster.member_version,
        commands.MarkTime: revisions.mark_time,
        commands.Sweep: revisions.sweep_on_demand,
        commands.RaiseRevision: revisions.raise_revision,
        commands.LeaseRenew: leases.renew,
        commands.LeaseExpire: leases.expire,
        **dict.fromkeys((commands.LeasesOver, commands.ChangeMembership), _refuse_unknown),
        commands.Alarm: partial(_then_choose, cluster.alarm),
        commands.SetAlarm: partial(_then_choose, cluster.set_alarm),
        **dict.fromkeys((commands.CompareStates, commands.ReportHash, commands.ReportHashOfCopy), Context.notify),
        commands.BeginRepair: partial(cluster.notify_if_done, repairs.begin),
        commands.EndRepair: partial(cluster.notify_if_done, repairs.end),
        commands.TokenCreate: users.create_token,
        commands.TokenRenew: users.renew_tokens,
        commands.TokenExpire: users.expire_tokens,
        commands.ForUser: users.execute_for_user,
        commands.ForServer: users.execute_for_server,
        commands.CreateKeyspace: partial(cluster.create, keyspaces.create),
        commands.CreatePlacedKeyspace: partial(cluster.create, keyspaces.create_placed),
        commands.CreateMirrorKeyspace: partial(cluster.create, keyspaces.create_placed),
        commands.SetReplicas: partial(cluster.notify_if_done, keyspaces.set_replicas),
        commands.SetLeaderZones: partial(cluster.notify_if_done, keyspaces.set_leader_zones),
        commands.RemoveDataGroup: partial(cluster.notify_if_done, keyspaces.remove_group),
        commands.AddDataGroup: partial(cluster.notify_if_done, keyspaces.add_group),
        commands.BeginPlacement: partial(cluster.notify_if_done, placement.begin),
        commands.EndPlacement: partial(cluster.notify_if_done, placement.end),
        commands.SetFullNodes: partial(cluster.notify_if_done, placement.set_full_nodes),
        commands.CreateBucket: partial(cluster.create, buckets.create),
        commands.DeleteBucket: partial(cluster.notify_if_done, buckets.delete),
        commands.ChangeRing: partial(cluster.notify_if_done, buckets.change_ring),
        commands.SetSessionKey: partial(cluster.notify_if_done, buckets.set_session_key),
        **dict.fromkeys((commands.DeleteKeyspace, commands.DeleteClosedKeyspace), cluster.delete_keyspace),
        commands.Calls: _call_application,
    }


def _then_choose(execute: Handler, context: Context, command: Command) -> Reply:
    """Execute a command that changes the choice of handlers."""
    reply = execute(context, command)
    choose(context)
    return reply


def _first_transaction(context: Context, command: Command) -> Reply:
    """Refuse a commit or a reservation as older members do, while there are any."""
    if not context.has_transactions():
        return error_messages.UNKNOWN_COMMAND
    context.tracked.put(USES_TRANSACTIONS_KEY, b"")
    choose(context)
    return context.client_handlers[type(command)](context, command)


def _call_application(context: Context, command: commands.Calls) -> Reply:
    """Execute calls of replicated objects. Raises NewerFormat if this member's program lacks them."""
    try:
        if context.application is None:
            raise NewerFormat(
                "another member calls replicated objects, and this one has none: start it in the same program as "
                "the others, with ostraka.Node; nothing was changed"
            )
        return commands.CallsDone(context.application.execute(command.payload))
    except NewerFormat:
        if context.byzantine:  # A faulty member or client may have sent it, so it must not stop the others.
            return error_messages.UNKNOWN_COMMAND
        raise


def _execute_unless_write(refusal: Failure, execute: Handler, context: Context, command: Command) -> Reply:
    return refusal if is_write(command) else execute(context, command)


def _execute_in_mirror(execute: Handler, context: Context, command: Command) -> Reply:
    """Refuse the writes to a closed mirror, except changes of its own users. It keeps requiring a login."""
    inner = command.command if isinstance(command, commands.ForUser) else command
    changes_users = isinstance(inner, commands.AuthCommand | commands.InKeyspace)
    if changes_users and context.mirror.has_own_users and not isinstance(inner, commands.AuthDisable):
        return execute(context, command)
    return _execute_unless_write(context.mirror.write_refusal, execute, context, command)


def _refusing(failure: Failure) -> Handler:
    return lambda context, command: failure


_refuse_unknown: Final = _refusing(error_messages.UNKNOWN_COMMAND)
_refuse_for_space: Final = _refusing(error_messages.NO_SPACE)
_refuse_as_corrupt: Final = _refusing(error_messages.CORRUPT)


def _refuse_txn_with_puts(context: Context, command: commands.Txn) -> Reply:
    return error_messages.NO_SPACE if txn.has_puts(command) else keys.transact(context, command)


def _refuse_txn_as_corrupt(context: Context, command: commands.Txn) -> Reply:
    return keys.transact(context, command) if txn.is_read_only(command) else error_messages.CORRUPT
