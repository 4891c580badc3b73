"""The wait for the next requests of callers that were answered together.

Without it, the callers of a busy node form two halves that take turns. That doubles the batches of writes and the
rounds of reads, and each of these needs the ledger.
"""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import MILLISECOND, Duration
from ostraka.sharding.recovery import RESOLVE_TIMEOUT

MAX_CALLER_WAIT: Final[Duration] = 40 * MILLISECOND
"""The maximum length of the wait."""
assert MAX_CALLER_WAIT < RESOLVE_TIMEOUT
MAX_SKIPPED_WAITS: Final = 32
"""If callers don't return in time, the number of skipped waits doubles, up to this limit."""


class ReturningCallers:
    """Decides if a wait is useful, and when enough callers are back."""

    def __init__(self) -> None:
        self._expected = 0
        self._backoff = 0  # The number of waits to skip if the next one fails.
        self._to_skip = 0

    def begin_wait(self, callers: int) -> bool:
        """Expect most of these callers. False: don't wait, since callers were late recently."""
        if self._to_skip:
            self._to_skip -= 1
            return False
        self._expected = 5 * callers // 6
        return True

    def count(self, requests: int) -> bool:
        """Count new requests. True: no more are expected."""
        self._expected -= requests
        return self._expected <= 0

    def end_wait(self) -> None:
        if self._expected <= 0:
            self._backoff = 0
        else:
            self._to_skip, self._backoff = self._backoff, min(2 * self._backoff + 1, MAX_SKIPPED_WAITS)
