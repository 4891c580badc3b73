"""Proposals that take long to apply, for one group at a time.

A node applies the entries of all its groups in one thread. If each group of a large deletion took a step in each turn,
other requests would wait for all these steps, in each of their rounds. After each step, the others also get half of
its time for themselves.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from ostraka.errors import OstrakaError, TimedOut
from ostraka.model.ids import MILLISECOND, Duration, GroupId
from ostraka.node.sharding.routes import Done, Routes
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits, within

MAX_GROUP_WAIT: Final[Duration] = 100 * MILLISECOND
"""The time after which the next group goes on without a reply of the current one, which may have no leader."""


class LongProposals:
    """Serves the groups in rotation. The waiting proposals of one group share an entry, and its limit of rows."""

    def __init__(self, routes: Routes) -> None:
        self._routes: Final = routes
        self._waiting: Final[dict[GroupId, list[tuple[bytes, Done]]]] = {}

    def add(self, group: GroupId, command: bytes, done: Done) -> None:
        self._waiting.setdefault(group, []).append((command, done))
        spawn(self._routes.host, self._serve(), key=self)

    def clear(self) -> None:
        """Drop the waiting proposals, whose works have ended."""
        self._waiting.clear()

    def _serve(self) -> Waits[None]:
        clock = self._routes.host.clock
        while self._waiting:
            began = clock.now()
            with suppress(TimedOut):
                yield within(clock, MAX_GROUP_WAIT, Wait(self._propose_next))
                yield Pause(max(min((clock.now() - began) // 2, began + MAX_GROUP_WAIT - clock.now()), 0))

    def _propose_next(self, replied: Callable[[], None]) -> None:
        def answered(done: Done, reply: bytes | None, error: OstrakaError | None) -> None:
            replied()
            done(reply, error)

        group = next(iter(self._waiting))
        for command, done in self._waiting.pop(group):
            self._routes.to(group).propose(command, partial(answered, done))
