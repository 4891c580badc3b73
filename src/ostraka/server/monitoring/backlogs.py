"""Samples of the backlogs of all background work, and their findings. `node.basics.backlog` has the rule.

The leader of each group reads them from its state. A follower's state may be old, and would show work that is done.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, Final, TypeVar

from ostraka.api.finding_kinds import FindingKind
from ostraka.database.commands import DueLeaseList, ListDeletions, ListDueLeases, ReadStatus, ReadSweep
from ostraka.database.lease import MAX_HEAP_CHECKS
from ostraka.database.mirror.actions import MirrorState, Phase, ReadMirror
from ostraka.model.ids import SECOND, ClusterTime, Duration, GroupId, Index, Instant
from ostraka.node.basics.backlog import Job, Pending
from ostraka.node.group import Group
from ostraka.node.host_core import Problem
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.server.basics.records import trusted_details
from ostraka.server.rpc.member import Member
from ostraka.sharding.commands import (
    DueLeases,
    HeldRanges,
    Holding,
    ListHeldRanges,
    ListPrepared,
    ReadDueLeases,
    ReadMirrorProgress,
    ReadRemoval,
    Timestamp,
)
from ostraka.sharding.reads import READ_CLOCK

Item = TypeVar("Item")

WORK: Final = {
    "compaction": "the removal of compacted history",
    "deletion": "the removal of deleted keys",
    "move": "the move of a range",
    "removal": "the removal of a moved range",
    "expiry": "the expiry of leases",
    "resolution": "the resolution of transactions",
    "mirror": "the copying of the source's changes",
}
"""The kinds of backlogs."""

EXPIRY_GRACE: Final[Duration] = 2 * SECOND  # A lease counts if it has been due for this time.
SWEEP_GRACE: Final = 10  # Samples after a sharded compaction in which its sweep must begin: see `RETAINING_ROUNDS`.
_ADVICE: Final = (
    "first solve the other findings; if there are none, write less to this keyspace, or give its nodes faster disks "
    "and more CPU time (docs/internals/scheduling.md)"
)


class BacklogSampler:
    """Samples the backlogs of one node."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self._entries: dict[GroupId, tuple[Index, Instant]] = {}  # Each group's last entry, and when it was first seen.
        self._items: dict[Job, Collection[Any]] = {}  # The items of this sample, kept for the next one.
        self._earlier_items: dict[Job, Collection[Any]] = {}
        self._problems: dict[str, Problem] = {}

    def sample(self) -> None:
        """Call this once a second."""
        member, host = self._member, self._member.host
        others = [
            report for node, report in trusted_details(member.records.of, member.group).items() if node != member.id
        ]
        host.backlogs.update(self.read(), [pressure for details in others for pressure in details.pressures])
        before, self._problems = self._problems, {}
        for job in [job for job, backlog in host.backlogs.of.items() if backlog.is_overdue]:
            where = f" in group {job.group} of the keyspace {job.keyspace}" if job.keyspace else ""
            what = f"{WORK[job.kind]}{where} is overdue: it has stopped, or does not keep up with the writes"
            self._problems[f"backlog {job.kind} {job.group}"] = Problem(FindingKind.BACKLOG, what, _ADVICE)
        for key in before | self._problems:
            host.report(key, self._problems.get(key))

    def read(self) -> list[Pending]:
        """One sample of each backlog. There are none while an alarm or a suspension stops the work on purpose."""
        member, pending = self._member, list[Pending]()
        self._earlier_items, self._items = self._items, {}
        self._entries = {group: entries for group, entries in self._entries.items() if group in member.host.groups}
        if member.fence.alarms or member.host.suspension or member.group.has_partial_entry:
            return []
        if member.group.does_leader_work:
            pending += self._of_default_keyspace(member.group)
        for keyspace in [keyspace for keyspace in member.keyspaces.open() if not keyspace.checks.torn_groups]:
            for group in [group for group in keyspace.groups.values() if group.role == "leader"]:
                pending += self._of_data_group(keyspace, group)
                if group.id == keyspace.keyspace.ledger and not keyspace.is_closed:
                    pending += self._of_ledger(keyspace, group)
        return pending

    def _of_default_keyspace(self, group: Group) -> Iterator[Pending]:
        deletions, (revisions, position) = group.query(ListDeletions()), group.query(ReadSweep())
        yield Pending(Job("deletion", "", group.id), len(deletions), deletions[:1])
        yield Pending(Job("compaction", "", group.id), revisions, (position, deletions[:1]))  # It waits for them.
        due: DueLeaseList = group.query(ListDueLeases(self._cluster_time(group) - EXPIRY_GRACE, MAX_HEAP_CHECKS))
        yield Pending(Job("expiry", "", group.id), due.total if due.more else len(due.ids), due.ids[:1])
        yield _uncopied("", group, group.query(ReadMirror()), group.query(ReadStatus()).revision)

    def _of_data_group(self, keyspace: OpenKeyspace, group: Group) -> Iterator[Pending]:
        name, held = keyspace.keyspace.name, group.query(ListHeldRanges())
        unswept, position = group.query(ReadSweep())
        job, removable = Job("compaction", name, group.id), held.compacted - held.retained
        yield Pending(job, unswept + max(self._due_sweep(job, keyspace, held) - removable, 0), (position, removable))
        dropped = sum(key_range.holding == Holding.DROPPED for key_range in held.ranges)
        yield Pending(Job("removal", name, group.id), dropped, group.applied)  # Each entry removes some versions.
        job = Job("resolution", name, group.id)
        holders = self._persistent(job, group.query(ListPrepared()))
        yield Pending(job, len(holders), (holders[:1], [group.query(ReadRemoval(holder)) for holder in holders]))

    def _due_sweep(self, job: Job, keyspace: OpenKeyspace, held: HeldRanges) -> Timestamp:
        """The revision up to which a sweep should have begun. Compacted history first stays for watches and backups."""
        self._items[job] = recent = [*self._earlier_items.get(job, [0] * SWEEP_GRACE), held.compacted][1:]
        ledger = keyspace.ledger.local()
        if ledger is None or not ledger.group.leader:  # Only its replicas know of backups.
            return 0
        return int(min(recent[0], ledger.holds.held() or recent[0]))

    def _of_ledger(self, keyspace: OpenKeyspace, group: Group) -> Iterator[Pending]:
        name = keyspace.keyspace.name
        if (move := keyspace.coordinator.moves.backlog(group.query(READ_CLOCK))) is not None:
            yield Pending(Job("move", name, group.id, move[0]), move[1], move[2])
        job = Job("expiry", name, group.id)
        due: DueLeases = group.query(ReadDueLeases(self._cluster_time(group) - EXPIRY_GRACE, MAX_HEAP_CHECKS))
        waiting = [*self._persistent(job, due.ending), *due.due]
        is_many = due.more or len(due.ending) == MAX_HEAP_CHECKS
        yield Pending(job, due.total if is_many else len(waiting), (due.ending[:1], due.due[:1]))
        progress = group.query(ReadMirrorProgress())
        yield _uncopied(name, group, progress.state, progress.revision)

    def _persistent(self, job: Job, items: Collection[Item]) -> list[Item]:
        """The items that the last sample had, too. Under load, there are always some new ones."""
        self._items[job] = set(items)
        return [item for item in items if item in self._earlier_items.get(job, ())]

    def _cluster_time(self, group: Group) -> ClusterTime:
        """It also passes without entries, although the state does not know that."""
        now = self._member.host.clock.now()
        if self._entries.get(group.id, (None, 0))[0] != group.applied:
            self._entries[group.id] = group.applied, now
        return group.applied_stamp + now - self._entries[group.id][1]


def _uncopied(name: str, group: Group, mirror: MirrorState, revision: int) -> Pending:
    """The revisions that a mirror lacks, of those that its copier has last reported."""
    lacking = mirror.source_revision - revision if mirror.phase is Phase.FOLLOWING else 0
    return Pending(Job("mirror", name, group.id), lacking, revision)
