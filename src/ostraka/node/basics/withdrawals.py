"""Withdrawal of the requests that an engine still holds when their callers leave: see `model.requesters`.

Nearly all requests are sent in their first turn. So none gets a timer or a callback, and the held ones are polled.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from ostraka.model.events import Event, Withdraw
from ostraka.model.ids import MILLISECOND, Duration, Instant, Token
from ostraka.model.requesters import GONE, Requester, has_left

CHECK_INTERVAL: Final[Duration] = 5 * MILLISECOND  # The longest time between two checks.
PAUSE_PER_REQUEST: Final[Duration] = MILLISECOND // 20
"""Each turn checks, but not sooner after the last check than this time for each held request. That bounds the cost."""


class Withdrawals:
    """Watches the callers of one engine."""

    def __init__(self, requesters: dict[Token, Requester], held_tokens: Callable[[], Iterable[Token]]) -> None:
        """`requesters`: those of all unanswered requests. The driver keeps them up to date."""
        self._requesters: Final = requesters
        self._held_tokens: Final = held_tokens
        self._check_at: Instant | None = None  # None: the engine holds no caller's request.
        self._pause_until: Instant = GONE

    def add_event(self, arrived: list[Event], now: Instant) -> None:
        """Add a `Withdraw` to the events of a turn, before any event that could let the engine send."""
        if self._check_at is None or now < min(self._check_at, self._pause_until):
            return
        self._check_at = None
        held = list(self._held_tokens())
        self._pause_until = now + len(held) * PAUSE_PER_REQUEST
        tokens = [token for token in held if has_left(self._requesters.get(token), now)]
        if tokens:
            arrived.insert(0, Withdraw(frozenset(tokens)))

    def next_turn(self, deadline: Instant | None, now: Instant) -> Instant | None:
        """The engine's deadline after a step, or the time of the next check if that is earlier."""
        if not self._requesters or self._requesters.keys().isdisjoint(self._held_tokens()):
            self._check_at = None
            return deadline
        check_at = self._check_at = self._check_at or now + CHECK_INTERVAL
        return check_at if deadline is None else min(deadline, check_at)
