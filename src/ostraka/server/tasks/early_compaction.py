"""The default retention's second rule: a node compacts recent history, too, before that history fills its space.

A fixed threshold would be wrong: once the present values alone exceed it, all history would be compacted all the time.
The thresholds are therefore parts of the room that the last compaction has left.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.errors import OstrakaError
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.server.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.disk_space import DiskSpaceMonitor

KEEP_FROM: Final = 0.25  # When this part of the room is used, the history begins that the next compaction keeps.
COMPACT_AT: Final = 0.5  # The part of the room at which that compaction is due.
FULL_RETENTION: Final[Duration] = 5 * SECOND  # The history that a full node keeps.
REPORT_INTERVAL: Final[Duration] = 600 * SECOND  # Minimum time between two events.


class EarlyCompaction:
    """Watches the space of one node. It need not lead: its disk may be smaller than the leader's."""

    def __init__(self, member: Member, disk: DiskSpaceMonitor, is_allowed: Callable[[], bool]) -> None:
        self._member: Final = member
        self._disk: Final = disk
        self._is_allowed: Final = is_allowed
        self._lowest = member.capacity_in_use()  # The lowest size since the last compaction.
        self._kept: dict[ServedKeyspace, int] = {}  # The revisions to which the next compaction goes.
        self._kept_since: Instant = 0
        self._next_report: Instant = 0

    def check(self, is_full: bool) -> None:
        """Called after each check of the disk."""
        member = self._member
        used, now = member.capacity_in_use(), member.host.clock.now()
        self._lowest = min(self._lowest, used)
        filled = (used - self._lowest) / max(member.capacity() - self._lowest, 1)
        is_too_small = not member.quota and used < self._disk.min_free  # Then other files have filled the disk.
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
                self._report(used, now)
        self._disk.return_space()  # Another node may have compacted first.

    def _compacted(self, reply: object, error: OstrakaError | None) -> None:
        self._disk.return_space()

    def _report(self, used: int, now: Instant) -> None:
        if now >= self._next_report:
            self._next_report = now + REPORT_INTERVAL
            member, timeline = self._member, self._member.host.timeline
            timeline.record(
                "compaction",
                f"{timeline.name(member.id)} uses {used / max(member.capacity(), 1):.0%} of its space, and compacts "
                f"early: only the last {(now - self._kept_since) // SECOND} s of history stay for watches and undo. "
                "To keep more, add space, or set --auto-compaction-retention",
                warning=True,
            )
