"""Reads that wait until the applied state of this node is recent enough."""

from __future__ import annotations

import heapq
from collections.abc import Callable

from ostraka.errors import OstrakaError
from ostraka.model.ids import Index, Instant, Token

Ready = Callable[[OstrakaError | None], None]
"""Called once: with None when the local state may be read, or with an error."""


class ReadWaiters:
    """Waiting linearizable reads. All reads of a turn share one token and one read index."""

    def __init__(self) -> None:
        self.new: list[Ready] = []  # Reads of this turn.
        self.asked: dict[Token, list[Ready]] = {}
        # The applied state contains all that was committed at this instant. None: that is unknown.
        self.current_at: Instant | None = None
        self.is_behind = False  # True from the start of a group until its applied state has been current once.
        self.on_applied: dict[Callable[[], None], None] = {}  # Called after entries were applied.
        self._asked_at: dict[Token, Instant] = {}
        self._waiting: list[tuple[Index, Token]] = []  # Heap of reads that wait until an index is applied.

    def ask(self, token: Token, now: Instant) -> None:
        """Let all new reads wait for the read index that is requested under this token.

        `now`: an instant before the request. The read index covers all that was committed then.
        """
        self.asked[token], self.new = self.new, []
        self._asked_at[token] = now

    def join(self, since: Instant, ready: Ready) -> bool:
        """Let a read wait for a read index that was requested at `since` or later. Returns False if there is none."""
        newest = next(reversed(self._asked_at), None)
        if newest is None or self._asked_at[newest] < since:
            return False
        self.asked[newest].append(ready)
        return True

    def wait(self, index: Index, tokens: tuple[Token, ...]) -> None:
        """Let these reads wait until this index is applied."""
        for token in tokens:
            heapq.heappush(self._waiting, (index, token))

    def serve(self, applied: Index) -> None:
        """Run the reads that waited for an index up to `applied`."""
        while self._waiting and self._waiting[0][0] <= applied:
            token = heapq.heappop(self._waiting)[1]
            self.current_at = max(self.current_at or 0, self._asked_at[token])
            self.is_behind = False
            self.end(token, None)
        for callback in list(self.on_applied):
            callback()

    def end(self, token: Token, error: OstrakaError | None) -> None:
        """Answer the reads of this token."""
        del self._asked_at[token]
        for ready in self.asked.pop(token):
            ready(error)
