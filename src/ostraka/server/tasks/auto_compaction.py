"""Automatic compaction: the leader removes old history, by age or by number of revisions.

Each sharded keyspace has a history of its own, which the leader of its ledger compacts by the same rules.

The modes are those of etcd's `--auto-compaction-mode`. Without that flag, history older than a day is compacted once
the data fills most of its space; `early_compaction` goes further. Each node notes the age of revisions in memory, and a
new leader adds what the keyspace's `time_map` has from before its start.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from ostraka.database.commands import ReadStatus
from ostraka.database.time_map import ReadTimeMarks
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.node.group import Group
from ostraka.node.tasks.runner import Task
from ostraka.server.keyspaces.interface import ServedKeyspace
from ostraka.server.monitoring.records import trusted_details
from ostraka.server.process.config import Retention
from ostraka.server.rpc.member import Member

REVISION_MODE_INTERVAL: Final[Duration] = 300 * SECOND
"""The time between compactions by number of revisions, as in etcd."""
MAX_AGE_INTERVAL: Final[Duration] = 360 * SECOND
"""The longest time between compactions by age. A tenth of the retention time if that is shorter."""
MIN_AGE_INTERVAL: Final[Duration] = SECOND
"""The shortest time between them, so that a tiny retention time does not keep the server busy."""
FULL_RATIO: Final = 0.5
"""The part of its space from which on data counts as filling it."""


class Revisions:
    """The revisions of one history, with the times when this member has first seen them."""

    def __init__(self, retention: Retention) -> None:
        self._retention: Final = retention
        self._seen: deque[tuple[Instant, int]] = deque()
        self._has_recalled = False

    def recall(self, member: Member, group: Group, now: Instant) -> None:
        """Add the marks in this group once. The last entry's time is in the past, so no age is overestimated."""
        if not self._has_recalled and not group.read_waiters.is_behind:
            self._has_recalled = True
            ages = [(group.meta.stamp - each.stamp, each.revision) for each in group.query(ReadTimeMarks(member.id))]
            self._seen = deque(sorted([*self._seen, *[(now - age, revision) for age, revision in ages if age >= 0]]))

    def compactable(self, revision: int, now: Instant) -> int:
        """The revision up to which history may be compacted. `revision`: the present one."""
        if self._retention.revisions:
            return revision - self._retention.revisions
        seen, age = self._seen, self._retention.max_age or self._retention.age
        if not seen or revision > seen[-1][1]:
            seen.append((now, revision))
        while len(seen) > 1 and now - seen[1][0] >= age:
            seen.popleft()
        since, oldest = seen[0]
        return oldest if now - since >= age else 0


class AutoCompaction:
    """Compacts the histories that this member leads."""

    def __init__(self, member: Member, retention: Retention, inherits: bool = False) -> None:
        """`inherits`: take the retention of the members, whenever they agree on one."""
        self._member: Final = member
        self._inherits: Final = inherits
        self._retention = retention
        self._task: Final = Task(member.host, self._check)
        self._revisions: dict[ServedKeyspace, Revisions] = {}

    def start(self) -> None:
        """Start the regular checks. They end with the host."""
        self._task.start()
        if self._inherits:
            Task(self._member.host, self._follow_members, every=MIN_AGE_INTERVAL).start()

    def is_default(self) -> bool:
        """True unless this node or a member has an explicit retention."""
        others = self._retentions_of_members()
        return bool(others or not self._inherits) and all(each.only_when_full for each in (self._retention, *others))

    def _retentions_of_members(self) -> set[Retention]:
        reports = [self._member.records.of[each].details for each in self._member.group.meta.members.voters]
        return {each.retention for each in reports if each is not None}

    def _follow_members(self) -> None:
        retentions = self._retentions_of_members()
        if len(retentions) == 1 and self._retention not in retentions:
            [self._retention] = retentions
            self._revisions.clear()
            self._task.start()

    def _check(self) -> None:
        member, age, now = self._member, self._retention.max_age or self._retention.age, self._member.host.clock.now()
        if not (age or self._retention.revisions):
            return
        self._task.every = max(MIN_AGE_INTERVAL, min(age // 10, MAX_AGE_INTERVAL)) if age else REVISION_MODE_INTERVAL
        known, self._revisions = self._revisions, {}
        for keyspace in member.served.all():
            if (history := keyspace.history()) is None:
                continue
            revisions = self._revisions[keyspace] = known.get(keyspace) or Revisions(self._retention)
            if history.led is not None:
                revisions.recall(member, history.led, now)
            revision = self._spare_unsaved(keyspace, revisions.compactable(history.revision, now))
            if history.led is not None and revision > history.compacted and self._needed():
                keyspace.auto_compact(revision, lambda reply, error: None)  # After an error, the next check repeats it.

    def _spare_unsaved(self, keyspace: ServedKeyspace, revision: int) -> int:
        """Lower a compaction's revision to that of the last incremental backup, unless it fails or space is short."""
        member = self._member
        states = [
            member.records.backups,
            *[each.backups for each in trusted_details(member.records.of, member.group).values()],
        ]
        last = max(filter(None, states), key=lambda each: each.saved_at, default=None)
        if last is None or last.failed_at or self._is_short_of_space():
            return revision
        return min(revision, last.revisions.get(keyspace.name or "default", revision))

    def _needed(self) -> bool:
        """False if there is enough space that history need not be compacted yet."""
        return self._retention.max_age > 0 or not self._retention.only_when_full or self._is_short_of_space()

    def _is_short_of_space(self) -> bool:
        if self._member.group.query(ReadStatus()).full_members:
            return True
        return self._member.capacity_in_use() > FULL_RATIO * self._member.capacity()
