"""Interface of the node's clock and event loop."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from ostraka.model.ids import Instant


class Timer(Protocol):
    """A scheduled call."""

    def cancel(self) -> None:
        """Cancel the call. No effect after it has been made."""


class Clock(Protocol):
    """The monotonic clock of a process, and its queue of calls."""

    def now(self) -> Instant:
        """Nanoseconds since a fixed point; never decreases."""

    def call_at(self, when: Instant, callback: Callable[[], None]) -> Timer:
        """Call once, at `when` or as soon as possible afterwards."""

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Call once, after all calls that are ready in this turn."""
