"""Early compaction: a node compacts recent history, too, before that history fills its space.

History goes early only if that frees the space that is missing, and only its oldest part. One node's compaction removes
it for the whole cluster, so the node measures first. Backups on its disk go before any history, except the daily ones:
see `needed_space`. So a member with backups counts `recent_files` as free space, unless its data grows meanwhile.

A fixed threshold would be wrong: once the current values alone exceed it, all history would be compacted all the time.
The thresholds are therefore parts of the headroom that the last compaction has left.

Space returns only seconds after a compaction, and later during a backup. So while overwrites and deletions fill a
quota or disk, writers are slowed in proportion to the remaining headroom. Moves of ranges to the node add history, so
they are slowed too. This also holds if a client or an explicit retention compacts the history.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from ostraka.database.commands import ListNodes, NodeState
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.basics.backlog import MAX_WRITE_GAP, MIN_WRITE_GAP, Pressure
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Pause, Waits
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.disk_space import SETTLING_TIME, DiskSpaceMonitor
from ostraka.server.tasks.droppable_history import DroppableHistory, OnDropped, measure_history
from ostraka.server.tasks.recent_files import RecentFiles
from ostraka.server.tasks.short_history import REPORT_INTERVAL
from ostraka.server.tasks.snapshot_headroom import SnapshotHeadroom

KEEP_FROM: Final = 0.25  # When this part of the headroom is used, the history begins that the next compaction keeps.
COMPACT_AT: Final = 0.5  # The part of the headroom at which that compaction is due.
FULL_RETENTION: Final[Duration] = 5 * SECOND  # The history that a full node keeps.
MIN_FILL_TIME: Final[Duration] = 20 * SECOND  # Slowed writers need at least this time to fill the remaining headroom.
REWRITE_FACTOR: Final = 4  # The headroom must also last this many times as long as the running rewrite has taken.
MIN_COPY_RATE: Final = 1 << 20  # Bytes per second. A move must end, even if it fills the quota.
REPLACING_SHARE: Final = 0.25  # The part of the changes that must leave history, or no compaction is worth waiting for.
INSTALL_TIME: Final[Duration] = 60 * SECOND  # The files of a state that a snapshot has replaced stay about this long.
MIN_GAIN: Final = 0.25  # The part by which a compaction must enlarge the remaining headroom, unless the node is full.
WANTED_GAIN: Final = 2  # The most by which it enlarges that headroom, as a multiple of it.
REWRITE_GAIN: Final = 0.1  # The part of the data that it frees if it can, since all files are rewritten for it.
MAX_WAITING_GROWTH: Final = 0.01  # The part of the headroom that writers may fill while it waits for files to go.
MEASURE_FACTOR: Final = 10  # A full node pauses this many times as long as its last futile measurement took.


class _Shortage(NamedTuple):
    missing: int  # Bytes on the disk.
    size: int  # Bytes of the node's files.


class EarlyCompaction:
    """Watches the space of one node. It need not lead: its disk may be smaller than the leader's."""

    def __init__(
        self,
        member: Member,
        disk: DiskSpaceMonitor,
        is_allowed: Callable[[], bool],
        keeps_snapshot_headroom: Callable[[], bool] = lambda: False,
        on_dropped: OnDropped = lambda keyspace, revision: None,
    ) -> None:
        self.prune_backups: Callable[[int, RecentFiles], Waits[None]] | None = None  # `BackupPruning.prune_now`.
        self._member: Final = member
        self._disk: Final = disk
        self._is_allowed: Final = is_allowed
        self._keeps_snapshot_headroom: Final = keeps_snapshot_headroom
        self._recent_files: Final = RecentFiles(member, MAX_WAITING_GROWTH)
        self._snapshot_headroom: Final = SnapshotHeadroom(
            member, disk, FULL_RETENTION, self._report, on_dropped, self._await_backups, self._recent_files
        )
        self._on_dropped: Final = on_dropped
        self._task: Final = Task(member.host, self._compact)
        self._is_full = False
        self._last_drop: _Shortage | None = None  # The state before the last compaction since the node became full.
        self._lowest = member.space.capacity_in_use()  # The lowest size since the last compaction.
        self._kept: dict[ServedKeyspace, int] = {}  # The revisions to which the next compaction goes.
        self._kept_since: Instant = 0
        self._kept_size = 0  # The size of the data at that time.
        self._kept_capacity = 0
        self._next_report: Instant = 0
        self._returned_at = self._lowest  # The lowest size since space was last requested back.
        self._compactions = disk.compactions()
        self._expects_space_until: Instant | None = None  # Shortly after the last compaction, whoever made it.
        self._has_two_states_until: Instant | None = None
        self._revisions = self._changes = self._replacing = self._bytes = 0  # Counts of the recent writes.
        self._is_tight = False  # True while the data takes over half of the space, and the node is not full.
        self._headroom: int | None = None  # The bytes that writers may add until space returns. None: any number.
        member.served.observe_replicas(lambda _, group: group.observers.append(self._count))

    def _count(self, entry: Entry, outcome: Outcome) -> None:
        space = self._member.space
        if self._headroom is None and not space.quota:
            return
        if self._bytes > (space.quota or space.disk_headroom) // 4:  # Older writes count less and less.
            counts = self._revisions, self._changes, self._replacing, self._bytes
            self._revisions, self._changes, self._replacing, self._bytes = [count // 2 for count in counts]
        revision = 0
        for change in outcome.changes:
            new = change.new
            self._revisions += change.revision != revision
            self._replacing += new is None or new.version > 1
            self._bytes += len(change.key) + (0 if new is None else len(new.value))
            revision = change.revision
        self._changes += len(outcome.changes)

    def _slow_writers(self) -> None:
        """Any node may admit writes, so each gets an equal part. A full node must not delay deletions."""
        member, headroom, gap = self._member, self._headroom or 0, 0
        if self._headroom is not None and self._replacing > REPLACING_SHARE * self._changes and self._expects_space():
            nodes = sum([node.state is not NodeState.REMOVED for node in member.query(ListNodes()) or ()]) or 1
            # With a fixed time, the headroom would be gone after two minutes, and a rewrite may wait for a long backup.
            fill_time = max(MIN_FILL_TIME, REWRITE_FACTOR * self._disk.rewriting_time())
            gap = min(fill_time * nodes * self._bytes // max(self._revisions * headroom, 1), MAX_WRITE_GAP)
        names = [keyspace.name for keyspace in member.served.all()] if gap >= MIN_WRITE_GAP else []
        pressures = [Pressure("space", name, 1, gap) for name in names]
        if pressures:
            rate = max(headroom * SECOND // MIN_FILL_TIME, MIN_COPY_RATE)
            pressures.append(Pressure("space", "", 1, 0, dict.fromkeys(member.host.groups, rate)))
        member.host.backlogs.for_space = pressures

    def _expects_space(self) -> bool:
        until = self._expects_space_until
        return self._is_allowed() or (until is not None and self._member.host.clock.now() < until)

    def _follow_compactions(self, used: int, capacity: int, now: Instant) -> None:
        """Free compacted history before it fills the space. That rewrites the files, so the data must have grown."""
        member = self._member
        if (compactions := self._disk.compactions()) != self._compactions:
            self._compactions = compactions
            self._expects_space_until = now + MIN_FILL_TIME
        self._returned_at = min(self._returned_at, used)
        if self._is_tight and used - self._returned_at > KEEP_FROM * (capacity - self._returned_at):
            self._returned_at = used
            self._disk.return_space()
        member.host.backlogs.space_returns = self._is_tight and self._disk.is_returning_space()

    def _has_two_states(self, now: Instant) -> bool:
        """True while a snapshot takes space beside the old state. That growth is no history, and ends automatically."""
        if any(group.snapshots.is_pulling for group in self._member.host.groups.values()):
            self._has_two_states_until = now + INSTALL_TIME
        return self._has_two_states_until is not None and now < self._has_two_states_until

    def check(self, is_full: bool) -> None:
        """Called after each check of the disk."""
        member = self._member
        used, now = member.space.capacity_in_use(), member.host.clock.now()
        capacity = member.space.capacity()
        self._is_full = is_full
        if self.prune_backups is not None:
            self._recent_files.measure(self._disk.headroom_beyond_puts())
        if not is_full:
            self._last_drop = None
        is_small = not member.space.quota and used < self._disk.min_free  # Then other files have filled the disk.
        has_two_states = not member.space.quota and self._has_two_states(now)
        self._is_tight = used > capacity // 2 and not (is_full or is_small or has_two_states)
        self._follow_compactions(used, capacity, now)
        if self._keeps_snapshot_headroom() and not self._has_two_states(now) and self._is_allowed():
            self._snapshot_headroom.check(may_compact=not is_full)
        headrooms = (
            capacity - used if self._is_tight else None,
            None if is_full else self._snapshot_headroom.headroom_for_writes(),
        )
        self._headroom = min([headroom for headroom in headrooms if headroom is not None], default=None)
        self._slow_writers()
        if has_two_states:
            self._lowest = used
        self._lowest = min(self._lowest, used)
        filled = (used - self._lowest) / max(self._lasting_capacity() - self._lowest, 1)
        if now - self._kept_since >= FULL_RETENTION:
            is_due = is_full or filled > COMPACT_AT
        else:
            is_due = not is_full and filled > COMPACT_AT and self._is_outrun_by_writes(used, now)
        is_filling = filled > KEEP_FROM and not is_small
        if not (is_full or is_filling) or not self._is_allowed():
            self._kept = {}
        elif not self._kept:
            self._kept = {
                keyspace: history.revision for keyspace in member.served.all() if (history := keyspace.history())
            }
            self._kept_since = now
            self._kept_size = used
            self._kept_capacity = capacity
        elif is_due and not (self._task.is_running or self._disk.is_sweeping()):  # It would delay the return of space.
            self._task.start()

    def _lasting_capacity(self) -> int:
        """The capacity once the recent files are gone."""
        return self._member.space.quota or self._member.space.capacity() + self._recent_files.size

    def _is_outrun_by_writes(self, used: int, now: Instant) -> bool:
        """True if writes would fill the headroom within `FULL_RETENTION`. Other programs' files don't count."""
        age = max(now - self._kept_since, 1)
        expected_growth = (used - self._kept_size) * (FULL_RETENTION - age) / age
        return expected_growth > self._kept_capacity - used

    def _compact(self) -> Waits[None]:
        kept, since = self._kept, self._kept_since
        self._kept = {}
        self._lowest = self._member.space.capacity_in_use()
        self._disk.return_space()  # Another node may have compacted first.
        if self._is_full:
            yield from self._end_shortage(kept, since)
        else:
            yield from self._enlarge_headroom(kept, since)

    def _enlarge_headroom(self, kept: dict[ServedKeyspace, int], since: Instant) -> Waits[None]:
        """Compact before the node is full, unless that would gain little space."""
        member = self._member
        history = yield from measure_history(member, kept)
        freeable = history.size if member.space.quota else history.size_in_files()
        if self._wanted_gain(freeable):
            yield from self._await_backups()
        if gain := self._wanted_gain(freeable):
            yield from self._drop(history, gain / freeable, since)

    def _wanted_gain(self, freeable: int) -> float:
        """The bytes of history to drop. 0: the node has headroom or is full, or the history would gain it little."""
        used = self._member.space.capacity_in_use()
        headroom = max(self._lasting_capacity() - used, 0)
        if self._is_full or headroom >= used or freeable <= MIN_GAIN * headroom:
            return 0
        return max(WANTED_GAIN * headroom, REWRITE_GAIN * used)

    def _end_shortage(self, kept: dict[ServedKeyspace, int], since: Instant) -> Waits[None]:
        """Compact if a full node then accepts puts again."""
        member, disk, clock = self._member, self._disk, self._member.host.clock
        yield from disk.await_space()  # History that is compacted already may be enough.
        if self._is_freed_space_taken():
            return
        began = clock.now()
        history = yield from measure_history(member, kept)
        yield from self._await_backups()
        on_disk, in_quota = disk.missing_on_disk(), disk.missing_in_quota()
        share = max(on_disk / max(history.size_in_files(), 1), in_quota / max(history.size, 1))
        if self._is_full and 0 < share <= 1:
            extra = REWRITE_GAIN * member.space.live_size() / max(history.size_in_files(), 1)
            before = _Shortage(on_disk, member.space.state_size())
            yield from self._drop(history, share + extra, since)
            self._last_drop = before if self._is_full else None
            yield Pause(SETTLING_TIME)  # A local replica may apply the compaction after its reply.
        else:
            yield Pause(MEASURE_FACTOR * (clock.now() - began))

    def _await_backups(self, for_history: int = 0) -> Waits[None]:
        """Let older backups go first. This is the last step before a decision, which needs the new figures."""
        if self.prune_backups is not None:
            yield from self.prune_backups(for_history, self._recent_files)
            space = self._member.space
            space.note_disk(self._disk.headroom(), space.full_members)

    def _is_freed_space_taken(self) -> bool:
        """True if the disk has gained little from the last compaction. Another program would take the rest, too."""
        before = self._last_drop
        if before is None or not before.missing:
            return False
        freed = before.size - self._member.space.state_size()
        return before.missing - self._disk.missing_on_disk() <= max(freed // 2, 0)

    def _drop(self, history: DroppableHistory, share: float, since: Instant) -> Waits[None]:
        seconds = (self._member.host.clock.now() - since) // SECOND
        self._report(f"it drops {min(share, 1):.0%} of the history before the last {seconds} s")
        try:
            yield from history.drop(share, self._on_dropped)
        finally:
            self._disk.return_space()

    def _report(self, consequence: str) -> None:
        member, timeline, now = self._member, self._member.host.timeline, self._member.host.clock.now()
        if now >= self._next_report:
            self._next_report = now + REPORT_INTERVAL
            share = member.space.capacity_in_use() / max(member.space.capacity(), 1)
            what = f"{timeline.name(member.id)} uses {share:.0%} of its space, and compacts early: {consequence}"
            timeline.record("compaction", f"{what}. To keep more, add space", warning=True)
