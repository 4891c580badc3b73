"""Turns: the host steps each replica once with all its events, and wakes it at its deadline."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.errors import StorageError
from ostraka.model import events
from ostraka.model.ids import SECOND, GroupId, Instant
from ostraka.node.basics.wakeup import WakeupTimer
from ostraka.node.driver import Driver
from ostraka.node.durable_log import DurableLog
from ostraka.node.host_core import HostCore


class Turns:
    """Steps the replicas that have events or are due. All saves of a turn share one sync of the log."""

    def __init__(self, host: HostCore, log: DurableLog, call_last: Callable[[Callable[[], None]], object]) -> None:
        """`call_last` calls a function at the end of the event loop's turn."""
        self._host: Final = host
        self._log: Final = log
        self._call_last: Final = call_last
        self._scheduled: dict[GroupId, Driver] = {}
        self._turn_is_due = False
        self.wakeup: Final = WakeupTimer(host.clock, self._on_wakeup)
        self._alarms: Final[list[tuple[Instant, GroupId]]] = []  # A heap. Only those in `_alarm_at` are valid.
        self._alarm_at: Final[dict[GroupId, Instant]] = {}  # The time of the next check of each replica's deadline.

    def schedule(self, driver: Driver) -> None:
        """Step this replica at the end of the current turn, or after `start`."""
        self._scheduled[driver.log_id] = driver
        if not self._turn_is_due and self._host.started:
            self._turn_is_due = True
            self._host.clock.call_soon(self._turn)

    def _turn(self) -> None:
        if self._host.stopped:
            return
        now = self._host.clock.now()
        self._detect_stall(now)
        self._turn_is_due = False
        scheduled, self._scheduled = self._scheduled, {}
        self._host.network.cork()
        try:
            for driver in scheduled.values():
                driver.step(now)
                self._set_alarm(driver)
            self._host.network.flush()
            for driver in scheduled.values():
                if not driver.unsent:
                    driver.finish_turn()
            self._log.sync()
            for driver in scheduled.values():
                if driver.unsent:  # Other members wait for messages that need this sync, so the sync comes first.
                    self._call_last(partial(self._host.attempt, driver.finish_turn))
        except StorageError as failure:
            self._host.fail(failure)
            return
        self._schedule_wakeup(now)

    def _on_wakeup(self) -> None:
        if self._host.stopped:
            return
        now = self._host.clock.now()
        self._detect_stall(now)
        while (due := self._next_deadline()) is not None and due <= now:
            driver = self._host.drivers[heapq.heappop(self._alarms)[1]]
            del self._alarm_at[driver.id]
            self.schedule(driver)
        self.wakeup.cancel()
        if not self._turn_is_due:  # Otherwise the turn schedules the next wake-up.
            self._schedule_wakeup(now)

    def _set_alarm(self, driver: Driver) -> None:
        """Set an alarm for this replica's deadline. An earlier alarm stays: see `_next_deadline`."""
        deadline = driver.deadline
        if deadline is not None and (driver.id not in self._alarm_at or deadline < self._alarm_at[driver.id]):
            self._alarm_at[driver.id] = deadline
            heapq.heappush(self._alarms, (deadline, driver.id))

    def _next_deadline(self) -> Instant | None:
        """The earliest deadline of all replicas. If a replica's deadline has moved, its alarm is set again."""
        alarms = self._alarms
        while alarms:
            due, group_id = alarms[0]
            driver = self._host.drivers.get(group_id)
            if driver is None:  # It was deleted.
                self._alarm_at.pop(group_id, None)
                heapq.heappop(alarms)
                continue
            if self._alarm_at.get(group_id) == due == driver.deadline:
                return due
            heapq.heappop(alarms)
            if self._alarm_at.get(group_id) == due:
                del self._alarm_at[driver.id]
                self._set_alarm(driver)
        return None

    def _schedule_wakeup(self, now: Instant) -> None:
        """Schedule a wake-up at the earliest alarm.

        If the deadline of this alarm's replica has moved since, the wake-up only schedules the next one.
        """
        self.wakeup.set(self._alarms[0][0] if self._alarms else None, now)

    def _detect_stall(self, now: Instant) -> None:
        """Report a stall of this process to the engines, so that they don't take it for silence of other members."""
        if duration := self.wakeup.stalled_for(now):
            for driver in self._host.drivers.values():
                driver.inbox.insert(0, events.StoodStill(duration))  # Before all other events.
                self.schedule(driver)
        if duration >= SECOND:
            self._host.say(
                f"this process stood still for {duration / SECOND:.1f} s: it had long work, or got no processor"
            )
