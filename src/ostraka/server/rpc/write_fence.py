"""The alarm CORRUPT for sharded keyspaces and buckets, whose writes don't pass through the default group.

Each node refuses these writes once it knows the alarm. A node that is cut off does not know it, and a restarted one may
have lost it. So `ostraka mirror switch` waits until every node has confirmed the alarm.

Evidence: tests/server/rpc/test_write_fence.py, tests/mirror/test_losses.py.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from ostraka.database.cluster.alarms import corrupt_members
from ostraka.database.commands import ListNodes, ReadStatus, SetAlarm
from ostraka.database.mirror.actions import EPOCH_BITS
from ostraka.model.ids import MILLISECOND, Duration, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Pause, Wait, Waits
from ostraka.server.rpc.calls import PendingCall

CHECK_INTERVAL: Final[Duration] = 10 * MILLISECOND  # Time between two checks if the earlier writes have ended.


class WriteFence:
    """The alarms CORRUPT on one node, by their member ids."""

    def __init__(self, host: Host, group: Group, pending_calls: Collection[PendingCall]) -> None:
        self.alarms: tuple[NodeId, ...] = ()  # While there are any, this node begins no write.
        self.confirmed: tuple[NodeId, ...] = ()  # The same, once they are durable and all earlier writes have ended.
        self.is_of_switch = False  # True if a switch has raised one, and so has stopped the default keyspace.
        self.on_confirmed: Final[list[Callable[[], None]]] = []
        self._host: Final = host
        self._group: Final = group
        self._pending_calls: Final = pending_calls
        group.notice_observers.append(self._applied)
        group.on_installed.append(self._read_alarms)
        self._read_alarms()

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if outcome.members_changed or any(isinstance(notice, SetAlarm) for notice in outcome.notices):
            self._read_alarms()

    def _read_alarms(self) -> None:
        alarms = corrupt_members(self._group.query(ReadStatus()))
        if alarms != self.alarms:
            self.alarms, self.confirmed = alarms, ()
            nodes = {node.id for node in self._group.query(ListNodes())}  # A corruption check names one of these.
            self.is_of_switch = any(alarm >> EPOCH_BITS and alarm not in nodes for alarm in alarms)
            earlier = [pending for pending in self._pending_calls if pending.rpc.writes]
            Task(self._host, partial(self._confirm, earlier, alarms)).wake()

    def _confirm(self, earlier: list[PendingCall], alarms: tuple[NodeId, ...]) -> Waits[None]:
        while any(pending in self._pending_calls for pending in earlier):
            yield Pause(CHECK_INTERVAL)
        yield Wait(self._host.flusher.flush)
        if alarms is self.alarms:  # Equal ones may have been cleared, and raised again.
            self.confirmed = alarms
            for tell in self.on_confirmed:
                tell()
