"""Read barriers: a new watch waits for a read index, so that it begins at the present also on a node that lags.

A watch also serves clients without a quorum, so it waits at most for a heartbeat. Some clients create their watches one
by one. They must not wait that long for each, so no watch waits while an earlier read index is overdue.

Departs:  etcd begins a watch at once. Its followers lag less, since its leader delays none of them.
Evidence: tests/server/services/test_new_watches.py, tests/server/services/test_watch_barriers.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.node.group import Group
from ostraka.server.rpc.member import Member

Read = Callable[[Callable[[int], None]], None]
"""Requests a read index. Then, or after an error, it calls its argument with the value for `Barrier.compacted`."""


class Barrier:
    """A wait for a read index that several watches share."""

    def __init__(self) -> None:
        self.is_passed = False
        self.compacted = 0  # A compacted revision that was learned during the wait. 0: none.
        self.on_passed: Final[list[Callable[[], None]]] = []

    def let_pass(self, compacted: int = 0) -> None:
        self.is_passed, self.compacted = True, compacted
        for callback in self.on_passed:
            callback()
        self.on_passed.clear()


class Barriers:
    """The barriers of one group. The watches of a turn share one."""

    def __init__(self, member: Member, read: Read) -> None:
        self._member: Final = member
        self._read: Final = read
        self._open: Barrier | None = None  # Its read index is not requested yet, so further watches may share it.
        self._overdue = 0  # The number of unanswered requests that are older than a heartbeat.

    def join(self) -> Barrier | None:
        """The barrier for a watch that arrives now. None: it does not wait."""
        if self._overdue:
            return None
        if self._open is None:
            self._open = Barrier()
            self._member.host.clock.call_soon(partial(self._request, self._open))
        return self._open

    def _request(self, barrier: Barrier) -> None:
        self._open = None
        clock, heartbeat = self._member.host.clock, self._member.group.engine.settings.heartbeat

        def time_out() -> None:
            self._overdue += 1
            barrier.let_pass()

        def answered(compacted: int) -> None:
            if barrier.is_passed:
                self._overdue -= 1
            else:
                timer.cancel()
                barrier.let_pass(compacted)

        timer = clock.call_at(clock.now() + heartbeat, time_out)
        self._read(answered)


def is_up_to_date(group: Group) -> bool:
    """True for a leader that has applied all commits, since other members learn of them from it. With PBFT, they don't.

    It may have been deposed unnoticed. But then it is cut off, and would get no read index in time either.
    """
    return group.role == "leader" and not group.byzantine and group.engine.status().commit <= group.applied
