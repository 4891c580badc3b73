"""Queries of the database, each after the class of its result. They are never replicated."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

import msgspec

from ostraka.database.commands.base import Failure, LeaseId
from ostraka.database.commands.keys import Deletion, Txn
from ostraka.database.commands.keyspaces import Keyspace
from ostraka.database.commands.members import MemberAddress, Registration
from ostraka.database.commands.nodes import KeyspaceUrls, Node
from ostraka.model.buckets import Bucket, Ring
from ostraka.model.ids import ClusterTime, GroupId, NodeId
from ostraka.model.machine import Application, Change, Query
from ostraka.model.placement import Placements


class _Feature(Protocol):
    """A `features.Feature`. That module imports this package."""

    def is_in(self, version: int) -> bool: ...


class DatabaseStatus(msgspec.Struct, frozen=True, gc=False):
    """The result of `ReadStatus`. `compact_revision`: reads below it are refused; -1 before the first compaction."""

    revision: int
    compact_revision: int
    cluster_version: int
    is_sweeping: bool = False  # Compacted rows or hidden keys are still being removed.
    full_members: tuple[int, ...] = ()  # The members that have reported that they have no disk space left.
    puts_refused: bool = False  # Enough members are full that puts are refused.
    alarms: tuple[tuple[int, int], ...] = ()  # (kind, member) of all alarms, including those of full members.

    def knows(self, feature: _Feature) -> bool:
        """True if all nodes know the feature."""
        return feature.is_in(self.cluster_version)


class ReadStatus(msgspec.Struct, Query[DatabaseStatus], frozen=True, gc=False):
    """Read the database's revisions, version and alarms."""


class HasTransactions(msgspec.Struct, Query[bool], frozen=True, gc=False):
    """Ask if all members know `CommitTransaction` and `ReserveKeys`."""


class AwaitsRevision(msgspec.Struct, Query[bool], frozen=True, gc=False):
    """Ask if the cluster was restored, and still needs its `RaiseRevision`."""


class ReadCurrent(msgspec.Struct, Query[tuple[int, list[bytes | None]]], frozen=True, gc=False):
    """Read these keys' current rows. Result: the store's revision, and the result of `mvcc.rows_of`."""

    keys: Sequence[bytes]


class CheckSize(msgspec.Struct, Query[Failure | None], frozen=True, gc=False):
    """Check a transaction against the limits of `results`, if `apply` does not. Result: a `Failure`, or None.

    `client`, `number`: its session and its number there. A request that was executed before is not checked.
    """

    txn: Txn
    client: int
    number: int


class HistoryPage(msgspec.Struct, frozen=True, gc=False):
    """The result of `ReadHistory`. Previous values are not looked up: `old` is None in all changes."""

    changes: list[Change]  # The changes, in the order of revisions; empty if the first revision is compacted.
    upto: int  # The last revision whose changes are included.
    compact_revision: int  # Older changes are compacted; -1: no compaction yet.


class RevisionInParts(HistoryPage, frozen=True, gc=True):
    """A page with only the revision `upto`. Its changes are in `parts`, as of the page's creation."""

    parts: Iterator[list[Change]]
    deletions: Sequence[Deletion]  # The changes of their hidden keys are missing.


class ReadHistory(msgspec.Struct, Query[HistoryPage], frozen=True, gc=False):
    """Read the changes from a revision on, up to about `max_changes` or `max_bytes`."""

    first_revision: int
    max_changes: int
    max_bytes: int
    wants: Callable[[bytes], object] = bool  # Keys for which it is false may be left out, but count for the limits.


class ReadSweep(msgspec.Struct, Query[tuple[int, bytes | None]], frozen=True, gc=False):
    """Read the state of the removal of compacted rows. Result: that of `compaction.unswept`."""


class ListDeletions(msgspec.Struct, Query[tuple[Deletion, ...]], frozen=True, gc=False):
    """Read the deletions that have hidden keys."""


class LastCompaction(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The history that the last compaction has covered."""

    previous_revision: int  # The compact revision before it; -1: none.
    checksum: int = 0  # The checksum of all changes after `previous_revision`, up to the current compact revision.


class ReadLastCompaction(msgspec.Struct, Query[LastCompaction], frozen=True, gc=False):
    """Read the facts about the last compaction that `HashKV` needs."""


class LeaseList(msgspec.Struct, frozen=True, gc=False):
    """The result of `ListLeases`."""

    revision: int
    ids: tuple[LeaseId, ...]


class ListLeases(msgspec.Struct, Query[LeaseList], frozen=True, gc=False):
    """List all leases, the one with the earliest deadline first."""


class DueLeaseList(msgspec.Struct, frozen=True, gc=False):
    """The result of `ListDueLeases`. `more`: other leases may be due. `total`: the number of all leases."""

    ids: tuple[LeaseId, ...]
    more: bool
    total: int


class ListDueLeases(msgspec.Struct, Query[DueLeaseList], frozen=True, gc=False):
    """List at most `limit` leases whose deadline is not after `now`."""

    now: ClusterTime
    limit: int


class KnownMembers(msgspec.Struct, frozen=True, gc=False):
    """The result of `ListMembers`."""

    registrations: tuple[Registration, ...]
    addresses: tuple[tuple[int, MemberAddress], ...] = ()  # (id, address) of present, future and former members.
    versions: tuple[tuple[int, int], ...] = ()  # (id, command version) of each member that has announced its version.


class ListMembers(msgspec.Struct, Query[KnownMembers], frozen=True, gc=False):
    """Read all members' attributes and addresses, in the order of ids."""


class ListNodes(msgspec.Struct, Query[tuple[Node, ...]], frozen=True, gc=False):
    """List all members and data nodes, also removed ones, in the order of ids."""


class FindNode(msgspec.Struct, Query[Node | None], frozen=True, gc=False):
    """Read the member or data node with this id."""

    id: NodeId


class ReadKeyspaceUrls(msgspec.Struct, Query[KeyspaceUrls], frozen=True, gc=False):
    """Read the ports of a node."""

    id: NodeId


class ListKeyspaces(msgspec.Struct, Query[tuple[Keyspace, ...]], frozen=True, gc=False):
    """List the sharded keyspaces, in the order of their creation."""


class ListPlacements(msgspec.Struct, Query[Placements], frozen=True, gc=False):
    """Read the nodes of all placed groups."""


class ReadFirstRevision(msgspec.Struct, Query[int], frozen=True, gc=False):
    """Read the first revision of the sharded keyspace with this name. Result: see `keyspaces.first_revision`."""

    name: str


class ListDeletedGroups(msgspec.Struct, Query[tuple[GroupId, ...]], frozen=True, gc=False):
    """Read the ids of all groups of deleted keyspaces. No other group ever gets them."""


class KnownBuckets(msgspec.Struct, frozen=True, gc=False):
    """The result of `ListBuckets`. `ring`: None before the first bucket."""

    buckets: tuple[Bucket, ...] = ()
    ring: Ring | None = None
    session_key: bytes = b""  # See `SetSessionKey`. Clients never get it.


class ListBuckets(msgspec.Struct, Query[KnownBuckets], frozen=True, gc=False):
    """List the buckets, in the order of their creation, and the ring."""


class ReadApplication(msgspec.Struct, Query[Application | None], frozen=True, gc=False):
    """Get the `Application` of this member, to read its objects. Result: None if this member has none."""
