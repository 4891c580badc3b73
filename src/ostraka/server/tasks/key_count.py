"""The number of keys in the default keyspace, for the metrics. A member whose metrics nobody reads counts nothing."""

from __future__ import annotations

from typing import Final

from ostraka.database.mvcc import OPEN_END, current_row_bounds
from ostraka.model.ids import MILLISECOND
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.tasks.runner import Task, rest
from ostraka.node.tasks.steps import Waits
from ostraka.server.rpc.member import Member

KEYS_PER_STEP: Final = 500
STEP_INTERVAL: Final = 2 * MILLISECOND
STEPS_AT_ONCE: Final = 10  # Steps per request for the number. With few keys, the first request gets it.

_FIRST_ROW, _END = current_row_bounds(b"", OPEN_END)


class KeyCount:
    """Counts all keys once, in steps. Creations and deletions then update the part that is counted."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self._count = 0
        self._next_row = _FIRST_ROW  # The rows before this one are counted.
        self._task: Final = Task(member.host, self._count_rest)

    def value(self) -> int | None:
        """The number of keys; None while they are being counted."""
        group = self._member.group
        if self._applied not in group.observers:
            group.observers.append(self._applied)
            group.on_installed.append(self._forget)
        if not self._task.is_running:
            self._task.start()
        return self._count if self._next_row == _END else None

    def _count_rest(self) -> Waits[None]:
        steps = STEPS_AT_ONCE
        while self._next_row != _END:
            counted, self._next_row = self._member.group.table.count(self._next_row, _END, steps * KEYS_PER_STEP)
            self._count, steps = self._count + counted, 1
            if self._next_row != _END:
                yield from rest(self._member.host, STEP_INTERVAL)

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        for change in outcome.changes:
            if (change.old is None or change.new is None) and _FIRST_ROW + change.key < self._next_row:
                self._count += 1 if change.old is None else -1
        for key in outcome.removed_keys:
            self._count -= _FIRST_ROW + key < self._next_row

    def _forget(self) -> None:
        self._count, self._next_row = 0, _FIRST_ROW
