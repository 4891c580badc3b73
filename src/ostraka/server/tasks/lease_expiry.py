"""Expiry of leases and tokens: the leader proposes to end the expired ones, and the state machine decides.

The safety of a lease does not depend on this module. A proposal that comes too early, from a former leader, or after a
renewal has no effect, because the state machine checks the entry's own time. This module makes sure that expired leases
end soon, under any leader, and in small batches so that other writes run in between. The same holds for users' tokens.

Cluster time advances only with entries. So the leader writes an entry if there was none for an election timeout, even
if the cluster has nothing else to write. Thus each change of leader extends the leases by at most this timeout and the
time without a leader.

With PBFT, `lease_timers` ends the leases instead, from command version 13 on.
"""

from __future__ import annotations

from typing import Final

from ostraka.database.access.users import ReadAuth
from ostraka.database.commands import DueLeaseList, LeaseExpire, ListDueLeases, TokenExpire
from ostraka.model.ids import MILLISECOND, ClusterTime, Duration, Index, Instant
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task, rest
from ostraka.node.tasks.steps import Waits, proposal
from ostraka.server.tasks.lease_timers import LeaseTimers

MAX_LEASES_PER_ENTRY: Final = 50
"""Leases in one entry. Each one deletes its keys in a revision of its own."""
MAX_TOKENS_PER_ENTRY: Final = 1000
"""Maximum number of expired tokens in one log entry."""
PAUSE_BETWEEN_ENTRIES: Final[Duration] = 10 * MILLISECOND
"""The time between two such entries."""


class LeaseExpiry:
    """Ends the expired leases of one group while this member leads it."""

    def __init__(self, host: Host, group: Group, election_timeout: Duration) -> None:
        """The leases are checked four times in an election timeout, and an entry is written at least once in one."""
        self._host: Final = host
        self._group: Final = group
        self._max_idle_time: Final = election_timeout
        self._index: Index = -1  # The last applied entry.
        self._stamp: ClusterTime = 0  # Its cluster time.
        self._stamp_seen_at: Instant = 0  # When it was first seen: cluster time has advanced at least as much since.
        self._task: Final = Task(host, self._expire, every=election_timeout // 4)

    def start(self) -> None:
        """Start the regular checks. They end with the host."""
        self._task.start()
        if self._group.byzantine:
            LeaseTimers(self._host, self._group, self._max_idle_time, MAX_LEASES_PER_ENTRY).start()

    def _expire(self) -> Waits[None]:
        group = self._group
        while group.role == "leader":
            now = self._host.clock.now()
            if group.applied != self._index:
                self._index, self._stamp, self._stamp_seen_at = group.applied, group.applied_stamp, now
            cluster_time = self._stamp + now - self._stamp_seen_at
            due: DueLeaseList = group.query(ListDueLeases(cluster_time, MAX_LEASES_PER_ENTRY))
            if due.ids or (due.total and now - self._stamp_seen_at >= self._max_idle_time):
                yield proposal(group, LeaseExpire(due.ids))
            elif not due.more:
                if not (tokens := group.query(ReadAuth()).due_tokens(cluster_time, MAX_TOKENS_PER_ENTRY)):
                    return
                yield proposal(group, TokenExpire(tokens))
            yield from rest(self._host, PAUSE_BETWEEN_ENTRIES, self._host.backlogs.share("expiry"))
