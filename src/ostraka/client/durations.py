"""Durations in the arguments of clients and recipes: a number of seconds, or a `timedelta`."""

from __future__ import annotations

from datetime import timedelta
from typing import overload

Seconds = float | timedelta


@overload
def in_seconds(duration: Seconds) -> float: ...
@overload
def in_seconds(duration: None) -> None: ...
def in_seconds(duration: Seconds | None) -> float | None:
    """A duration as a number."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
