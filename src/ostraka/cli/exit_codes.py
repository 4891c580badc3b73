"""The exit codes of commands, and the code for each error."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence

from ostraka.errors import ConfigurationError, OstrakaError, OutcomeUnknown
from ostraka.text import printable

DONE, NOT_DONE, WRONG_USAGE, OUTCOME_UNKNOWN = 0, 1, 2, 3

Subcommand = Callable[[Sequence[str]], int]
"""Runs a command with its arguments, and returns the exit code."""


def print_error(error: OstrakaError) -> int:
    """Print an error. Returns the exit code."""
    print(printable(f"ostraka: {error}"), file=sys.stderr)
    if isinstance(error, ConfigurationError):
        return WRONG_USAGE
    return OUTCOME_UNKNOWN if isinstance(error, OutcomeUnknown) else NOT_DONE
