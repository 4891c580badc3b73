"""The number of keys in the default keyspace, for the metrics. A member whose metrics nobody reads counts nothing."""

from __future__ import annotations

from typing import Final

from ostraka.database.mvcc import OPEN_END, present_rows
from ostraka.errors import StorageError
from ostraka.model.ids import MILLISECOND
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.server.rpc.member import Member

KEYS_PER_STEP: Final = 500
STEP_INTERVAL: Final = 2 * MILLISECOND
STEPS_AT_ONCE: Final = 10  # Steps per request for the number. With few keys, the first request gets it.

_FIRST_ROW, _END = present_rows(b"", OPEN_END)


class KeyCount:
    """Counts all keys once, in steps. Creations and deletions then update the part that is counted."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self._count = 0
        self._next_row = _FIRST_ROW  # The rows before this one are counted.
        self._is_step_due = False

    def value(self) -> int | None:
        """The number of keys; None while they are being counted."""
        group = self._member.group
        if self._applied not in group.observers:
            group.observers.append(self._applied)
            group.on_installed.append(self._forget)
        if not self._is_step_due:
            self._count_next(STEPS_AT_ONCE)
        return self._count if self._next_row == _END else None

    def _count_next(self, steps: int = 1) -> None:
        host, table = self._member.host, self._member.group.table
        self._is_step_due = False
        if self._next_row == _END or host.stopped or self._member.failed:
            return
        try:
            found, self._next_row = table.count(self._next_row, _END, steps * KEYS_PER_STEP)
        except StorageError as failure:
            host.fail(failure)
            return
        self._count += found
        if self._next_row != _END:
            self._is_step_due = True
            host.clock.call_at(host.clock.now() + STEP_INTERVAL, self._count_next)

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        for change in outcome.changes:
            if (change.old is None or change.new is None) and _FIRST_ROW + change.key < self._next_row:
                self._count += 1 if change.old is None else -1
        for key in outcome.removed_keys:
            self._count -= _FIRST_ROW + key < self._next_row

    def _forget(self) -> None:
        self._count, self._next_row = 0, _FIRST_ROW
