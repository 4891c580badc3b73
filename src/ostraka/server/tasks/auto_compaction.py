"""Automatic compaction: the leader removes old history, by age or by number of revisions.

Each sharded keyspace has a history of its own, which the leader of its ledger compacts by the same rules.

The modes are those of etcd's `--auto-compaction-mode`. Without that flag, history older than a day is compacted once
the data fills most of its space; `early_compaction` goes further. Each node notes the age of revisions in memory, and a
new leader adds what the keyspace's `time_map` has from before its start.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Final

from ostraka.database.commands import DatabaseStatus, ReadStatus, Sweep, encode
from ostraka.database.compaction import BUSY_SWEEP_INTERVAL
from ostraka.database.time_map import ReadTimeMarks
from ostraka.errors import OstrakaError
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.model.requests import Request
from ostraka.node.clock import Timer
from ostraka.node.group import Group
from ostraka.server.keyspaces.interface import ServedKeyspace
from ostraka.server.process.config import Retention
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.sweeps import add_sweeps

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
        seen = self._seen
        if not seen or revision > seen[-1][1]:
            seen.append((now, revision))
        while len(seen) > 1 and now - seen[1][0] >= self._retention.age:
            seen.popleft()
        since, oldest = seen[0]
        return oldest if now - since >= self._retention.age else 0


class AutoCompaction:
    """Compacts the histories that this member leads."""

    def __init__(self, member: Member, retention: Retention, inherits: bool = False) -> None:
        """`inherits`: take the retention of the members, whenever they agree on one."""
        self._member: Final = member
        self._inherits: Final = inherits
        self._retention = retention
        self._timer: Timer | None = None
        self._revisions: dict[ServedKeyspace, Revisions] = {}
        self._proposal_pending = False

    def start(self) -> None:
        """Start the regular checks. They end with the host."""
        self._check()
        if self._inherits:
            self._follow_members()

    def is_default(self) -> bool:
        """True unless this node or a member has an explicit retention."""
        others = self._retentions_of_members()
        return bool(others or not self._inherits) and all(each.only_when_full for each in (self._retention, *others))

    def _retentions_of_members(self) -> set[Retention]:
        reports = [self._member.records.of[each].details for each in self._member.group.meta.members.voters]
        return {each.retention for each in reports if each is not None}

    def _follow_members(self) -> None:
        member = self._member
        if member.host.stopped:
            return
        member.host.clock.call_at(member.host.clock.now() + MIN_AGE_INTERVAL, self._follow_members)
        retentions = self._retentions_of_members()
        if len(retentions) == 1 and self._retention not in retentions:
            [self._retention] = retentions
            self._revisions.clear()
            if self._timer is not None:
                self._timer.cancel()
            self._check()

    def _check(self) -> None:
        member = self._member
        status: DatabaseStatus | None = None if member.host.stopped else member.query(ReadStatus())
        age = self._retention.age
        if status is None or not (age or self._retention.revisions):
            return
        now = member.host.clock.now()
        interval = max(MIN_AGE_INTERVAL, min(age // 10, MAX_AGE_INTERVAL)) if age else REVISION_MODE_INTERVAL
        self._timer = member.host.clock.call_at(now + interval, self._check)
        known, self._revisions = self._revisions, {}
        for keyspace in member.served.all():
            if (history := keyspace.history()) is None:
                continue
            revisions = self._revisions[keyspace] = known.get(keyspace) or Revisions(self._retention)
            if history.led is not None:
                revisions.recall(member, history.led, now)
            revision = revisions.compactable(history.revision, now)
            if history.led is not None and revision > history.compacted and self._needed(status):
                keyspace.auto_compact(revision, partial(self._sweep, status.revision, now + BUSY_SWEEP_INTERVAL))
        if member.group.role == "leader":
            self._sweep(status.revision, now, None, None)

    def _needed(self, status: DatabaseStatus) -> bool:
        """False if there is enough space that history need not be compacted yet."""
        if not self._retention.only_when_full or status.full_members:
            return True
        return self._member.capacity_in_use() > FULL_RATIO * self._member.capacity()

    def _sweep(self, revision: int, next_due: Instant, reply: object, error: OstrakaError | None) -> None:
        """Begin to remove the default keyspace's compacted rows. The others remove theirs by themselves."""
        if not self._proposal_pending:
            self._answered(revision, next_due, None, error)

    def _answered(self, revision: int, next_due: Instant, reply: bytes | None, error: OstrakaError | None) -> None:
        """Remove the compacted rows step by step. If a proposal failed, the next check continues."""
        self._proposal_pending = False
        status = None if error or self._member.host.stopped else self._member.query(ReadStatus())
        if status is None or not status.is_sweeping:
            return
        clock = self._member.host.clock
        if status.revision != revision and clock.now() < next_due:
            self._proposal_pending = True
            clock.call_at(next_due, partial(self._answered, revision, next_due, reply, None))
        else:
            self._proposal_pending = True
            if status.revision == revision:
                add_sweeps(self._member.group)
            answered = partial(self._answered, status.revision, clock.now() + BUSY_SWEEP_INTERVAL)
            self._member.group.propose(Request(encode(Sweep())), answered)
