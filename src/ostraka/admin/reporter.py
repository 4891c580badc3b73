"""The messages and the progress of a long operation."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, Literal

log = logging.getLogger("ostraka.admin")


class Reporter:
    """A receiver of an operation's messages and progress. This base class logs the messages to `ostraka.admin`."""

    def say(self, text: str) -> None:
        """Report a step, or a choice."""
        log.info("%s", text)

    def warn(self, text: str) -> None:
        """Report a result that is less than the caller may expect."""
        log.warning("%s", text)

    def progress(self, title: str, total: int, unit: Literal["bytes", "keys"]) -> Callable[[int], None]:
        """Begin a step; `total` is 0 if it is not known. Any thread calls the result with each further amount."""
        return lambda amount: None


LOG: Final = Reporter()
