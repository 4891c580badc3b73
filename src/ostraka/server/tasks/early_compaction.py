"""Early compaction: a node compacts recent history, too, before that history fills its space.

A fixed threshold would be wrong: once the present values alone exceed it, all history would be compacted all the time.
The thresholds are therefore parts of the room that the last compaction has left.

Space returns only seconds after a compaction, and later during a backup. So while overwrites and deletions fill a
quota or disk, writers are slowed in proportion to the room that is left. Moves of ranges to the node add history, so
they are slowed too. This also holds if a client or an explicit retention compacts the history.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.database.commands import ListNodes, NodeState
from ostraka.errors import OstrakaError
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.tasks.backlog import MAX_WRITE_GAP, MIN_WRITE_GAP, Pressure
from ostraka.server.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.disk_space import DiskSpaceMonitor
from ostraka.server.tasks.snapshot_room import SnapshotRoom

KEEP_FROM: Final = 0.25  # When this part of the room is used, the history begins that the next compaction keeps.
COMPACT_AT: Final = 0.5  # The part of the room at which that compaction is due.
FULL_RETENTION: Final[Duration] = 5 * SECOND  # The history that a full node keeps.
ROOM_TIME: Final[Duration] = 20 * SECOND  # Slowed writers need at least this time to fill the room that is left.
REWRITE_FACTOR: Final = 4  # The room must also last this many times as long as the running rewrite has taken.
MIN_COPY_RATE: Final = 1 << 20  # Bytes per second. A move must end, even if it fills the quota.
REPLACING_SHARE: Final = 0.25  # The part of the changes that must leave history, or no compaction is worth waiting for.
INSTALL_TIME: Final[Duration] = 60 * SECOND  # The files of a state that a snapshot has replaced stay about this long.
REPORT_INTERVAL: Final[Duration] = 600 * SECOND  # Minimum time between two events.


class EarlyCompaction:
    """Watches the space of one node. It need not lead: its disk may be smaller than the leader's."""

    def __init__(
        self,
        member: Member,
        disk: DiskSpaceMonitor,
        is_allowed: Callable[[], bool],
        keeps_snapshot_room: Callable[[], bool] = lambda: False,
    ) -> None:
        self._member: Final = member
        self._disk: Final = disk
        self._is_allowed: Final = is_allowed
        self._keeps_snapshot_room: Final = keeps_snapshot_room
        self._snapshot_room: Final = SnapshotRoom(member, disk, FULL_RETENTION, self._report)
        self._lowest = member.capacity_in_use()  # The lowest size since the last compaction.
        self._kept: dict[ServedKeyspace, int] = {}  # The revisions to which the next compaction goes.
        self._kept_since: Instant = 0
        self._next_report: Instant = 0
        self._returned_at = self._lowest  # The lowest size since space was last requested back.
        self._compactions = disk.compactions()
        self._expects_space_until: Instant | None = None  # Shortly after the last compaction, whoever made it.
        self._has_two_states_until: Instant | None = None
        self._revisions = self._changes = self._replacing = self._bytes = 0  # Counts of the recent writes.
        self._is_tight = False  # True while the data takes over half of the space, and the node is not full.
        self._room: int | None = None  # The bytes that writers may add until space returns. None: any number.
        member.served.observe_replicas(lambda _, group: group.observers.append(self._count))

    def _count(self, entry: Entry, outcome: Outcome) -> None:
        if self._room is None and not self._member.quota:
            return
        if self._bytes > (self._member.quota or self._member.disk_headroom) // 4:  # Older writes count less and less.
            counts = self._revisions, self._changes, self._replacing, self._bytes
            self._revisions, self._changes, self._replacing, self._bytes = [each // 2 for each in counts]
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
        member, room, gap = self._member, self._room or 0, 0
        if self._room is not None and self._replacing > REPLACING_SHARE * self._changes and self._expects_space():
            nodes = sum([each.state is not NodeState.REMOVED for each in member.query(ListNodes()) or ()]) or 1
            # With a fixed time, the room would be gone after two minutes, and a rewrite may wait for a long backup.
            room_time = max(ROOM_TIME, REWRITE_FACTOR * self._disk.rewriting_time())
            gap = min(room_time * nodes * self._bytes // max(self._revisions * room, 1), MAX_WRITE_GAP)
        names = [each.name for each in member.served.all()] if gap >= MIN_WRITE_GAP else []
        pressures = [Pressure("space", name, 1, gap) for name in names]
        if pressures:
            rate = max(room * SECOND // ROOM_TIME, MIN_COPY_RATE)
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
            self._expects_space_until = now + ROOM_TIME
        self._returned_at = min(self._returned_at, used)
        if self._is_tight and used - self._returned_at > KEEP_FROM * (capacity - self._returned_at):
            self._returned_at = used
            self._disk.return_space()
        member.host.backlogs.space_returns = self._is_tight and self._disk.is_returning_space()

    def _has_two_states(self, now: Instant) -> bool:
        """True while a snapshot takes space beside the old state. That growth is no history, and ends by itself."""
        if any(each.snapshots.is_pulling for each in self._member.host.groups.values()):
            self._has_two_states_until = now + INSTALL_TIME
        return self._has_two_states_until is not None and now < self._has_two_states_until

    def check(self, is_full: bool) -> None:
        """Called after each check of the disk."""
        member = self._member
        used, now = member.capacity_in_use(), member.host.clock.now()
        capacity = member.capacity()
        is_too_small = not member.quota and used < self._disk.min_free  # Then other files have filled the disk.
        has_two_states = not member.quota and self._has_two_states(now)
        self._is_tight = used > capacity // 2 and not (is_full or is_too_small or has_two_states)
        self._follow_compactions(used, capacity, now)
        if self._keeps_snapshot_room() and not self._has_two_states(now) and self._is_allowed():
            self._snapshot_room.check()
        rooms = capacity - used if self._is_tight else None, None if is_full else self._snapshot_room.room_for_writes()
        self._room = min([each for each in rooms if each is not None], default=None)
        self._slow_writers()
        if has_two_states:
            self._lowest = used
        self._lowest = min(self._lowest, used)
        filled = (used - self._lowest) / max(capacity - self._lowest, 1)
        is_due = now - self._kept_since >= FULL_RETENTION if is_full else filled > COMPACT_AT
        if is_too_small or not (is_full or filled > KEEP_FROM) or not self._is_allowed():
            self._kept = {}
        elif not self._kept:
            self._kept = {each: history.revision for each in member.served.all() if (history := each.history())}
            self._kept_since = now
        elif is_due and not self._disk.is_sweeping():  # A further compaction would delay the return of space.
            self._compact(used, now)

    def _compact(self, used: int, now: Instant) -> None:
        kept, self._kept, self._lowest = self._kept, {}, used
        for keyspace in self._member.served.all():
            history = keyspace.history()
            if history is not None and kept.get(keyspace, 0) > max(history.compacted, 1):
                keyspace.auto_compact(kept[keyspace], self._compacted)
                seconds = (now - self._kept_since) // SECOND
                self._report(f"only the last {seconds} s of history stay for watches and undo")
        self._disk.return_space()  # Another node may have compacted first.

    def _compacted(self, reply: object, error: OstrakaError | None) -> None:
        self._disk.return_space()

    def _report(self, consequence: str) -> None:
        member, timeline, now = self._member, self._member.host.timeline, self._member.host.clock.now()
        if now >= self._next_report:
            self._next_report = now + REPORT_INTERVAL
            share = member.capacity_in_use() / max(member.capacity(), 1)
            what = f"{timeline.name(member.id)} uses {share:.0%} of its space, and compacts early: {consequence}"
            timeline.record("compaction", f"{what}. To keep more, add space", warning=True)
