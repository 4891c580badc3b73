"""Descriptions of the errors of storing and loading, for logs and findings. They quote no stored value."""

from __future__ import annotations

import re
import traceback
from typing import Final

from ostraka.errors import OstrakaError
from ostraka.values.shapes import TooDeep

_NAME_ONLY_TYPES: Final = (OstrakaError, TooDeep, TypeError, AttributeError, NameError, ImportError)
# The parts of the messages of msgspec, enum, zoneinfo and `Unfit` that have only names.
_SAFE_PARTS: Final = re.compile(
    r"Expected `[^`]*`(?:, got `\w+`)?|Object missing required field `\w+`|Invalid enum value|not a valid [\w.]+"
    r"|No time zone found with key [\w/+-]+|at `\$[^`]*`"
    r"|can't execute [\w.]+:|it has no such method|it (?:has no parameter|needs the argument) `\w+`"
)


def without_values(error: BaseException) -> str:
    """The message of an error if it has only names. Otherwise its safe parts, or the line that has raised it."""
    if isinstance(error, _NAME_ONLY_TYPES):
        return str(error)
    if parts := [part for text in error.args if isinstance(text, str) for part in _SAFE_PARTS.findall(text)]:
        return " ".join(parts)
    frames = traceback.extract_tb(error.__traceback__)
    return f"raised at {frames[-1].filename}:{frames[-1].lineno}" if frames else "its text may quote data"
