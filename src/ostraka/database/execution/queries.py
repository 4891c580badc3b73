"""Queries: reads of the applied state, which don't pass through the log."""

from __future__ import annotations

from typing import Any

from ostraka.database import commands, compaction, lease, mvcc, time_map, txn
from ostraka.database.access.users import ReadAuth
from ostraka.database.cluster import backup_series, buckets, caps, keyspaces, member_changes, members, nodes, placement
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.cluster.catalog import TakeWrittenKeys
from ostraka.database.cluster.expiry_reports import ReadExpiryReports
from ostraka.database.commands import CheckSize, Failure, Range, ReadCurrent, ReadHistory, ReadStatus, Txn
from ostraka.database.deletions.events import KeysDeleted
from ostraka.database.execution import keys, revisions
from ostraka.database.execution.context import Context
from ostraka.database.features import Feature
from ostraka.database.mirror import choice
from ostraka.database.mirror.actions import ReadChoice, ReadCoverage, ReadFences, ReadMirror
from ostraka.database.ranges.indexes import RangeIndexes
from ostraka.database.ranges.listing import read_range
from ostraka.database.ranges.pages import needs_indexes
from ostraka.database.ranges.queries import GetIndexes
from ostraka.database.results import ResultBudget
from ostraka.database.sessions import ReadSessions
from ostraka.database.state import RESTORED_KEY
from ostraka.database.watches.history import read_page
from ostraka.model.machine import Table


def answer(context: Context, query: Any) -> Any:
    """Answer a query from the applied state: a `Range`, a read-only `Txn`, or one of the queries in `commands`.

    `Range` and `Txn` may return a `Failure`.
    """
    table = context.table
    match query:
        case ReadCurrent():
            return context.state.revision, mvcc.rows_of(context.deletions.table, query.keys)
        case ReadMirror():
            return context.mirror.state
        case CheckSize():
            return _size_error(context, query)
        case Range():
            return _read_range(context, query)
        case GetIndexes():
            return _indexes_for(context, query.query, query.revision, query.is_cached)
        case Txn() if txn.is_read_only(query):
            return keys.execute_txn(context, query, ResultBudget())
        case ReadHistory():
            return read_page(table, query, context.state, context.deletions.pending)
        case commands.ListDeletions():
            return context.deletions.pending
        case commands.ReadSweep():
            return compaction.unswept(context.state.sweep_from, context.state.compact_revision)
        case commands.Deleting():
            return context.deletions.completed(query)
        case KeysDeleted():
            return context.deletions.total(query)
        case TakeWrittenKeys():
            return _take_written_keys(context)
        case ReadStatus():
            return _status(context)
        case time_map.ReadTimeMarks():
            return time_map.marks(table, revisions.time_prefix(context, query.reader))
        case ReadFences():
            return context.mirror.fences
        case ReadCoverage():
            return context.mirror.coverage()
        case ReadAuth():
            return context.auth
        case ReadSessions():
            return context.sessions
        case commands.ReadLastCompaction():
            return compaction.last_compaction(table) or commands.LastCompaction(context.state.compact_revision)
        case commands.HasTransactions():
            return context.has_transactions()
        case commands.AwaitsRevision():
            return table.get(RESTORED_KEY) is not None
        case commands.ReadApplication():
            return context.application
        case commands.ListLeases() | lease.CountLeases() | ReadExpiryReports() | commands.ListDueLeases():
            return _read_leases(context, query)
        case _:
            return _read_catalog(query, table)


def _read_leases(context: Context, query: Any) -> Any:
    match query:
        case commands.ListLeases():
            return commands.LeaseList(context.state.revision, context.leases.by_deadline())
        case lease.CountLeases():
            return _lease_counts(context.leases)
        case ReadExpiryReports():
            return context.expiry_reports if context.needs_consent() else None
        case commands.ListDueLeases():
            return _due_leases(context, query)


def _read_range(context: Context, query: Range) -> Any:
    state = context.state
    indexes = _indexes_for(context, query, state.revision)
    return read_range(context.deletions.table, query, state.revision, state.compact_revision, indexes)


def _take_written_keys(context: Context) -> Any:
    written, context.tracked.written = context.tracked.written, set()
    return written


def _lease_counts(leases: lease.Leases) -> lease.LeaseCounts:
    return lease.LeaseCounts(len(leases), leases.granted, leases.renewed, leases.revoked)


def _status(context: Context) -> commands.DatabaseStatus:
    state = context.state
    return commands.DatabaseStatus(
        state.revision,
        state.compact_revision,
        state.cluster_version,
        context.is_sweeping(),
        state.full_members,
        context.is_full(),
        tuple(sorted({*context.alarms.raised, *((AlarmKind.NOSPACE, member) for member in state.full_members)})),
    )


def _due_leases(context: Context, query: commands.ListDueLeases) -> commands.DueLeaseList:
    leases = context.leases
    if context.keeps_leases():
        return commands.DueLeaseList((), False, len(leases))
    find = leases.unused if context.needs_consent() else leases.due  # With PBFT, cluster time deletes no key.
    return commands.DueLeaseList(*find(query.now, query.limit), len(leases))


def _indexes_for(context: Context, query: Range, revision: int, is_cached: bool = False) -> RangeIndexes | None:
    if not is_cached and not needs_indexes(query, revision, context.state.revision):
        return None
    stop = None if query.range_end == mvcc.OPEN_END else query.range_end
    if any(deletion.overlaps(query.key, stop) for deletion in context.deletions.pending):
        return None  # They include the hidden keys.
    return context.current_indexes()


def _size_error(context: Context, query: CheckSize) -> Failure | None:
    state = context.state
    if state.knows(Feature.RESULT_LIMITS):
        return None
    if query.client and not context.sessions.is_new(query.client, query.number):
        return None
    return txn.size_error(context.table, query.txn, state.revision, state.compact_revision)


def _read_catalog(query: Any, table: Table) -> Any:
    """Answer a query about members, nodes, keyspaces or buckets."""
    match query:
        case backup_series.ReadSeries():
            return backup_series.known(table)
        case caps.ListCaps():
            return caps.known(table)
        case ReadChoice():
            return choice.stored(table)
        case commands.ListMembers():
            return members.known_members(table)
        case member_changes.ListAgreedChanges():
            return member_changes.agreed(table)
        case commands.ListNodes():
            return nodes.known(table)
        case commands.ReadKeyspaceUrls():
            return nodes.keyspace_urls(table, query.id)
        case commands.FindNode():
            return nodes.find(table, query.id)
        case commands.ListKeyspaces():
            return keyspaces.known(table)
        case commands.ListPlacements():
            return placement.known(table)
        case commands.ReadFirstRevision():
            return keyspaces.first_revision(table, query.name)
        case commands.ListDeletedGroups():
            return keyspaces.deleted_groups(table)
        case commands.ListBuckets():
            return buckets.known(table)
        case _:
            raise TypeError(f"not a query of the database: {query!r}")
