"""A transfer of entries to one peer, in parts. A part is sent again only if the peer makes no progress.

Evidence: tests/simulation/faults/test_thin_links.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import Duration, Index, Instant
from ostraka.model.window import MAX_TIMEOUT, SMALL_MESSAGE_BYTES, Window


class Transfer:
    """The part that is under way. Its methods take `has`: the index up to which the peer has all entries."""

    def __init__(self, lost_upto: Index = 0) -> None:
        self.window: Final = Window()
        self.lost_upto = lost_upto  # This and the next two are for `is_lost`.
        self._awaited: Index = 0
        self._awaited_since: Instant = 0
        self._has: Index = 0
        self._upto: Index = 0  # The end of the part. 0: none is under way.
        self._size = 0
        self._sent_at: Instant = 0
        self._progress_at: Instant = 0

    def sent(self, has: Index, upto: Index, size: int, now: Instant) -> None:
        """Record that this part is under way."""
        self._has, self._upto, self._size, self._sent_at, self._progress_at = has, upto, size, now, now

    def may_send(self, has: Index, now: Instant, timeout: Duration = 0) -> bool:
        """True if the last part has arrived, or may be lost. `timeout`: the timeout for a small part."""
        if has >= self._upto:
            if now < self._sent_at + MAX_TIMEOUT:  # After that time, the peer has lost entries anew.
                self.window.answered(self._size, now - self._sent_at)
        elif has >= self._has:  # Otherwise the peer lacks what comes before the part, so that is of no use.
            if has > self._has:
                self._has, self._progress_at = has, now
            if now < self._progress_at + timeout + self.window.time_for(self._size):
                return False
            self.window.timed_out(self._size)
        self._upto = self._size = 0
        return True

    def is_lost(self, has: Index, upto: Index, size: int, last: Index, now: Instant, timeout: Duration = 0) -> bool:
        """True if the part up to `upto` may be lost, and not only slow, although it travels outside this transfer.

        The wait begins with the first question, and a small part needs none. After it, all entries up to `last` count
        as lost, so that the later parts don't wait again.
        """
        if has < self.lost_upto or size <= SMALL_MESSAGE_BYTES:
            return True
        if has >= self._awaited:
            self._awaited, self._awaited_since = upto, now
        if now < self._awaited_since + timeout + self.window.time_for(size):
            return False
        self.lost_upto = last
        return True
