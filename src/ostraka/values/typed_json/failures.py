"""The errors of a class's validation, without the values that pydantic and msgspec quote. They may be secret."""

from __future__ import annotations

import re
from collections.abc import Sequence
from importlib import import_module
from typing import Any, Final

_QUOTED: Final = re.compile(
    r"(Invalid (?:enum )?value) .*?(?= - at `|$)"  # msgspec, for an enum, a Literal or a tag.
    r"|(Input tag) '.*'(?= found using)"
    r"|(Input should be a valid UUID), .*"
    r"|(value is not a valid email address): .*"
    r"|(invalid literal for int\(\)|could not convert string to float|Invalid isoformat string).*?(?= - at `|$)",
    re.MULTILINE,
)


def reason_of(error: BaseException) -> str:
    """The text of an error, without values. The text of a program's own validator stays as it is."""
    reason = str(error)
    if (quoting := validation_error_in(error)) is not None:
        reason = reason.replace(str(quoting), str(without_values([quoting])))
    return _unquoted(reason)


def _unquoted(text: str) -> str:
    return _QUOTED.sub(lambda match: match[match.lastindex or 0], text)


def validation_error_in(error: BaseException) -> Any:
    """pydantic's error, or None. msgspec repeats the error of a nested model in its own."""
    if is_validation_error(error):
        return error
    inner = error.__context__
    return validation_error_in(inner) if inner is not None and str(inner) in str(error) else None


def without_values(errors: Sequence[Any]) -> Any:
    """One ValidationError for these, without their inputs: an input may be a password, or the whole row."""
    core = import_module("pydantic_core")
    details = [
        {
            "type": core.PydanticCustomError(detail["type"], _unquoted(detail["msg"])),
            "loc": detail["loc"],
            "input": None,
        }
        for error in errors
        for detail in error.errors()
    ]
    return core.ValidationError.from_exception_data(errors[0].title, details, hide_input=True)


def is_validation_error(error: BaseException) -> bool:
    return type(error).__module__.startswith("pydantic_core") and hasattr(error, "errors")


def failures_of(error: Any) -> set[str]:
    """A text for each failed check. Only pydantic continues after the first, and tells the refused values."""
    if not is_validation_error(error):
        return {repr(error)}
    return {
        repr((detail["msg"], None if isinstance(detail["input"], dict) else detail["input"]))
        for detail in error.errors()
    }
