"""Probes that tell for how long this node has not reached the leaders of a keyspace's groups.

A node without a replica gets no heartbeats, and an idle group is as silent as a lost one. A group is probed only while
someone asks about it, or while it does not answer. An unused keyspace therefore costs nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, Duration, GroupId, Instant
from ostraka.node.keyspaces.routes import Done, Routes
from ostraka.sharding.steps import ReadIndex, Work

PROBE_PAUSE: Final[Duration] = 250 * MILLISECOND
"""The shortest time between two probes of a group."""


class Contacts:
    """The probes for one keyspace."""

    def __init__(self, routes: Routes, run: Callable[[Work[None], Done], None]) -> None:
        self._routes: Final = routes
        self._host: Final = routes.host
        self._run: Final = run
        self._silent_since: Final[dict[GroupId, Instant]] = {}  # The start of the first probe without an answer.
        self._next_probe: Final[dict[GroupId, Instant]] = {}

    def silence(self, group: GroupId) -> Duration:
        """The time for which this node has tried in vain to get a read index of a group."""
        now = self._host.clock.now()
        if group not in self._silent_since and now >= self._next_probe.get(group, now):
            self._silent_since[group] = now
            self._probe(group)
        return now - self._silent_since.get(group, now)

    def _probe(self, group: GroupId) -> None:
        if not self._routes.has_ended:
            self._run(reach(group), partial(self._answered, group))

    def _answered(self, group: GroupId, result: None, error: OstrakaError | None) -> None:
        host = self._host
        self._next_probe[group] = host.clock.now() + PROBE_PAUSE
        if error is None:
            del self._silent_since[group]
        else:
            host.clock.call_at(self._next_probe[group], partial(host.attempt, partial(self._probe, group)))


def reach(group: GroupId) -> Work[None]:
    """Get a read index of a group."""
    yield ReadIndex(group)
