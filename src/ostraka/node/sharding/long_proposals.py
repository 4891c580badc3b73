"""Proposals that take long to apply, for one group at a time.

A node applies the entries of all its groups in one thread. If each group of a large deletion took a step in each turn,
other requests would wait for all these steps, in each of their rounds. After each step, the others also get half of
its time for themselves.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, Duration, GroupId, Instant
from ostraka.node.sharding.routes import Done, Routes

MAX_GROUP_WAIT: Final[Duration] = 100 * MILLISECOND
"""The time after which the next group goes on without a reply of the present one, which may have no leader."""


class LongProposals:
    """Serves the groups in rotation. The waiting proposals of one group share an entry, and its limit of rows."""

    def __init__(self, routes: Routes) -> None:
        self._routes: Final = routes
        self._waiting: Final[dict[GroupId, list[tuple[bytes, Done]]]] = {}
        self._round = 0
        self._is_busy = False

    def add(self, group: GroupId, command: bytes, done: Done) -> None:
        self._waiting.setdefault(group, []).append((command, done))
        if not self._is_busy:
            self._end_round(self._round)

    def clear(self) -> None:
        """Drop the waiting proposals, whose works have ended."""
        self._waiting.clear()

    def _end_round(self, number: int) -> None:
        host = self._routes.host
        if number != self._round or host.stopped:
            return
        self._round, self._is_busy = number + 1, bool(self._waiting)
        if self._waiting:
            group, now = next(iter(self._waiting)), host.clock.now()
            host.clock.call_at(now + MAX_GROUP_WAIT, partial(self._end_round, number + 1))
            for command, done in self._waiting.pop(group):
                self._routes.to(group).propose(command, partial(self._answered, number + 1, now, done))

    def _answered(
        self, number: int, began: Instant, done: Done, reply: bytes | None, error: OstrakaError | None
    ) -> None:
        clock = self._routes.host.clock
        clock.call_at(clock.now() + (clock.now() - began) // 2, partial(self._end_round, number))
        done(reply, error)
