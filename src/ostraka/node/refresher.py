"""Refreshes outdated and large copies before a defragmentation, which can then remove their values from the disk.

Evidence: tests/node/test_indexed_rows.py; see `database.rows.indexed`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Wait, Waits

if TYPE_CHECKING:
    from ostraka.database.rows.table import MvccTable
    from ostraka.node.driver import Driver
    from ostraka.node.host_core import HostCore


class Refresher:
    """Refreshes the table of one group, in steps. Only one pass runs at a time, because each reads all keys."""

    def __init__(self, host: HostCore, driver: Driver, table: Callable[[], MvccTable]) -> None:
        self._host: Final = host
        self._driver: Final = driver
        self._table: Final = table  # Returns the current table of the group.
        self._waiting: list[Callable[[], None]] = []  # The callers that wait for the next pass.
        self._task: Final = Task(host, self._refresh)

    def begin(self, done: Callable[[], None]) -> None:
        """Refresh all copies that are outdated now, and then call `done`."""
        self._waiting.append(done)
        self._task.start()

    def _refresh(self) -> Waits[None]:
        callers, self._waiting = self._waiting, []
        table = None
        # If a snapshot replaces the state, the pass begins again.
        while table is not self._table() and self._host.runs(self._driver):
            self._driver.commit_table()
            table = self._table()
            for _ in table.refresh_copies():
                yield Wait(self._host.unless_stalled)
                if table is not self._table() or not self._host.runs(self._driver):
                    break
                self._driver.commit_table()
        for done in callers:
            done()
