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
from ostraka.node.tasks.steps import Pause, Waits
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member

MARK_INTERVAL: Final[Duration] = SECOND
PBFT_MARK_INTERVAL: Final[Duration] = 10 * SECOND  # There, each member keeps its own map.


def mark_times(member: Member, wall_clock: Callable[[], int]) -> Waits[None]:
    """Mark the time in the keyspaces that this node leads.

    The proposals don't wait for each other, since a keyspace without a quorum must not hold up the others.
    """
    marked: dict[ServedKeyspace, int] = {}  # The revision of each one's last mark.

    def answered(keyspace: ServedKeyspace, reply: bytes | None, error: OstrakaError | None) -> None:
        if error is not None:
            marked.pop(keyspace, None)

    while True:
        yield Pause(PBFT_MARK_INTERVAL if member.group.byzantine else MARK_INTERVAL)
        before, marked = marked, {}
        for keyspace in member.served.all() if member.group.supports(Feature.TIME_MARKS) else ():
            history = keyspace.history()
            if history is not None and history.led is not None:
                marked[keyspace] = history.revision
                if history.revision != before.get(keyspace, 1):
                    command = MarkTime(history.revision, wall_clock())
                    history.led.propose(Request(encode(command)), partial(answered, keyspace))
