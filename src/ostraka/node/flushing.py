"""Flushing: applied changes go from the replicas' tables to the store (commit), and from there to files (flush).

The log keeps each entry until its changes are flushed. `node.basics.flush_policy` has the limits.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.errors import StorageError
from ostraka.model.ids import DEFAULT_GROUP, GroupId, Instant
from ostraka.node.basics.flush_policy import COMMIT_INTERVAL, MIN_GROWTH_BYTES, ROW_BYTES_PER_BYTE, next_growth
from ostraka.node.divergence.rollback import OwnLog
from ostraka.node.driver import Driver
from ostraka.node.host_core import HostCore
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Wait
from ostraka.storage.table.table import Compacted


class Flusher:
    """Commits and flushes the tables of all replicas of a host."""

    def __init__(self, host: HostCore, own_log: OwnLog) -> None:
        self._host: Final = host
        self._own_log: Final = own_log
        self._to_commit: dict[GroupId, Driver] = {}
        self._flushed_at: Instant = 0
        self.on_growth: Callable[[], None] = lambda: None  # Called at each new peak of `Store.replay_size`.
        self._growth_due = MIN_GROWTH_BYTES

    def start(self, now: Instant) -> None:
        """Begin the first interval between two flushes."""
        self._flushed_at = now

    def commit_later(self, driver: Driver) -> None:
        """Write a replica's changes to the store a little later: fewer and larger batches cost less."""
        if not self._to_commit:
            self._host.clock.call_at(self._host.clock.now() + COMMIT_INTERVAL, self.commit_tables)
        self._to_commit[driver.id] = driver

    def commit_tables(self) -> None:
        """Write all changes that wait for it to the store now."""
        drivers, self._to_commit = self._to_commit, {}
        for driver in drivers.values():
            self._host.attempt(driver.commit_table)
        self._host.attempt(self._report_growth)

    def commit_soon(self, driver: Driver) -> None:
        """Write a replica's changes to the store right after this turn, so that its responses are sent first."""
        self._host.clock.call_soon(partial(self._commit, driver))

    def _commit(self, driver: Driver) -> None:
        self._host.attempt(driver.commit_table)
        self._host.attempt(self._report_growth)

    def _report_growth(self) -> None:
        size = self._host.store.replay_size()
        if size >= self._growth_due:
            self._growth_due = next_growth(size)
            self.on_growth()

    def flush(self, done: Callable[[], None]) -> None:
        """Make all tables durable as they are now; `done` is called unless that fails. Raises StorageError."""
        if self._host.failed is not None:  # A replica may have been interrupted in the middle of a change.
            raise self._host.failed
        marks = [(driver, driver.begin_flush()) for driver in self._host.drivers.values()]
        self._flushed_at = self._host.clock.now()
        # The default group's state names all other groups. They are opened in `done` of an earlier flush, or of this.
        knows_groups = self._own_log.loss != "" and not self._host.drivers[DEFAULT_GROUP].log_damage

        def flushed(error: Exception | None) -> None:
            if self._host.stopped:
                return
            if error is not None:
                self._host.fail(StorageError(f"the table could not be flushed: {error}"))
                return
            self._host.metrics.flushes += 1
            for driver, mark in marks:
                driver.on_flushed(mark)
            self._host.attempt(done)
            if knows_groups and not self._host.drivers[DEFAULT_GROUP].log_damage:
                self._own_log.loss = ""

        self._host.store.flush(flushed)

    def flush_if_due(self, now: Instant) -> None:
        """Flush if the applied changes have reached a limit of the policy."""
        drivers, policy = self._host.drivers.values(), self._host.flush_policy
        unflushed = sum(driver.unflushed_bytes for driver in drivers)
        unflushed = max(unflushed, self._host.store.replay_size() // ROW_BYTES_PER_BYTE)
        behind = any(driver.flushed < driver.applied for driver in drivers)
        work = sum(driver.unflushed_time for driver in drivers)
        late = now - self._flushed_at >= policy.flush_interval or work >= policy.flush_time
        if behind and (late or self._own_log.loss or unflushed >= policy.flush_bytes):
            spawn(self._host, Wait(self.flush), key=self)

    def flush_after_turn(self) -> None:
        """Flush the tables as soon as no replica is in the middle of a change."""
        self._host.clock.call_soon(partial(self._host.attempt, partial(self.flush, lambda: None)))

    def flush_soon(self) -> None:
        """Let the next round of maintenance flush the tables."""
        self._flushed_at = self._host.clock.now() - self._host.flush_policy.flush_interval

    def compact(self, done: Compacted) -> None:
        """Free the disk space of all rows deleted before this call. Raises Overloaded if the disk has no space."""
        for driver in self._host.drivers.values():
            self._host.attempt(driver.commit_table)
        self._host.store.compact(done)
