"""The task that fills each keyspace's `time_map`. An idle keyspace gets no marks."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.database.commands import MarkTime, encode
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError
from ostraka.model.ids import SECOND, Duration
from ostraka.model.requests import Request
from ostraka.node.tasks.runner import Task
from ostraka.server.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member

MARK_INTERVAL: Final[Duration] = SECOND
PBFT_MARK_INTERVAL: Final[Duration] = 10 * SECOND  # There, each member keeps its own map.


class TimeMarks:
    """Marks the time in the keyspaces that this node leads."""

    def __init__(self, member: Member, wall_clock: Callable[[], int]) -> None:
        self._member: Final = member
        self._wall_clock: Final = wall_clock
        self._marked: dict[ServedKeyspace, int] = {}  # The revision of each one's last mark.

    def start(self) -> None:
        """Mark after each interval, until the host stops."""
        interval = PBFT_MARK_INTERVAL if self._member.group.byzantine else MARK_INTERVAL
        Task(self._member.host, self._mark, every=interval).start(interval)

    def _mark(self) -> None:
        """The proposals don't wait for each other, since a keyspace without a quorum must not hold up the others."""
        before, self._marked = self._marked, {}
        for keyspace in self._member.served.all() if self._member.group.supports(Feature.TIME_MARKS) else ():
            history = keyspace.history()
            if history is not None and history.led is not None:
                self._marked[keyspace] = history.revision
                if history.revision != before.get(keyspace, 1):
                    command = MarkTime(history.revision, self._wall_clock())
                    history.led.propose(Request(encode(command)), partial(self._answered, keyspace))

    def _answered(self, keyspace: ServedKeyspace, reply: bytes | None, error: OstrakaError | None) -> None:
        if error is not None:
            self._marked.pop(keyspace, None)
