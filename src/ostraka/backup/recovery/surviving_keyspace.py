"""Computes the most advanced state of a sharded keyspace from the data directories of the survivors.

Each group continues from its most advanced table and log, like the default group. The ledger then tells which prepared
transactions are committed. If the survivors lack a part of a transaction, the state is the one before it. So the state
contains each transaction whole, unless the survivors have no replica of some group.

Without the ledger, each other group gives its newest versions, and all prepared transactions count as aborted.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, Final

from msgspec.structs import replace

from ostraka.backup.export import with_digest
from ostraka.backup.export_keyspace import KeyspaceState
from ostraka.backup.recovery.surviving_log import CONTINUE, have_all_commits
from ostraka.backup.recovery.survivors import Recovered
from ostraka.database.cluster.keyspaces import first_revision
from ostraka.database.commands import Keyspace
from ostraka.model.ids import GroupId
from ostraka.model.machine import Machine, Table
from ostraka.model.placement import log_id
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, genesis, pack
from ostraka.node.keyspaces.sharded import machines
from ostraka.sharding.commands import (
    ABORTED,
    HeldRanges,
    Holding,
    ListHeldRanges,
    ListPrepared,
    Outcome,
    OwnedRange,
    ReadClock,
    ReadOutcomes,
    Resolve,
    Snapshot,
    Timestamp,
    encode,
)
from ostraka.sharding.groups.holdings import READABLE


class SurvivingKeyspace:
    """A sharded keyspace at its last revision for which the survivors have everything."""

    def __init__(self, recovered: Recovered, keyspace: Keyspace) -> None:
        """Raises StorageError."""
        self._recovered: Final = recovered
        self._keyspace: Final = keyspace
        self.lost_groups: Final[list[GroupId]] = []  # The groups of which no survivor has a replica.
        self.has_all_commits = True
        self.name: Final = keyspace.name
        self._ledger: Final = keyspace.ledger
        self._tables: Final[dict[GroupId, Table]] = {}
        self._last: Final[dict[GroupId, Entry]] = {}  # The last entry of each group.
        self._machines: Final[dict[GroupId, Machine]] = {}
        self.has_gaps = False  # True if older entries of the logs are lost, or the outcome of a transaction.
        self.revision: Timestamp = 0
        for group in reversed(keyspace.groups):  # The ledger comes last: it names log entries of the others.
            self._continue(group)
        for group in self._machines:
            self._resolve(group)
        self._ranges: list[OwnedRange] = []
        if self._ledger in self.lost_groups:
            held = {each: self._ask(each, ListHeldRanges()) for each in self._machines if each not in self.lost_groups}
            self._ranges = newest_copies(held, self._ledger)
            self.revision = max([self.revision, *[each.newest for each in held.values()]])

    def backup(self) -> Iterator[bytes]:
        """A backup of the keyspace, in pieces, for `ostraka keyspace restore`."""
        return with_digest(KeyspaceState(self._tables.__getitem__, self._ledger, self.revision, self._ranges).buckets)

    def _continue(self, group: GroupId) -> None:
        survivors, placement = self._recovered.survivors, self._recovered.placements.groups.get(group)
        found = [each.state_of(group) for each in survivors]
        readable = [(applied, table) for table, applied in found if table is not None]
        known, table = max(readable, key=lambda each: each[0].index if each[0] else 0)
        applied = known or genesis(Members(placement.founders if placement else self._keyspace.voters))
        replicas = [(each, each.replica_of(group, placement)) for each in survivors]
        runs = [run for each, replica in replicas for run in each.runs_of(log_id(group, replica.since))]
        log = CONTINUE[survivors[0].engine](applied, runs)
        self.has_gaps = self.has_gaps or bool(log.lost)
        if known is None and not log.entries and self._keyspace.number in self._recovered.placements.keyspaces:
            self.lost_groups.append(group)
        # A node that has given its replica away can't tell what the group has committed since.
        intact = {
            replica.id
            for each, replica in replicas
            if self._recovered.is_intact(each) and (placement is None or replica.node in placement.nodes)
        }
        members = log.members
        if placement is not None and not placement.is_changing and self._recovered.has_all_commits:
            members = [Members(tuple([each.id for each in placement.replicas]))]  # Earlier ones have handed over.
        self.has_all_commits &= have_all_commits(survivors[0].birth.consensus, members, intact)
        self._tables[group], self._machines[group] = table, self._make_machine(group, table)
        self._last[group] = Entry(applied.index, applied.epoch, applied.stamp)
        if group == self._ledger:
            self.has_gaps = self.has_gaps or not self._advance()
        for entry in log.entries:  # The changes stay in memory, since the table is never committed.
            self._machines[group].apply(entry, table)
            self._last[group] = entry
            if group == self._ledger:
                self._advance()

    def _make_machine(self, group: GroupId, table: Table) -> Machine:
        keyspace, replication = self._keyspace, self._recovered.placements.keyspaces.get(self._keyspace.number)
        first_groups = replication.first_groups if replication else len(keyspace.data)
        with_group = replace(keyspace, data=(*keyspace.data, group))
        return machines(with_group, first_revision(self._recovered.table, self.name), first_groups)[group](table)

    def _advance(self) -> bool:
        """Take the ledger's clock as the revision if the data groups have all that was committed until then."""
        snapshot: Snapshot = self._ask(self._ledger, ReadClock())
        for group in snapshot.needed:
            if group not in self._last:  # The surviving members had not learned of this group yet.
                self._continue(group)
        is_complete = all(
            self._last[group].index >= needed or group in self.lost_groups for group, needed in snapshot.needed.items()
        )
        if is_complete or not self.revision:
            self.revision = snapshot.timestamp
        return is_complete

    def _ask(self, group: GroupId, query: Any) -> Any:
        return self._machines[group].read(query, self._tables[group])

    def _resolve(self, group: GroupId) -> None:
        """Complete the prepared transactions that the ledger has committed, and abort the others."""
        holders = self._ask(group, ListPrepared())
        outcomes = self._ask(self._ledger, ReadOutcomes(holders))
        self.has_gaps = self.has_gaps or any(each is not None and not isinstance(each, Outcome) for each in outcomes)
        timestamps = [each.for_groups if isinstance(each, Outcome) else ABORTED for each in outcomes]
        last, request = self._last[group], Request(encode(Resolve(tuple(zip(holders, timestamps, strict=True)))))
        self._machines[group].apply(
            Entry(last.index + 1, last.epoch, last.stamp, Kind.REQUESTS, (Batch(1, 1, 1, pack((request,))),)),
            self._tables[group],
        )


def newest_copies(held: dict[GroupId, HeldRanges], lost: GroupId) -> list[OwnedRange]:
    """A range map that gives each key to the group with its newest complete copy, or else to the lost group."""
    starts = sorted({b"", *[each.start for found in held.values() for each in found.ranges]})
    ranges = []
    for start, end in pairwise([*starts, b""]):
        copies = [(0, False, lost)]
        for group, found in held.items():
            copy = found.ranges[bisect_right(found.ranges, start, key=lambda each: each.start) - 1]
            if copy.holding in READABLE:  # After a move, the frozen source has the same epoch as the target.
                copies.append((copy.epoch, copy.holding != Holding.FROZEN, group))
        epoch, _, owner = max(copies)
        ranges.append(OwnedRange(start, end, epoch, ((0, owner),)))
    return ranges
