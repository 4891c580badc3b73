"""The handover of a member that is about to stop: it transfers the leadership of all its groups.

Otherwise each of them would wait for an election timeout, and the outcome of its open requests would be unknown.

Evidence: tests/node/test_handover.py.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.errors import OstrakaError
from ostraka.model.ids import GroupId, NodeId
from ostraka.node.group import Group
from ostraka.node.host import Host


class Handover:
    """Transfers the leadership of each group that this member leads, also if it becomes the leader again."""

    def __init__(self, host: Host) -> None:
        self.has_transferred = False  # True once a transfer was begun.
        self._host: Final = host
        self._under_way: Final[set[GroupId]] = set()

    def proceed(self) -> bool:
        """Begin the necessary transfers. Returns True while one is under way. Call this repeatedly."""
        host, is_busy = self._host, False
        for group in () if host.stopped else host.groups.values():
            group.renounce_priority()  # Otherwise the next leader would give the leadership back.
            targets = self._targets(group)
            if targets and group.role == "leader" and group.id not in self._under_way:
                self.has_transferred = True
                self._under_way.add(group.id)
                group.transfer_leadership(targets[0], partial(self._ended, group.id), targets[1:])
            is_busy = is_busy or (group.id in self._under_way and bool(targets))
        return is_busy

    def _targets(self, group: Group) -> tuple[NodeId, ...]:
        """The other connected voters. PBFT has none: the number of a view determines its primary."""
        return (
            () if group.byzantine else tuple(sorted(self._host.connected.intersection(group.status().members.voters)))
        )

    def _ended(self, group: GroupId, error: OstrakaError | None) -> None:
        self._under_way.discard(group)
