"""With --keep-history, a node compacts early so that a snapshot fits beside its data.

A lagging member keeps its old state until the new one is complete, and both include their history. It can't compact
while it lags, so the headroom must be there beforehand. The *limit* is the size of the data up to which it is.

Near the limit, a node measures its history, and drops the oldest part. It spares the last seconds, as a full node does:
paged lists and resuming watches need them. If those and the current values exceed the limit, no compaction gains the
headroom, so the history stays: `early_compaction` still guards the disk, and `doctor` reports the headroom.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from ostraka.errors import OstrakaError, StorageError
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Pause, Wait, Waits
from ostraka.server.monitoring.needed_space import (
    SHRINK_AT,
    data_limit,
    largest_snapshot,
    snapshot_headroom,
    space_for_history,
)
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.disk_space import SETTLING_TIME, DiskSpaceMonitor
from ostraka.server.tasks.droppable_history import OnDropped, measure_history
from ostraka.server.tasks.recent_files import RecentFiles

SHRINK_TO: Final = 0.6  # The part of the limit that it aims at.
MIN_GROWTH: Final = 0.05  # The part of the limit by which the data must grow between two attempts.
RETRY_INTERVAL: Final[Duration] = 600 * SECOND  # Without growth, since a deletion frees much and adds little.
RETRY_FACTOR: Final = 100  # That pause is also this many times as long as the last attempt.
SAMPLE_INTERVAL: Final[Duration] = SECOND // 2  # Minimum time between two samples of the revisions.


class _Sample(NamedTuple):
    time: Instant
    revisions: dict[ServedKeyspace, int]


class SnapshotHeadroom:
    """Keeps that headroom on one node. History that is younger than `spared` always stays."""

    def __init__(
        self,
        member: Member,
        disk: DiskSpaceMonitor,
        spared: Duration,
        report: Callable[[str], None],
        on_dropped: OnDropped,
        await_backups: Callable[[int], Waits[None]],
        recent_files: RecentFiles,
    ) -> None:
        self._member: Final = member
        self._disk: Final = disk
        self._spared: Final = spared
        self._report: Final = report
        self._on_dropped: Final = on_dropped
        self._await_backups: Final = await_backups
        self._recent_files: Final = recent_files
        self._task: Final = Task(member.host, self._shrink)
        self._recent: Final[deque[_Sample]] = deque()  # The samples that are younger than `spared`.
        self._old_enough: dict[ServedKeyspace, int] = {}  # The revisions up to which it may compact.
        self._limit = 0
        self._lowest = 0  # The lowest size since the last attempt.
        self._retry_at: Instant = 0
        self._tried_revisions = 0  # The sum of `_old_enough` at the last attempt.
        self._is_futile = False  # True if the last attempt has found that no compaction gains the headroom.

    def headroom_for_writes(self) -> int | None:
        """The bytes that writers may add until space returns. None: they need not wait for that."""
        if not self._task.is_running or self._is_futile:
            return None
        return max(self._limit - self._member.space.state_size(), int(MIN_GROWTH * self._limit))

    def check(self, may_compact: bool) -> None:
        member = self._member
        used = member.space.state_size()
        self._lowest = min(self._lowest, used)
        if used <= self._disk.min_free:
            return
        self._sample_revisions()
        if not may_compact:
            return
        # The limit is at least half of `used + disk_headroom`. Well below that, the groups need not be measured.
        if self._task.is_running or not self._old_enough or used <= SHRINK_AT * (used + member.space.disk_headroom) / 2:
            return
        if not (snapshot := largest_snapshot(member)):
            return
        self._limit = data_limit(member, snapshot, self._headroom())
        # An attempt reads the history, and may free nothing. If size alone decided, a node with large current values
        # would repeat that without end. So it waits for growth, or for a pause and new revisions, such as deletions.
        has_grown = used > self._lowest + MIN_GROWTH * self._limit
        may_retry = member.host.clock.now() >= self._retry_at and self._revisions() != self._tried_revisions
        if (has_grown or may_retry) and self._headroom() < space_for_history(member, snapshot):
            self._task.start()

    def _headroom(self) -> int:
        return snapshot_headroom(self._member) + self._recent_files.size

    def _sample_revisions(self) -> None:
        """Note the revisions in advance. If an attempt waited for them to age, writers would use up the headroom."""
        now = self._member.host.clock.now()
        if self._recent and now - self._recent[-1].time < SAMPLE_INTERVAL:
            return
        revisions = {
            keyspace: history.revision for keyspace in self._member.served.all() if (history := keyspace.history())
        }
        self._recent.append(_Sample(now, revisions))
        while self._recent and now - self._recent[0].time >= self._spared:
            self._old_enough = self._recent.popleft().revisions

    def _revisions(self) -> int:
        return sum(self._old_enough.values())

    def _shrink(self) -> Waits[None]:
        member, clock = self._member, self._member.host.clock
        began = clock.now()
        self._tried_revisions = self._revisions()
        yield from self._disk.await_space()  # History that is compacted already may be enough.
        try:
            # The next attempt needs a growth of MIN_GROWTH. If this one ended just below SHRINK_AT, the next would
            # begin well above it, with too little space left for writes.
            if member.space.live_size() > (SHRINK_AT - MIN_GROWTH) * self._limit:
                yield from self._compact()
                yield Pause(SETTLING_TIME)  # A local replica may apply the compaction after its reply.
                yield from self._disk.await_space()
        except StorageError:  # The runner stops the node.
            raise
        except OstrakaError:  # For example, the leader has changed. The next check tries again.
            yield Pause(member.request_timeout)
            self._retry_at = self._tried_revisions = 0
        else:
            self._retry_at = clock.now() + max(RETRY_INTERVAL, RETRY_FACTOR * (clock.now() - began))
        self._lowest = member.space.state_size()

    def _compact(self) -> Waits[None]:
        """Drop the same part of each keyspace's history."""
        member = self._member
        yield Wait(member.host.flusher.flush)  # Only files have a known size.
        size = member.space.live_size()
        history = yield from measure_history(member, self._old_enough)
        freeable = history.size_in_files()
        self._is_futile = size - freeable >= self._limit
        is_worthwhile = freeable > MIN_GROWTH * self._limit or size > self._limit
        if self._is_futile or not is_worthwhile:
            return
        snapshot = largest_snapshot(member)
        yield from self._await_backups(space_for_history(member, snapshot))
        self._limit = data_limit(member, snapshot, self._headroom())
        if size <= (SHRINK_AT - MIN_GROWTH) * self._limit:  # Pruning backups has freed the space.
            return
        share = min((size - SHRINK_TO * self._limit) / freeable, 1)
        dropped = f"{share:.0%} of the history before the last {self._spared // SECOND} s"
        self._report(f"it drops {dropped}, so that a lagging node has room for a snapshot")
        yield from history.drop(share, self._on_dropped)
