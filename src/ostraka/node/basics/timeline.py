"""The time line of a node: its parts record here the events that an operator should know of."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.model.ids import NodeId


class Timeline:
    """Passes events to its observers, which log and keep them."""

    def __init__(self) -> None:
        self.observers: Final[list[Callable[[str, str, bool], None]]] = []  # Called with the arguments of `record`.
        self.names: Final[dict[NodeId, str]] = {}  # Also those of removed nodes.

    def record(self, kind: str, text: str, warning: bool = False) -> None:
        """Record an event. `kind`: one word, as in docs/reference/events.md.

        The text is read among those of other nodes, so it names its nodes, and never says "this member". It goes to the
        log, so it contains no key, value or password.
        """
        for observer in self.observers:
            observer(kind, text, warning)

    def name(self, node: NodeId) -> str:
        """The name of a node, or its id if it has none yet."""
        return self.names.get(node) or f"{node:x}"
