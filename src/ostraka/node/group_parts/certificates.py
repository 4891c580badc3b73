"""The facts that a PBFT engine can prove by signatures. Other engines have none."""

from __future__ import annotations

from typing import Any, Final

from ostraka.model.engine import Engine
from ostraka.model.ids import NodeId


class Certificates:
    """Reads them from an engine of any kind."""

    def __init__(self, engine: Engine) -> None:
        self._engine: Final[Any] = engine

    def first_states(self) -> tuple[Any, ...]:
        """With PBFT, the first state of each configuration: see `pbft.messages.Certified`."""
        return getattr(self._engine, "first_states", ())

    def is_certainly_removed(self) -> bool:
        """With PBFT, True if this replica has a certificate of its removal. Its state may be too old to show it."""
        return hasattr(self._engine, "was_removed") and self._engine.was_removed()

    def has_caught_up(self, node: NodeId) -> bool:
        """With PBFT, True if this learner may become a voter."""
        return bool(self._engine.has_caught_up(node))

    def stable_checkpoint(self) -> Any:
        """With PBFT, the latest `pbft.messages.Stable`; otherwise None."""
        return getattr(self._engine, "stable", None) if self.first_states() else None
