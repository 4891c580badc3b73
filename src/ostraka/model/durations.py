"""Durations as people write them, in Go's notation: `1h5m`, `1.5s` or `100ms`. We add days: `30d`."""

from __future__ import annotations

import re
from typing import Final

from ostraka.model.ids import MILLISECOND, SECOND, Duration

MAX_LENGTH: Final = 60  # Maximum length of the text, in characters.
_UNITS: Final = {
    "ns": 1,
    "us": 1_000,
    "ms": MILLISECOND,
    "s": SECOND,
    "m": 60 * SECOND,
    "h": 3600 * SECOND,
    "d": 86_400 * SECOND,
}


def parse_duration(text: str) -> Duration:
    """Parse a duration. Raises ValueError with the expected form."""
    if text == "0":
        return 0
    parts = re.findall(r"(\d+\.?\d*)(ns|us|ms|s|m|h|d)", text, re.ASCII)
    if not parts or "".join(map("".join, parts)) != text or len(text) > MAX_LENGTH:
        raise ValueError("give a number with its unit, such as 10m or 500ms")
    return sum(int(float(count) * _UNITS[unit]) for count, unit in parts)


def upper_bound(duration: Duration) -> str:
    """A duration in milliseconds or seconds, rounded up to two digits.

    So metadata with durations has few different values, and its header blocks can be cached.
    """
    milliseconds = -(-duration // MILLISECOND)
    unit = 1
    while milliseconds > 99 * unit:
        unit *= 10
    milliseconds = -(-milliseconds // unit) * unit
    return f"{milliseconds}ms" if milliseconds < 1000 else f"{milliseconds / 1000:g}s"
