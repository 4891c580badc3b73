"""A replica's wish to lead its group. Placement sets it, and degradation and a stop override it."""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.model.engine import Engine
from ostraka.model.ids import NodeId
from ostraka.node.basics.replica_ids import ReplicaIds


class LeaderPriority:
    """Changes the engine's settings on who should lead."""

    def __init__(self, engine: Engine, ids: ReplicaIds) -> None:
        self._engine: Final = engine
        self._ids: Final = ids
        self._suspended_priority: int | None = None  # The priority that applies after `suspend`.
        self._has_renounced = False

    def set(self, priority: int) -> None:
        """Change this member's priority as leader: see `Settings.priority`."""
        if self._suspended_priority is not None:
            self._suspended_priority = priority
        elif self._engine.settings.priority != priority and not self._has_renounced:
            self._engine.settings = msgspec.structs.replace(self._engine.settings, priority=priority)

    def suspend(self, is_suspended: bool) -> None:
        """Stop asking for the leadership, or ask for it again."""
        priority = self._engine.settings.priority if self._suspended_priority is None else self._suspended_priority
        self._suspended_priority = None
        self.set(0 if is_suspended else priority)
        if is_suspended:
            self._suspended_priority = priority

    def avoid(self, nodes: frozenset[NodeId]) -> None:
        """Give the leadership to none of these nodes for their priority: see `Settings.avoided`."""
        replicas = tuple(sorted([self._ids.replica_on(node) for node in nodes]))
        if self._engine.settings.avoided != replicas:
            self._engine.settings = msgspec.structs.replace(self._engine.settings, avoided=replicas)

    def renounce(self) -> None:
        """Ask for the leadership no more, since this member is about to stop."""
        self.set(0)
        self._has_renounced = True
