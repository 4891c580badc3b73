"""Durations as people write them, in Go's notation: `1h5m`, `1.5s` or `100ms`. We add days: `30d`."""

from __future__ import annotations

import re
from typing import Final

from ostraka.model.ids import MILLISECOND, SECOND, Duration

MAX_LENGTH: Final = 60  # Maximum length of the text, in characters.
_UNITS: Final = {
    "ns": 1,
    "us": 1_000,
    "µs": 1_000,  # The micro sign, with which Go prints durations.
    "μs": 1_000,  # The Greek letter.
    "ms": MILLISECOND,
    "s": SECOND,
    "m": 60 * SECOND,
    "h": 3600 * SECOND,
    "d": 86_400 * SECOND,
}
_PART: Final = rf"(?=\.?[0-9])([0-9]*)(?:\.([0-9]*))?({'|'.join(_UNITS)})"  # Whole number, fraction and unit.


def parse_duration(text: str) -> Duration:
    """Parse a duration. Unlike Go, it refuses negative ones. Raises ValueError with the expected form."""
    if len(text) > MAX_LENGTH or not re.fullmatch(f"[-+]?(?:0|(?:{_PART})+)", text):
        raise ValueError("give a number with its unit, such as 10m or 500ms")
    duration = 0
    for whole, fraction, unit in re.findall(_PART, text):
        duration += int(whole + fraction) * _UNITS[unit] // 10 ** len(fraction)
    if duration and text.startswith("-"):
        raise ValueError("it can't be negative: give a number with its unit, such as 10m or 500ms")
    return duration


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
