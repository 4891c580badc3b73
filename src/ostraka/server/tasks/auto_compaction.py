"""Automatic compaction: the leader removes old history, by age or by number of revisions.

Each sharded keyspace has a history of its own, which the leader of its ledger compacts by the same rules.

The modes are those of etcd's `--auto-compaction-mode`. Without that flag, history older than a day is compacted once
the data fills most of its space. Each member records the time of each revision, so a new leader can continue at once.
The record is in memory: after a restart, a member keeps the history for a whole retention time first.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Final

from ostraka.database.commands import VERSION_13, Command, Compact, DatabaseStatus, ForServer, ReadStatus, Sweep, encode
from ostraka.database.compaction import BUSY_SWEEP_INTERVAL
from ostraka.database.mirror.actions import CLOSED, ReadMirror
from ostraka.errors import OstrakaError
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.model.requests import Request
from ostraka.node.clock import Timer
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
        self._seen: Final[deque[tuple[Instant, int]]] = deque()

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
        self._revisions: Final = Revisions(retention)
        self._of_keyspaces: Final[dict[int, Revisions]] = {}  # By the keyspaces' ledgers.
        self._proposal_pending = False

    def start(self) -> None:
        """Start the regular checks. They end with the host."""
        self._check()
        if self._inherits:
            self._follow_members()

    def _follow_members(self) -> None:
        member = self._member
        if member.host.stopped:
            return
        member.host.clock.call_at(member.host.clock.now() + MIN_AGE_INTERVAL, self._follow_members)
        reports = [member.records.of[each].details for each in member.group.meta.members.voters]
        retentions = {each.retention for each in reports if each is not None}
        if len(retentions) == 1 and self._retention not in retentions:
            [self._retention] = retentions
            self._of_keyspaces.clear()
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
        self._compact_keyspaces(status, now)
        revision = self._revisions.compactable(status.revision, now)
        needs_consent = member.group.byzantine and status.cluster_version >= VERSION_13
        if not (needs_consent or member.group.role == "leader") or self._proposal_pending:
            return
        mirror = member.query(ReadMirror())  # A mirror compacts only when its source does.
        may_compact = mirror is not None and mirror.phase not in CLOSED
        if may_compact and revision > max(status.compact_revision, 0) and self._needed(status):
            command = Compact(revision)
            self._propose(ForServer(command) if needs_consent else member.access.for_server(command), status)
        elif status.is_sweeping:
            self._propose(Sweep(), status)

    def _compact_keyspaces(self, status: DatabaseStatus, now: Instant) -> None:
        keyspaces = self._member.keyspaces.open() if self._member.keyspaces is not None else []
        for deleted in self._of_keyspaces.keys() - {each.keyspace.ledger for each in keyspaces}:
            del self._of_keyspaces[deleted]
        for keyspace in keyspaces:
            known = self._of_keyspaces.setdefault(keyspace.keyspace.ledger, Revisions(self._retention))
            revision = known.compactable(keyspace.revision, now)
            if keyspace.is_leader and revision > keyspace.compaction()[0] and self._needed(status):
                keyspace.run(keyspace.coordinator.compact(revision), _ignore)

    def _needed(self, status: DatabaseStatus) -> bool:
        """False if there is enough space that history need not be compacted yet."""
        if not self._retention.only_when_full or status.full_members:
            return True
        used = self._member.size_in_use() if self._member.quota else self._member.state_size()
        return used > FULL_RATIO * self._member.capacity()

    def _propose(self, command: Command, before: DatabaseStatus) -> None:
        self._proposal_pending = True
        next_due = self._member.host.clock.now() + BUSY_SWEEP_INTERVAL
        self._member.group.propose(Request(encode(command)), partial(self._answered, before.revision, next_due))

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
            self._propose(Sweep(), status)


def _ignore(result: object, error: OstrakaError | None) -> None:
    """Ignore the result of a compaction: after an error, the next check tries again."""
