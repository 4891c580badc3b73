"""The handover of a member that is about to stop: it transfers the leadership of all its groups.

Otherwise each of them would wait for an election timeout, and the outcome of its open requests would be unknown.
For the same reason, it finishes the requests for buckets that other members have forwarded.

Evidence: tests/node/test_handover.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, Duration, GroupId, NodeId
from ostraka.node.buckets import Buckets
from ostraka.node.group import Group
from ostraka.node.host import Host

CHECK_INTERVAL: Final[Duration] = 5 * MILLISECOND


class Handover:
    """Transfers the leadership of each group that this member leads, also if it becomes the leader again."""

    def __init__(self, host: Host, timeout: Duration = 0, linger: Duration = 0, buckets: Buckets | None = None) -> None:
        """`timeout`: the time for all transfers. `linger`: the time for requests that are on their way to this node."""
        self._buckets: Final = buckets
        self._deadline: Final = host.clock.now() + timeout
        self._linger: Final = linger
        self.has_transferred = False  # True once a transfer was begun.
        self._host: Final = host
        self._under_way: Final[set[GroupId]] = set()

    def transfer(self, done: Callable[[], None]) -> None:
        """Call `done` when this node leads no group, or when the time is over."""
        clock = self._host.clock
        if self.proceed() and clock.now() < self._deadline:
            clock.call_at(clock.now() + CHECK_INTERVAL, partial(self.transfer, done))
        else:
            done()

    def finish(self, done: Callable[[], None]) -> None:
        """Transfer the leaderships that this node has got meanwhile, and refuse late requests. Then call `done`."""
        host = self._host

        def linger() -> None:
            host.clock.call_at(
                host.clock.now() + (self._linger if self.has_transferred and host.connected else 0), done
            )

        self.transfer(linger)

    def proceed(self) -> bool:
        """Begin the necessary transfers. Returns True while one is under way. Call this repeatedly."""
        host = self._host
        is_busy = self._buckets is not None and self._buckets.wind_down()
        for group in () if host.stopped else host.groups.values():
            group.priority.renounce()  # Otherwise the next leader would give the leadership back.
            targets = self._targets(group)
            if targets and group.role == "leader" and group.id not in self._under_way:
                self.has_transferred = True
                self._under_way.add(group.id)
                group.transfer_leadership(targets[0], partial(self._ended, group.id), targets[1:])
            is_busy = is_busy or (group.id in self._under_way and bool(targets))
        return is_busy

    def _targets(self, group: Group) -> tuple[NodeId, ...]:
        """The other connected voters, if possible healthy ones."""
        if not group.can_transfer_leadership:
            return ()
        voters = self._host.connected.intersection(group.status().members.voters)
        return tuple(sorted(voters - self._host.health.avoided or voters))

    def _ended(self, group: GroupId, error: OstrakaError | None) -> None:
        self._under_way.discard(group)
