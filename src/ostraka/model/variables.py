"""Misspelt environment variables. Ignoring one could give an empty, an open or a wrong database."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

MIN_SIMILARITY: Final = 0.85  # As `difflib` measures it. It allows about one wrong letter in seven.

# Kubernetes gives each pod such variables for each service, whatever its name is.
_OF_SERVICE: Final = r"(^|_)(PORT|SERVICE_HOST|SERVICE_PORT_\w+|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?)$"


def intended_name(name: str, known: Iterable[str], similarity: float = MIN_SIMILARITY) -> str:
    """The known name that this one resembles most; "" if it resembles none. All are without their common prefix."""
    if re.search(_OF_SERVICE, name):
        return ""
    if similarity < 1 and _letters(name) in ("conf", "config", "configpath"):  # The usual names in other programs.
        name = "config-file"
    import difflib  # Most processes have no unknown variable.

    by_letters = {_letters(candidate): candidate for candidate in known}
    matches = difflib.get_close_matches(_letters(name), by_letters, n=1, cutoff=similarity)
    return by_letters[matches[0]] if matches else ""


def _letters(name: str) -> str:
    return "".join(filter(str.isalnum, name.lower())).replace("directory", "dir")


def quotes_error(variable: str, text: str) -> str:
    """The error message for an environment variable whose value is in quotes; "" if it is not."""
    if len(text) < 2 or text[0] != text[-1] or text[0] not in "\"'":
        return ""
    shown = "in quotes" if variable.endswith("JOIN_USER") else text
    return f"{variable} is {shown}: remove the quotes (`docker --env-file` takes them as part of the value)"
