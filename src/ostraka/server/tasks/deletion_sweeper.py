"""The leader proposes the steps of large deletions, one at a time, so that other writes run in between."""

from __future__ import annotations

from typing import Final

from ostraka.database.commands import ListDeletions, Sweep, encode
from ostraka.errors import OstrakaError
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry, Request
from ostraka.node.group import Group
from ostraka.node.host import Host


class DeletionSweeper:
    """Runs on each member while keys are hidden (`database.deletions`), since each may become the leader."""

    def __init__(self, host: Host, group: Group) -> None:
        self._host: Final = host
        self._group: Final = group
        self._is_running = False

    def start(self) -> None:
        self._group.observers.append(self._applied)
        self._group.on_installed.append(self._begin)
        self._begin()

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if outcome.deletions:
            self._begin()

    def _begin(self) -> None:
        if not self._is_running:
            self._continue()

    def _continue(self, reply: bytes | None = None, error: OstrakaError | None = None) -> None:
        group, clock = self._group, self._host.clock
        self._is_running = not self._host.stopped and bool(group.query(ListDeletions()))
        # A faulty primary may take no step. So with PBFT, all members do.
        if self._is_running and (group.role == "leader" or group.byzantine) and error is None:
            group.propose(Request(encode(Sweep())), self._continue)
        elif self._is_running:
            clock.call_at(clock.now() + group.engine.settings.heartbeat, self._continue)
