"""The health of this node, and the nodes that it avoids. `server.monitoring.health_check` measures and sets both.

Leadership, the admission of calls, streams, probes, findings, routes and the planner all read this one state.

Evidence: tests/server/monitoring/test_health.py, tests/simulation/faults/test_sustained_faults.py.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from ostraka.model.ids import SECOND, Duration, Instant, NodeId

MIN_QUARANTINE: Final[Duration] = 5 * SECOND
"""The time for which a node is avoided after it was last degraded. Each relapse doubles it."""
MAX_QUARANTINE: Final[Duration] = 64 * MIN_QUARANTINE
"""The longest quarantine. A node that stays healthy for this long begins again with the shortest."""


class Condition(StrEnum):
    """The state of a node. It is degraded only in comparison: if all nodes are equally slow, all are healthy."""

    HEALTHY = "healthy"
    FULL_DISK = "full disk"  # The others can do without it. It gives up its leaderships, as in the next states.
    SLOW_DISK = "slow disk"
    SLOW_PROCESS = "slow process"
    STALLED = "stalled"  # A write to its log does not end, so it also refuses calls.


class DiskSpace(StrEnum):
    """The free space of a node, as it tells the others. `server.tasks.disk_space` measures it."""

    AMPLE = "ample"
    LOW = "low"  # The node's own data has nearly filled the disk.
    FULL = "full"


@dataclass
class _Quarantine:
    length: Duration
    until: Instant


class NodeHealth:
    """One node's view of its own health, and of the nodes to avoid."""

    def __init__(self) -> None:
        self.condition = Condition.HEALTHY
        self.is_stalled = False  # A copy for the path of each call.
        self.disk_space = DiskSpace.AMPLE
        self.is_full_and_dispensable = False  # See `server.tasks.space_quorums`.
        self.avoided: frozenset[NodeId] = frozenset()  # The nodes that are degraded, or were so lately. Also this one.
        # The silence after which each peer is suspected, unless only the election timeout applies to it.
        self.silence_thresholds: Final[dict[NodeId, Duration]] = {}
        self.on_changed: Final[list[Callable[[], None]]] = []  # Called after a change of the condition.
        self._quarantines: Final[dict[NodeId, _Quarantine]] = {}

    def enter(self, condition: Condition) -> None:
        self.condition, self.is_stalled = condition, condition is Condition.STALLED
        for changed in self.on_changed:
            changed()

    def avoid(self, node: NodeId, now: Instant) -> None:
        """Note that a node is degraded now."""
        last = self._quarantines.get(node)
        if last is None or now >= last.until + MAX_QUARANTINE:
            length = MIN_QUARANTINE
        else:
            length = last.length if now < last.until else min(2 * last.length, MAX_QUARANTINE)
        self._quarantines[node] = _Quarantine(length, now + length)
        self.avoided |= {node}

    def end_quarantines(self, now: Instant) -> None:
        """Trust the nodes again whose time is over."""
        self.avoided = frozenset([node for node, quarantine in self._quarantines.items() if now < quarantine.until])
