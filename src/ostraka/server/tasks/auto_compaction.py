"""Automatic compaction: the leader removes old history, by age or by number of revisions.

Each sharded keyspace has a history of its own, which the leader of its ledger compacts by the same rules.

There are etcd's two modes of `--auto-compaction-mode`, and `--keep-history`. Without them, history older than a day is
compacted once the data fills most of its space. Except in etcd's modes, `early_compaction` goes further.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.database.commands import MarkTime, ReadStatus, encode
from ostraka.database.features import Feature
from ostraka.database.time_map import ReadTimeMarks, TimeMark
from ostraka.errors import OstrakaError
from ostraka.model.ids import SECOND, Duration
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.tasks.runner import Task
from ostraka.server.basics.config import Retention
from ostraka.server.basics.records import trusted_details
from ostraka.server.rpc.keyspaces.interface import LocalHistory, ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.history_advice import HistoryAdvice
from ostraka.server.tasks.revision_ages import RevisionAges
from ostraka.server.tasks.short_history import ShortHistory

REVISION_MODE_INTERVAL: Final[Duration] = 300 * SECOND
"""The time between compactions by number of revisions, as in etcd."""
MAX_AGE_INTERVAL: Final[Duration] = 360 * SECOND
"""The longest time between compactions by age. A tenth of the retention time if that is shorter."""
MIN_AGE_INTERVAL: Final[Duration] = SECOND
"""The shortest time between them, so that a tiny retention time does not keep the server busy."""
MAX_SKEW_SHARE: Final = 0.1
"""The part of the retention time by which the members' wall clocks may differ, and still count for ages."""
FULL_RATIO: Final = 0.5
"""The part of its space from which on data counts as filling it."""


class AutoCompaction:
    """Compacts the histories that this member leads."""

    def __init__(
        self, member: Member, retention: Retention, inherits: bool = False, wall_clock: Callable[[], int] | None = None
    ) -> None:
        """`inherits`: take the retention of the members, whenever they agree on one."""
        self._member: Final = member
        self._inherits: Final = inherits
        self._retention = retention
        self._task: Final = Task(member.host, self._check)
        self._wall_clock: Final = wall_clock or member.host.clock.now
        self._advice: Final = HistoryAdvice(member)
        self.short_history: Final = ShortHistory(member, self._wall_clock)
        self._ages: dict[ServedKeyspace, RevisionAges] = {}
        self._requested = 0  # With PBFT, the last revision that this member has asked the others to agree to.
        self._situation: object = None  # See `follow_changes`.

    def start(self) -> None:
        """Start the regular checks. They end with the host."""
        self._task.start()
        if self._retention.only_when_full:
            Task(self._member.host, self.follow_changes, every=MIN_AGE_INTERVAL).start()

    def follow_changes(self) -> None:
        """Check at once if more has become known. The process may not live until the next regular check."""
        if self._inherits:
            self._follow_members()
        # etcd's modes keep to their intervals. --keep-history also sets `only_when_full`: see `Retention.up_to`.
        if not self._retention.only_when_full:
            return
        # The check at the start may come too early. Stored ages are read only once the replica has caught up, wall
        # clocks count only if they agree, and a compaction needs a leader. With --keep-history=24h, the next check is
        # six minutes later, so a program that runs a minute each day would keep its old history.
        groups = [keyspace.time_map_replica() for keyspace in self._member.served.all()]
        leaders = [
            (group.id, group.leader) for group in groups if group is not None and not group.read_waiters.is_behind
        ]
        situation = leaders, self._clocks_agree()
        if situation != self._situation:
            self._situation = situation
            self._task.start()

    def keeps_snapshot_headroom(self) -> bool:
        return self._retention.max_age > 0

    def yields_to_space(self) -> bool:
        """True unless this node or a member has a time or a number in --auto-compaction-retention."""
        others = self._retentions_of_members()
        return bool(others or not self._inherits) and all(
            retention.only_when_full for retention in (self._retention, *others)
        )

    def _retentions_of_members(self) -> set[Retention]:
        reports = [self._member.records.of[voter].details for voter in self._member.group.meta.members.voters]
        return {report.retention for report in reports if report is not None}

    def _follow_members(self) -> None:
        retentions = self._retentions_of_members()
        if len(retentions) == 1 and self._retention not in retentions:
            [self._retention] = retentions
            self._ages.clear()
            self._task.start()

    @property
    def _period(self) -> Duration:
        return self._retention.max_age or self._retention.age

    def _check(self) -> None:
        age, retention = self._period, self._retention
        if not (age or retention.revisions):
            self._advice.update({})
            return
        self._task.every = max(MIN_AGE_INTERVAL, min(age // 10, MAX_AGE_INTERVAL)) if age else REVISION_MODE_INTERVAL
        histories = {keyspace: history for keyspace in self._member.served.all() if (history := keyspace.history())}
        self._ages = {keyspace: self._ages.get(keyspace) or RevisionAges(age) for keyspace in histories}
        old = {}
        expired = {}
        for keyspace, history in histories.items():
            if retention.revisions:
                self._compact(keyspace, history, history.revision - retention.revisions)
                continue
            measured, estimated = self._old_revisions(keyspace, history)
            expired[keyspace] = estimated
            if self._needed():
                self._compact(keyspace, history, estimated if retention.max_age else measured)
            elif estimated > history.compacted:
                old[keyspace] = range(history.compacted, estimated)
        self._advice.update(old)
        self.short_history.note_expired(expired, age)

    def _old_revisions(self, keyspace: ServedKeyspace, history: LocalHistory) -> tuple[int, int]:
        """The newest revision that is older than the period: for certain, and with the help of wall clocks."""
        ages, group, now = self._ages[keyspace], keyspace.time_map_replica(), self._member.host.clock.now()
        if group is not None and not ages.has_loaded_marks and not group.read_waiters.is_behind:
            self._load_marks(ages, group, history)
        measured = ages.measured(history.revision, now)
        return measured, max(measured, ages.estimated(now, self._wall_clock()) if self._clocks_agree() else 0)

    def _load_marks(self, ages: RevisionAges, group: Group, history: LocalHistory) -> None:
        member = self._member
        current = TimeMark(history.revision, group.meta.stamp, self._wall_clock())
        ages.load_marks(group.query(ReadTimeMarks(member.id)), current, member.host.clock.now())
        must_expire = self._retention.max_age and history.revision > max(history.compacted, 1)
        if must_expire and history.led is not None and member.group.supports(Feature.TIME_MARKS):
            # A short program ends before the first regular mark, so its revisions would never get an age.
            group.propose(Request(encode(MarkTime(current.revision, current.time))), lambda reply, error: None)

    def _clocks_agree(self) -> bool:
        """True if the wall clocks of most voters are known, and all of those are close to this node's."""
        member, voters = self._member, self._member.group.meta.members.voters
        readings = [[0.0] if voter == member.id else list(member.records.of[voter].clock_offsets) for voter in voters]
        skews = [abs(reading[-1]) * SECOND for reading in readings if reading]
        return 2 * len(skews) > len(voters) and max(skews) <= MAX_SKEW_SHARE * self._period

    def _compact(self, keyspace: ServedKeyspace, history: LocalHistory, revision: int) -> None:
        revision = self._spare_unsaved(keyspace, revision)
        first = 1 if self._retention.max_age else 0  # An empty keyspace has revision 1, and no history.
        is_responsible = history.led is not None or self._stands_in_for_leader(keyspace)
        if is_responsible and revision > max(history.compacted, self._requested, first):
            keyspace.auto_compact(revision, partial(self._answered, revision))

    def _answered(self, revision: int, reply: object, error: OstrakaError | None) -> None:
        """After an error, the next check repeats it. With PBFT, a request stays valid until enough members agree."""
        if error is None and self._member.group.byzantine:
            self._requested = revision

    def _stands_in_for_leader(self, keyspace: ServedKeyspace) -> bool:
        """True if this node has --keep-history, and the leader has no setting."""
        group = keyspace.time_map_replica()
        if group is None or not group.leader or not self._retention.max_age or not self.yields_to_space():
            return False
        details = trusted_details(self._member.records.of, self._member.group).get(group.leader)
        return details is not None and details.retention == Retention.up_to(0)

    def _spare_unsaved(self, keyspace: ServedKeyspace, revision: int) -> int:
        """Lower a compaction's revision to that of the last incremental backup, unless it fails or space is short."""
        member = self._member
        states = [
            member.records.backups,
            *[report.backups for report in trusted_details(member.records.of, member.group).values()],
        ]
        last = max(filter(None, states), key=lambda state: state.saved_at, default=None)
        if last is None or last.failed_at or self._is_short_of_space():
            return revision
        return min(revision, last.revisions.get(keyspace.name or "default", revision))

    def _needed(self) -> bool:
        """False if there is enough space that history need not be compacted yet."""
        return self._retention.max_age > 0 or not self._retention.only_when_full or self._is_short_of_space()

    def _is_short_of_space(self) -> bool:
        if self._member.group.query(ReadStatus()).full_members:
            return True
        return self._member.space.capacity_in_use() > FULL_RATIO * self._member.space.capacity()
