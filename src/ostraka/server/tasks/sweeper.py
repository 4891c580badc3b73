"""The leader removes the default keyspace's hidden keys and compacted rows, in steps between the other writes."""

from __future__ import annotations

from typing import Final

from ostraka.database.commands import ListDeletions, ReadStatus, Sweep, SweepDone, decode_reply
from ostraka.database.compaction import BUSY_SWEEP_INTERVAL, IDLE_SWEEPS
from ostraka.model.ids import SECOND
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task, rest
from ostraka.node.tasks.steps import Pause, Waits, proposal
from ostraka.server.tasks.sweeps import add_sweeps


class Sweeper:
    """Runs on each member, since each may become the leader. See `database.deletions` and `database.compaction`."""

    def __init__(self, host: Host, group: Group) -> None:
        self._host: Final = host
        self._group: Final = group
        self._task: Final = Task(host, self._sweep, every=SECOND, retry=group.engine.settings.heartbeat)

    def start(self) -> None:
        self._group.observers.append(self._applied)
        self._task.start()

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if outcome.deletions:  # A client waits for the count of its keys.
            self._task.wake()

    def _sweep(self) -> Waits[None]:
        group, backlogs, is_idle = self._group, self._host.backlogs, False
        while (status := group.query(ReadStatus())).is_sweeping:
            is_deleting = bool(group.query(ListDeletions()))
            if group.role != "leader" and not (group.byzantine and is_deleting):  # A faulty primary may take no step.
                yield Pause(group.engine.settings.heartbeat)
                continue
            share = backlogs.share("deletion" if is_deleting else "compaction")
            add_sweeps(group, IDLE_SWEEPS if is_idle and not is_deleting else min(share, IDLE_SWEEPS))
            done = decode_reply((yield proposal(group, Sweep())))
            if not isinstance(done, SweepDone):
                return
            is_idle = done.revision == status.revision
            if not (is_idle or group.query(ListDeletions())):
                yield from rest(self._host, BUSY_SWEEP_INTERVAL, share)
