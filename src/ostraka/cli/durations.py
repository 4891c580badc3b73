"""Parsers for arguments that are durations."""

from __future__ import annotations

from argparse import ArgumentTypeError

from ostraka.model.durations import parse_duration
from ostraka.model.ids import SECOND, Duration


def seconds_argument(text: str) -> float:
    """Parse the argument of an option that takes seconds: a number, or a duration with units."""
    try:
        return float(text)
    except ValueError:
        return duration_argument(text) / SECOND


def duration_argument(text: str) -> Duration:
    """Parse the argument of an option that takes a duration."""
    try:
        return parse_duration(text)
    except ValueError as error:
        raise ArgumentTypeError(f"{text!r} is not a duration: {error}") from None
