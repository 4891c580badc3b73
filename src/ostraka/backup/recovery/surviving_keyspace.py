"""Computes the most advanced state of a sharded keyspace from the data directories of the survivors.

Each group continues from its most advanced table and log, like the default group. The ledger then tells which prepared
transactions are committed. If the survivors lack a part of a transaction, the state is the one before it. So the state
contains each transaction whole, unless the survivors have no replica of some group.

The directories may also be copies from different moments: see `sharding.torn_keyspaces`. Then the state is the last
one before the tear, as far as the history of the keys still has it.

Without the ledger, each other group gives its newest versions, and all prepared transactions count as aborted.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from functools import partial
from itertools import groupby, pairwise
from operator import itemgetter
from typing import Final

from msgspec.structs import replace

from ostraka.backup.etcd_file.bbolt import Buckets, with_digest
from ostraka.backup.etcd_file.contents import without_history
from ostraka.backup.recovery.salvage.losses import Losses
from ostraka.backup.recovery.salvage.structures import Structures, pairs_in
from ostraka.backup.recovery.surviving_log import CONTINUE, have_all_commits, may_commit_without
from ostraka.backup.recovery.survivors import Recovered, shows_loss
from ostraka.backup.saving.export_keyspace import KeyspaceState
from ostraka.database import layout, mvcc
from ostraka.database.cluster.keyspaces import first_revision
from ostraka.database.commands import Keyspace
from ostraka.model.ids import GroupId, Index
from ostraka.model.machine import Machine, Query, QueryResult, Table
from ostraka.model.placement import log_id
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, genesis, pack
from ostraka.node.sharding.keyspaces import machines
from ostraka.sharding.commands import (
    ABORTED,
    ALL_KEYS,
    HeldRanges,
    Holding,
    ListHeldRanges,
    ListPrepared,
    Outcome,
    OwnedRange,
    Progress,
    ReadClock,
    ReadLastCommit,
    ReadOutcomes,
    ReadProgress,
    Resolve,
    Snapshot,
    Timestamp,
    decode_command,
    encode,
)
from ostraka.sharding.groups.holdings import READABLE
from ostraka.sharding.routing import owner_of
from ostraka.sharding.steps import RunQuery
from ostraka.sharding.torn_keyspaces import Tear, find_tear, is_behind


def _without_repeats(state: KeyspaceState) -> Buckets:
    """The state's buckets with one change of each id. After a gap in the log, two groups may have used the same."""
    buckets = dict(state.buckets())
    buckets[b"key"] = (next(rows) for _, rows in groupby(buckets[b"key"], itemgetter(0)))
    return list(buckets.items())


class SurvivingKeyspace:
    """A sharded keyspace at its last revision for which the survivors have everything."""

    def __init__(self, recovered: Recovered, keyspace: Keyspace) -> None:
        """Raises StorageError."""
        self._recovered: Final = recovered
        self._keyspace: Final = keyspace
        self.lost_groups: Final[list[GroupId]] = []  # The groups of which no survivor has a replica.
        self.has_all_commits = True
        self.has_lost_log = False  # See `Recovered`.
        self.losses: Final = Losses()  # The losses of all groups whose tables are salvaged.
        self.name: Final = keyspace.name
        self._ledger: Final = keyspace.ledger
        self._tables: Final[dict[GroupId, Table]] = {}
        self._last: Final[dict[GroupId, Entry]] = {}  # The last entry of each group.
        self._machines: Final[dict[GroupId, Machine]] = {}
        self.has_gaps = False  # True if older entries of the logs are lost, or the outcome of a transaction.
        self.revision: Timestamp = 0
        self._is_complete = False  # True if the data groups have all entries that the ledger needs for `revision`.
        self._prepared: Final[dict[GroupId, Index | None]] = {}  # See `Progress`.
        for group in reversed(keyspace.groups):  # The ledger comes last: it names log entries of the others.
            self._continue(group)
        others = [] if self.lost_groups else [group for group in self._machines if group != self._ledger]
        limits = [self._last_before(group, tear) for group in others if (tear := self._find_tear(group))]
        # The replicas of a minority lag by different amounts. That alone is no tear.
        self.is_torn: Final = bool(limits) and (self.has_all_commits or min(limits) < self.revision)
        for group in self._machines:
            self._resolve(group)
        held = {group: self._ask(group, ListHeldRanges()) for group in self._machines if group not in self.lost_groups}
        self._newest: Final = max([self.revision, *[reply.newest for reply in held.values()]])
        self._ranges: list[OwnedRange] = []
        if self._ledger in self.lost_groups:
            self._ranges, self.revision = newest_copies(held, self._ledger), self._newest
        elif self.is_torn:
            self._ranges, self.revision = newest_copies(held, self._ledger), min([self.revision, *limits])
            is_compacted = any(reply.compacted > self.revision for reply in held.values())
            if is_compacted or not all(copy.epoch for copy in self._ranges):
                self.has_gaps, self.revision = True, self._newest
        else:
            self.has_gaps |= not self._is_complete

    def backup(self, is_newest: bool = False) -> tuple[Iterator[bytes], Structures]:
        """A backup of the keyspace, in chunks, for `ostraka keyspace restore`, and its structures in doubt.

        `is_newest`: with all versions of a torn keyspace, also those of incomplete transactions.
        """
        revision = self._newest if is_newest else self.revision
        state = KeyspaceState(self._tables.__getitem__, self._ledger, revision, self._ranges)
        current = partial(without_history, partial(_without_repeats, state), revision)
        has_parts_of_transactions = is_newest or self.has_gaps or self.lost_groups
        structures = Structures(Losses([*ALL_KEYS]) if has_parts_of_transactions else self.losses, pairs_in(current))
        if structures.collections:
            return with_digest(lambda: structures.reset_in_backup(current())), structures
        return with_digest(current if self.losses.history else state.with_history), structures

    def _continue(self, group: GroupId) -> None:
        survivors, placement = self._recovered.sources_of(group), self._recovered.placements.groups.get(group)
        source = self._recovered.best_source_of(group)
        table, stored = source.state_of(group)
        assert table is not None, "the source has a table"
        applied = stored or genesis(Members(placement.founders if placement else self._keyspace.voters))
        replicas = [(survivor, survivor.replica_of(group, placement)) for survivor in survivors]
        runs = [run for survivor, replica in replicas for run in survivor.runs_of(log_id(group, replica.since))]
        log = CONTINUE[survivors[0].engine](applied, runs)
        self.has_gaps = self.has_gaps or bool(log.lost)
        losses = source.losses_of(group)
        losses.doubt_writes(log.entries, decode_command)
        self.losses.keys += losses.keys
        holders = [survivor for survivor, replica in replicas if placement is None or replica.node in placement.nodes]
        if log.lacks_writes or shows_loss(holders):
            self.losses.doubt_all_keys()
        self.losses.history |= losses.history or log.lacks_writes  # After a gap, revisions may repeat.
        # A node that has given its replica away can't tell what the group has committed since.
        intact = {
            replica.id
            for survivor, replica in replicas
            if self._recovered.is_intact(survivor) and (placement is None or replica.node in placement.nodes)
        }
        members = log.members
        if placement is not None and not placement.is_changing and self._recovered.has_all_commits:
            members = [Members(tuple([replica.id for replica in placement.replicas]))]  # Earlier ones have handed over.
        protocol = survivors[0].birth.consensus
        if any(holder.log_damage for holder in holders):
            self.has_lost_log |= may_commit_without(protocol, members, intact)
        has_all_commits = have_all_commits(protocol, members, intact)
        self.has_all_commits &= has_all_commits
        # A group of Multi-Paxos has only promises until its first write.
        has_survived = stored is not None or log.entries or (has_all_commits and any(runs) and not log.lost)
        if not has_survived and self._keyspace.number in self._recovered.placements.keyspaces:
            self.lost_groups.append(group)
        self._tables[group], self._machines[group] = table, self._make_machine(group, table)
        self._last[group] = Entry(applied.index, applied.epoch, applied.stamp)
        if group == self._ledger:
            self._advance()
        for entry in log.entries:  # The changes stay in memory, since the table is never committed.
            self._machines[group].apply(entry, table)
            self._last[group] = entry
            if group == self._ledger:
                self._advance()
        self._prepared[group] = self._ask(group, ReadProgress(None)).prepared

    def _make_machine(self, group: GroupId, table: Table) -> Machine:
        keyspace, replication = self._keyspace, self._recovered.placements.keyspaces.get(self._keyspace.number)
        first_groups = replication.first_groups if replication else len(keyspace.data)
        with_group = replace(keyspace, data=(*keyspace.data, group))
        return machines(with_group, first_revision(self._recovered.catalog, self.name), first_groups)[group](table)

    def _advance(self) -> None:
        """Take the ledger's clock as the revision if the data groups have all that was committed until then."""
        snapshot: Snapshot = self._ask(self._ledger, ReadClock())
        for group in snapshot.needed:
            if group not in self._last:  # The surviving members had not learned of this group yet.
                self._continue(group)
        is_complete = all(self._has_entry(*needed) for needed in snapshot.needed.items())
        if is_complete or not self.revision:
            self.revision, self._is_complete = snapshot.timestamp, is_complete

    def _has_entry(self, group: GroupId, needed: Index) -> bool:
        prepared = self._prepared.get(group)
        return group in self.lost_groups or (self._last[group].index if prepared is None else prepared) >= needed

    def _find_tear(self, group: GroupId) -> Tear | None:
        work, result = find_tear(self._ledger, group), None
        try:
            while True:
                step = work.send(result)
                result = self._ask(step.group, step.query) if isinstance(step, RunQuery) else None
        except StopIteration as end:
            tear: Tear | None = end.value
        needed = self._ask(self._ledger, ReadClock()).needed.get(group, 0)
        return tear or (None if self._has_entry(group, needed) else Tear.BEHIND)

    def _last_before(self, group: GroupId, tear: Tear) -> Timestamp:
        """A revision up to which this group and the ledger have the same transactions."""
        snapshot: Snapshot = self._ask(self._ledger, ReadClock())
        committed, changed = self._ask(self._ledger, ReadLastCommit(group))
        progress: Progress = self._ask(group, ReadProgress(committed))
        if tear is Tear.BEHIND:
            # A group that has seen a timestamp had prepared all transactions that committed until then.
            return self.revision if self._is_complete else max(progress.held.newest, 1)
        self.has_gaps |= is_behind(group, progress, snapshot)  # Each has continued without the other.
        # The ledger may have used the timestamps of the lost commits again, but not for this group.
        first = (snapshot.timestamp if changed is None else changed) + 1
        for _, row in self._tables[group].scan(layout.HISTORY + mvcc.encode_change_id(first, 0), layout.HISTORY_END):
            pair = mvcc.decode_pair(row)
            if owner_of(snapshot.ranges, pair.key) == group:
                return pair.mod_revision - 1
        return snapshot.timestamp

    def _ask(self, group: GroupId, query: Query[QueryResult]) -> QueryResult:
        result: QueryResult = self._machines[group].read(query, self._tables[group])
        return result

    def _resolve(self, group: GroupId) -> None:
        """Complete the prepared transactions that the ledger has committed, and abort the others."""
        holders = self._ask(group, ListPrepared())
        outcomes = self._ask(self._ledger, ReadOutcomes(holders))
        self.has_gaps = self.has_gaps or any(
            outcome is not None and not isinstance(outcome, Outcome) for outcome in outcomes
        )
        timestamps = [outcome.for_groups if isinstance(outcome, Outcome) else ABORTED for outcome in outcomes]
        last, request = self._last[group], Request(encode(Resolve(tuple(zip(holders, timestamps, strict=True)))))
        entry = Entry(last.index + 1, last.epoch, last.stamp, Kind.REQUESTS, (Batch(1, 1, 1, pack((request,))),))
        self._machines[group].apply(entry, self._tables[group])  # This also stores the first state of a lost group.
        while self._ask(group, ListPrepared()):  # A large deletion needs many steps.
            self._machines[group].apply(entry, self._tables[group])


def newest_copies(held: dict[GroupId, HeldRanges], lost: GroupId) -> list[OwnedRange]:
    """A range map that gives each key to the group with its newest complete copy, or else to the lost group."""
    starts = sorted({b"", *[copy.start for reply in held.values() for copy in reply.ranges]})
    ranges = []
    for start, end in pairwise([*starts, b""]):
        copies = [(0, False, lost)]
        for group, reply in held.items():
            copy = reply.ranges[bisect_right(reply.ranges, start, key=lambda copy: copy.start) - 1]
            if copy.holding in READABLE:  # After a move, the frozen source has the same epoch as the target.
                copies.append((copy.epoch, copy.holding not in (Holding.FROZEN, Holding.LEFT), group))
        epoch, _, owner = max(copies)
        ranges.append(OwnedRange(start, end, epoch, ((0, owner),)))
    return ranges
