"""The one declaration of each command of the default group: its reply, feature, handler and rules.

No argument has a default, and this module can't be imported while a command lacks its declaration. `handlers` applies
the declarations.

Evidence: tests/database/execution/test_declarations.py.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Flag, auto
from types import UnionType
from typing import Final, TypeVar, get_args

from ostraka.database import commands as c
from ostraka.database.cluster import buckets, keyspaces, lineage, members, nodes, placement, repairs, settings
from ostraka.database.execution import byzantine, cluster, consents, keys, leases, objects, revisions, rules, users
from ostraka.database.execution.context import Context, Handler
from ostraka.database.features import Feature

Kind = TypeVar("Kind", bound=c.Command)


class Affects(Flag):
    """The things besides its own rows that a command can change. The last two need its handler to give a notice."""

    NOTHING = 0
    HANDLERS = auto()  # It changes a state on which `handlers.choose` depends.
    LINEAGE = auto()  # The data of other groups depends on it, so its loss must be found: see `cluster.lineage`.
    KEYSPACES = auto()  # Each node must look again at the keyspaces, and at the locations of their replicas.


@dataclass(frozen=True)
class Declaration:
    """All that the state machine knows about a kind of command."""

    reply: type[c.Reply] | UnionType  # Any command can also get a `Failure`.
    feature: Feature | None  # The command is refused until all members know this. None: every release knows it.
    handler: Handler
    rules: rules.Rules
    pbft: byzantine.PbftRule
    affects: Affects


DECLARATIONS: Final[dict[type[c.Command], Declaration]] = {}


def declare(
    *kinds: type[Kind],
    reply: type[c.Reply] | UnionType,
    feature: Feature | None,
    handler: Callable[[Context, Kind], c.Reply],
    rules: rules.Rules,
    pbft: byzantine.PbftRule,
    affects: Affects,
) -> None:
    """Declare a command, or several that are alike. mypy checks that the handler takes them."""
    for kind in kinds:
        assert kind not in DECLARATIONS, f"{kind.__name__} is declared twice"
        DECLARATIONS[kind] = Declaration(reply, feature, handler, rules, pbft, affects)


def affecting(affected: Affects) -> frozenset[type[c.Command]]:
    """The commands that can change this."""
    return frozenset(kind for kind, declared in DECLARATIONS.items() if affected in declared.affects)


def _rule_of_inner_command(context: Context, envelope: c.ForUser) -> bool:
    """A mirror refuses a command before its permissions are checked, and so before its envelope is opened."""
    return DECLARATIONS[type(envelope.command)].rules.mirror(context, envelope.command)


# ---- Keys ------------------------------------------------------------------------------------------------------------

declare(
    c.Put,
    reply=c.PutDone,
    feature=None,
    handler=keys.put,
    rules=rules.ADDS_DATA,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.Range,
    reply=c.RangeDone,
    feature=None,
    handler=keys.read_range,
    rules=rules.READ,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.DeleteRange,
    reply=c.DeleteDone | c.Deleting,
    feature=None,
    handler=keys.delete_range,
    rules=rules.REMOVES_DATA,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.Txn,
    reply=c.TxnDone | c.Deleting,
    feature=None,
    handler=keys.transact,
    rules=rules.TXN,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.CommitTransaction,
    reply=c.CommitDone,
    feature=Feature.TRANSACTIONS,
    handler=keys.commit,
    rules=rules.NOT_IN_MIRRORS,  # Its writes also pass the rules of `Txn`.
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.ReserveKeys,
    reply=c.Done,
    feature=Feature.TRANSACTIONS,
    handler=keys.reserve,
    rules=rules.NOT_IN_MIRRORS,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)

# ---- Revisions -------------------------------------------------------------------------------------------------------

declare(
    c.Compact,
    reply=c.CompactDone,
    feature=None,
    handler=revisions.compact,
    rules=rules.REMOVES_DATA,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.Sweep,
    reply=c.SweepDone,
    feature=None,
    handler=revisions.sweep_on_demand,
    rules=rules.MAINTENANCE,
    pbft=byzantine.from_anybody,  # It only continues work that was decided before.
    affects=Affects.NOTHING,
)
declare(
    c.RaiseRevision,
    reply=c.Done,
    feature=Feature.RAISED_REVISIONS,
    handler=revisions.raise_revision,
    rules=rules.MAINTENANCE,
    pbft=byzantine.by_voters(byzantine.raise_revision),
    affects=Affects.NOTHING,
)
declare(
    c.MarkTime,
    reply=c.Done,
    feature=Feature.TIME_MARKS,
    handler=revisions.mark_time,
    rules=rules.MAINTENANCE,
    pbft=byzantine.from_anybody,  # Only its submitter reads its rows.
    affects=Affects.NOTHING,
)
declare(
    c.SetSeries,
    reply=c.Done,
    feature=Feature.BACKUP_SERIES,
    handler=cluster.set_series,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,  # Each member keeps its own record.
    affects=Affects.NOTHING,
)
declare(
    c.MirrorStep,
    reply=c.Done,
    feature=Feature.MIRRORS,
    handler=revisions.mirror_step,
    rules=rules.IN_HANDLER,
    pbft=byzantine.refused,
    affects=Affects.HANDLERS,
)

# ---- Leases ----------------------------------------------------------------------------------------------------------

declare(
    c.LeaseGrant,
    reply=c.LeaseGranted,
    feature=None,
    handler=leases.grant,
    rules=rules.ADDS_DATA,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.TtlLeaseGrant,
    reply=c.LeaseGranted,
    feature=Feature.TTL_LEASES,
    handler=leases.grant,
    rules=rules.ADDS_DATA,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.LeaseRevoke,
    reply=c.LeaseRevoked,
    feature=None,
    handler=leases.revoke,
    rules=rules.REMOVES_DATA,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.LeaseRenew,
    reply=c.LeaseRenewed,
    feature=None,
    handler=leases.renew,
    rules=rules.NOT_IN_MIRRORS,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.LeaseTimeToLive,
    reply=c.LeaseTimeLeft,
    feature=None,
    handler=leases.time_to_live,
    rules=rules.READ,
    pbft=byzantine.signed_by_user,
    affects=Affects.NOTHING,
)
declare(
    c.LeaseExpire,
    reply=c.LeaseExpired,
    feature=None,
    handler=leases.expire,
    rules=rules.IN_HANDLER,
    pbft=byzantine.from_anybody,  # It ends only leases that f + 1 voters have reported.
    affects=Affects.NOTHING,
)
declare(
    c.LeasesOver,
    reply=c.LeaseExpired,
    feature=Feature.CONSENT,
    handler=leases.count_reports,
    rules=rules.IN_HANDLER,
    pbft=byzantine.from_anybody,  # Only the reports of voters count.
    affects=Affects.NOTHING,
)
declare(
    c.MarkClock,
    reply=c.Done,
    feature=Feature.LEASE_CLOCK,
    handler=leases.mark_clock,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.MarkBootClock,
    reply=c.Done,
    feature=Feature.BOOT_CLOCK,
    handler=leases.mark_clock,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)

# ---- Users and sessions ----------------------------------------------------------------------------------------------

declare(
    c.AuthEnable,
    reply=c.AuthDone,
    feature=Feature.USERS,
    handler=users.change_auth,
    rules=rules.CHANGES_USERS,
    pbft=byzantine.signed_by_voters,
    affects=Affects.LINEAGE | Affects.HANDLERS,
)
declare(
    c.AuthDisable,
    reply=c.AuthDone,
    feature=Feature.USERS,
    handler=users.change_auth,
    rules=rules.CHANGES_USERS,
    pbft=byzantine.signed_by_voters,
    affects=Affects.LINEAGE | Affects.HANDLERS,
)
declare(
    *[kind for kind in get_args(c.AuthCommand) if kind not in (c.AuthEnable, c.AuthDisable)],
    reply=c.AuthDone,
    feature=Feature.USERS,
    handler=users.change_auth,
    rules=rules.CHANGES_USERS,
    pbft=byzantine.signed_by_voters,
    affects=Affects.LINEAGE,
)
declare(
    c.InKeyspace,
    reply=c.AuthDone,
    feature=Feature.USERS,
    handler=users.change_permissions_in_keyspace,
    rules=rules.CHANGES_USERS,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,  # Its notice is the inner command.
)
declare(
    c.TokenCreate,
    reply=c.TokenCreated,
    feature=Feature.USERS,
    handler=users.create_token,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.TokenCreateUpTo,
    reply=c.TokenCreated,
    feature=Feature.MANY_TOKENS,
    handler=users.create_token_up_to,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.TokenRenew,
    reply=c.Done,
    feature=Feature.USERS,
    handler=users.renew_tokens,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.TokenExpire,
    reply=c.Done,
    feature=Feature.USERS,
    handler=users.expire_tokens,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.CapCaller,
    reply=c.Done,
    feature=Feature.CAPS,
    handler=users.cap_caller,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.RegisterSession,
    reply=c.SessionBegun,
    feature=None,
    handler=users.register_session,
    rules=rules.MAINTENANCE,
    pbft=objects.also_for_programs,
    affects=Affects.NOTHING,
)
declare(
    c.DropReplies,
    reply=c.RepliesDropped,
    feature=Feature.REPLY_EXPIRY,
    handler=users.drop_replies,
    rules=rules.MAINTENANCE,
    pbft=byzantine.by_voters(byzantine.drop_replies),
    affects=Affects.NOTHING,
)
declare(
    c.ForUser,
    reply=c.Reply,  # That of the inner command, which also passes its own rules.
    feature=Feature.USERS,
    handler=users.execute_for_user,
    rules=replace(rules.IN_HANDLER, mirror=_rule_of_inner_command),
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.ForServer,
    reply=c.Reply,  # As for `ForUser`.
    feature=Feature.USERS,
    handler=users.execute_for_server,
    rules=replace(rules.IN_HANDLER, mirror=rules.refused_if_write),
    pbft=byzantine.by_voters(byzantine.compact),
    affects=Affects.NOTHING,
)

# ---- Members ---------------------------------------------------------------------------------------------------------

declare(
    c.Publish,
    reply=c.Done,
    feature=None,
    handler=cluster.publish,
    rules=rules.MAINTENANCE,
    pbft=byzantine.from_member(lambda command, by: command.member.id == by),
    affects=Affects.NOTHING,
)
declare(
    c.InitialMembers,
    reply=c.Done,
    feature=None,
    handler=cluster.changing_members(members.set_initial),
    rules=rules.MAINTENANCE,
    pbft=byzantine.from_member(lambda command, by: [member for member, _ in command.peers] == [by]),
    affects=Affects.NOTHING,
)
declare(
    c.AddMember,
    reply=c.Done,
    feature=None,
    handler=cluster.add_member,
    rules=rules.MAINTENANCE,
    pbft=byzantine.until_consents_are_listed,
    affects=Affects.NOTHING,
)
declare(
    c.UpdateMember,
    reply=c.Done,
    feature=None,
    handler=cluster.changing_members(members.update),
    rules=rules.MAINTENANCE,
    pbft=byzantine.from_member(lambda command, by: command.id == by),
    affects=Affects.NOTHING,
)
declare(
    c.ChangeMembership,
    reply=c.Done,
    feature=Feature.LOGGED_CONSENT,
    handler=consents.consent_to_change,
    rules=rules.MAINTENANCE,
    pbft=byzantine.from_voter,
    affects=Affects.NOTHING,
)
declare(
    c.MemberVersion,
    reply=c.Done,
    feature=None,
    handler=cluster.member_version,
    rules=rules.MAINTENANCE,
    pbft=byzantine.from_member(lambda command, by: False),  # Its members announce their versions with `Publish`.
    affects=Affects.NOTHING,
)
declare(
    c.ClusterVersion,
    reply=c.Done,
    feature=None,
    handler=cluster.cluster_version,
    rules=rules.MAINTENANCE,
    pbft=byzantine.announced_by_all,
    affects=Affects.HANDLERS,
)

# ---- Nodes -----------------------------------------------------------------------------------------------------------

declare(
    c.AddNode,
    reply=c.Done,
    feature=Feature.DATA_NODES,
    handler=cluster.changing_nodes(nodes.add),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.UpdateNode,
    reply=c.Done,
    feature=Feature.DATA_NODES,
    handler=cluster.changing_nodes(nodes.update),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.SetNodeState,
    reply=c.Done,
    feature=Feature.DATA_NODES,
    handler=cluster.changing_nodes(nodes.set_state),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.SetForked,
    reply=c.Done,
    feature=Feature.LINEAGE,
    handler=cluster.changing_nodes(lineage.set_forked),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.SetKeyspaceUrls,
    reply=c.Done,
    feature=Feature.KEYSPACE_URLS,
    handler=cluster.with_notice(nodes.set_keyspace_urls),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)

# ---- Alarms, checks and repairs --------------------------------------------------------------------------------------

declare(
    c.Alarm,
    reply=c.Done,
    feature=None,
    handler=cluster.alarm,
    rules=rules.MAINTENANCE,
    pbft=byzantine.from_member(lambda command, by: command.member == by),
    affects=Affects.HANDLERS,
)
declare(
    c.SetAlarm,
    reply=c.AlarmSet,
    feature=Feature.CLIENT_ALARMS,
    handler=cluster.set_alarm,
    rules=rules.MAINTENANCE,
    pbft=byzantine.by_voters(byzantine.set_alarm),
    affects=Affects.HANDLERS,
)
declare(
    c.CompareStates,
    c.ReportHash,
    reply=c.Done,
    feature=Feature.CORRUPTION_CHECKS,
    handler=Context.notify,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.ReportHashOfCopy,
    reply=c.Done,
    feature=Feature.REPAIRS,
    handler=Context.notify,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.BeginRepair,
    reply=c.Done,
    feature=Feature.REPAIR_PERMITS,
    handler=cluster.with_notice(repairs.begin),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.EndRepair,
    reply=c.Done,
    feature=Feature.REPAIR_PERMITS,
    handler=cluster.with_notice(repairs.end),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)

# ---- Keyspaces -------------------------------------------------------------------------------------------------------

declare(
    c.CreateKeyspace,
    reply=c.KeyspaceCreated,
    feature=Feature.SHARDED_KEYSPACES,
    handler=cluster.with_notice(keyspaces.create),
    rules=rules.CREATES,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.CreatePlacedKeyspace,
    reply=c.KeyspaceCreated,
    feature=Feature.PLACEMENT,
    handler=cluster.with_notice(keyspaces.create_placed),
    rules=rules.CREATES,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.CreateMirrorKeyspace,
    reply=c.KeyspaceCreated,
    feature=Feature.SHARDED_MIRRORS,
    handler=cluster.with_notice(keyspaces.create_placed),
    rules=rules.CREATES_MIRROR,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.CreateUnspreadKeyspace,
    reply=c.KeyspaceCreated,
    feature=Feature.SPREADING_ON_DEMAND,
    handler=cluster.with_notice(keyspaces.create_placed),
    rules=rules.CREATES,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.CreateUnspreadMirror,
    reply=c.KeyspaceCreated,
    feature=Feature.SPREADING_ON_DEMAND,
    handler=cluster.with_notice(keyspaces.create_placed),
    rules=rules.CREATES_MIRROR,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.SetReplicas,
    reply=c.Done,
    feature=Feature.PLACEMENT,
    handler=cluster.with_notice(keyspaces.set_replicas),
    rules=rules.CHANGES_SETTINGS,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.ConfigureKeyspace,
    reply=c.Done,
    feature=Feature.KEYSPACE_SETTINGS,
    handler=cluster.configure_keyspace,
    rules=rules.CHANGES_SETTINGS,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.SetLeaderZones,
    reply=c.Done,
    feature=Feature.LEADER_ZONES,
    handler=cluster.with_notice(settings.set_leader_zones),
    rules=rules.CHANGES_SETTINGS,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.DeleteKeyspace,
    reply=c.Done,
    feature=Feature.SHARDED_KEYSPACES,
    handler=cluster.delete_keyspace,
    rules=rules.DELETES_KEYSPACE,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.DeleteClosedKeyspace,
    reply=c.Done,
    feature=Feature.KEYSPACE_CLOSING,
    handler=cluster.delete_keyspace,
    rules=rules.DELETES_KEYSPACE,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.BeginPlacement,
    reply=c.Done,
    feature=Feature.PLACEMENT,
    handler=cluster.with_notice(placement.begin),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.EndPlacement,
    reply=c.Done,
    feature=Feature.PLACEMENT,
    handler=cluster.with_notice(placement.end),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.AddDataGroup,
    reply=c.Done,
    feature=Feature.PLACEMENT,
    handler=cluster.with_notice(keyspaces.add_group),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.RemoveDataGroup,
    reply=c.Done,
    feature=Feature.PLACEMENT,  # Its proposer waits for `GROUP_REMOVAL`.
    handler=cluster.with_notice(keyspaces.remove_group),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE | Affects.KEYSPACES,
)
declare(
    c.SetFullNodes,
    reply=c.Done,
    feature=Feature.PLACEMENT,
    handler=cluster.with_notice(placement.set_full_nodes),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.KEYSPACES,
)

# ---- Buckets and replicated objects ----------------------------------------------------------------------------------

declare(
    c.CreateBucket,
    reply=c.BucketCreated,
    feature=Feature.BUCKETS,
    handler=cluster.with_notice(buckets.create),
    rules=rules.CREATES,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE,
)
declare(
    c.CreateGrowingBucket,
    reply=c.BucketConfigured,
    feature=Feature.BUCKET_SETTINGS,
    handler=cluster.with_notice(buckets.create_growing),
    rules=rules.CREATES,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE,
)
declare(
    c.UpdateBucket,
    reply=c.BucketConfigured,
    feature=Feature.BUCKET_SETTINGS,
    handler=cluster.update_bucket,
    rules=rules.CHANGES_SETTINGS,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE,
)
declare(
    c.DeleteBucket,
    reply=c.Done,
    feature=Feature.BUCKETS,
    handler=cluster.with_notice(buckets.delete),
    rules=rules.CHANGES_SETTINGS,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE,
)
declare(
    c.ChangeRing,
    reply=c.Done,
    feature=Feature.BUCKETS,
    handler=cluster.change_ring,
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.LINEAGE,
)
declare(
    c.SetSessionKey,
    reply=c.Done,
    feature=Feature.BUCKETS,
    handler=cluster.with_notice(buckets.set_session_key),
    rules=rules.MAINTENANCE,
    pbft=byzantine.refused,
    affects=Affects.NOTHING,
)
declare(
    c.Calls,
    reply=c.CallsDone,
    feature=Feature.REPLICATED_OBJECTS,
    handler=objects.call,
    rules=rules.CHANGES_OBJECTS,
    pbft=byzantine.from_anybody,  # The program of each member calls them.
    affects=Affects.NOTHING,
)
declare(
    c.CallObjects,
    reply=c.Done,
    feature=Feature.OBJECT_DEPLOYS,
    handler=objects.add_calls,
    rules=rules.CHANGES_OBJECTS,
    pbft=byzantine.from_anybody,  # As for `Calls`.
    affects=Affects.NOTHING,
)
declare(
    c.AnnounceCode,
    reply=c.Done,
    feature=Feature.OBJECT_DEPLOYS,
    handler=objects.announce,
    rules=rules.MAINTENANCE,
    pbft=objects.from_its_member,
    affects=Affects.NOTHING,
)
declare(
    c.AnnounceMethods,
    reply=c.Done,
    feature=None,  # Only an unfinished upgrade needs it. Its handler gives the reply that old logs have.
    handler=objects.announce_methods,
    rules=rules.MAINTENANCE,
    pbft=byzantine.from_anybody,  # Its handler checks the submitter, for the same reason.
    affects=Affects.NOTHING,
)
declare(
    c.CompareObjects,
    c.ReportObjects,
    reply=c.Done,
    feature=None,  # As for `AnnounceMethods`.
    handler=objects.compare,
    rules=rules.MAINTENANCE,
    pbft=byzantine.from_anybody,
    affects=Affects.NOTHING,
)
declare(
    c.OfferObjects,
    c.SendObjects,
    reply=c.Done,
    feature=Feature.OBJECT_DEPLOYS,
    handler=objects.transfer,
    rules=rules.MAINTENANCE,
    pbft=objects.from_its_member,
    affects=Affects.NOTHING,
)
declare(
    c.AdoptObjects,
    reply=c.Done,
    feature=Feature.OBJECT_DEPLOYS,
    handler=objects.adopt,
    rules=rules.MAINTENANCE,
    pbft=objects.from_its_member,
    affects=Affects.NOTHING,
)
declare(
    c.SaveObjects,
    reply=c.Done,
    feature=Feature.OBJECT_DEPLOYS,
    handler=objects.save,
    rules=rules.MAINTENANCE,
    pbft=objects.from_its_member,
    affects=Affects.NOTHING,
)
declare(
    c.AskObjects,
    reply=c.Done,
    feature=Feature.OBJECT_DEPLOYS,
    handler=objects.relay,
    rules=rules.READ,
    pbft=byzantine.from_anybody,  # Each member has the objects anyway.
    affects=Affects.NOTHING,
)
declare(
    c.AnswerObjects,
    reply=c.Done,
    feature=Feature.OBJECT_DEPLOYS,
    handler=objects.relay,
    rules=rules.READ,
    pbft=objects.from_its_member,
    affects=Affects.NOTHING,
)

_UNDECLARED: Final = [kind.__name__ for kind in get_args(c.AnyCommand) if kind not in DECLARATIONS]
assert not _UNDECLARED, f"declare these commands in {__name__}: {_UNDECLARED}"
