"""Refreshes all outdated copies before a defragmentation, which can then remove their old values from the disk.

Evidence: tests/node/test_indexed_rows.py; see `database.rows.indexed`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from ostraka.database.rows.table import MvccTable
    from ostraka.node.driver import Driver
    from ostraka.node.host_core import HostCore


class Refresher:
    """Refreshes the table of one group, in steps. Only one pass runs at a time, because each reads all keys."""

    def __init__(self, host: HostCore, driver: Driver, table: Callable[[], MvccTable]) -> None:
        self._host: Final = host
        self._driver: Final = driver
        self._table: Final = table  # Returns the present table of the group.
        self._waiting: list[Callable[[], None]] = []  # The callers that wait for the next pass.
        self._is_running = False

    def begin(self, done: Callable[[], None]) -> None:
        """Refresh all copies that are outdated now, and then call `done`."""
        self._waiting.append(done)
        if not self._is_running:
            self._is_running = True
            self._host.attempt(partial(self._step, self._passes()))

    def _step(self, steps: Iterator[None]) -> None:
        self._driver.commit_table()
        if next(steps, steps) is None:
            self._host.clock.call_soon(partial(self._host.unless_stalled, partial(self._step, steps)))

    def _passes(self) -> Iterator[None]:
        while self._waiting:
            callers, self._waiting = self._waiting, []
            table = self._table()
            for _ in table.refresh_copies():
                yield
                if table is not self._table():  # A snapshot has replaced the state, so the pass begins again.
                    callers, self._waiting = [], callers + self._waiting
                    break
            for done in callers:
                done()
        self._is_running = False
