"""The finding `short_history`: a node has compacted history for space that its settings would still keep."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from ostraka.api.finding_kinds import FindingKind
from ostraka.model.ids import SECOND, Duration
from ostraka.node.host_core import Problem
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member

REPORT_INTERVAL: Final[Duration] = 600 * SECOND  # Minimum time between two events about early compactions.

_PROBLEM: Final = Problem(
    FindingKind.SHORT_HISTORY,
    "for lack of space, it has compacted the history early, so undo and watches reach back less far than they should",
    "give it more space; an undo of an earlier mistake needs a backup. This finding ends when the missing history "
    "would have expired",
)


class ShortHistory:
    """Remembers one node's early compactions. Those of clients are deliberate, and no finding."""

    def __init__(self, member: Member, wall_clock: Callable[[], int]) -> None:
        self._member: Final = member
        self._wall_clock: Final = wall_clock
        self._dropped: Final[dict[ServedKeyspace, int]] = {}  # The revision of each one's last early compaction.
        self._expired: Mapping[ServedKeyspace, int] = {}
        self._assumed: Final[set[str]] = set()  # The keyspaces that `_assume_early_compaction` has seen.
        # Only these events outlast a restart, and it often takes one to add space.
        events = member.records.of[member.id].events
        self._earlier: Final = [event.time for event in events if event.kind == "compaction" and event.warning]

    def note_dropped(self, keyspace: ServedKeyspace, revision: int) -> None:
        self._dropped[keyspace] = revision

    def note_expired(self, expired: Mapping[ServedKeyspace, int], period: Duration) -> None:
        """`expired`: each keyspace's newest revision that is older than the period."""
        self._expired = expired
        if any(self._wall_clock() - time * SECOND < period + REPORT_INTERVAL for time in self._earlier):
            for keyspace in expired:
                self._assume_early_compaction(keyspace)

    def _assume_early_compaction(self, keyspace: ServedKeyspace) -> None:
        """Take a keyspace's last compaction before the restart for an early one."""
        history = keyspace.history()
        is_current = not any(replica.read_waiters.is_behind for replica in keyspace.replicas())
        if history is not None and is_current and keyspace.name not in self._assumed:
            self._assumed.add(keyspace.name)
            self._dropped.setdefault(keyspace, history.compacted)

    def check(self) -> None:
        """Report or withdraw the finding."""
        is_short = False
        for keyspace, revision in list(self._dropped.items()):
            if keyspace not in self._member.served.all() or revision <= self._expired.get(keyspace, 0):
                del self._dropped[keyspace]
            elif (history := keyspace.history()) and history.compacted >= revision:  # With PBFT, others must agree.
                is_short = True
        self._member.host.report("short_history", _PROBLEM if is_short else None)
