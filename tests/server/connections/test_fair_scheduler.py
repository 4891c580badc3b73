"""Fair scheduling: clients with much work take turns, and hardly delay the others."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from ostraka.model.ids import SECOND
from ostraka.server.connections import fair_scheduler
from ostraka.server.connections.fair_scheduler import (
    ACTIVITY_WINDOW,
    BUSY_TURN_TIME,
    HEAVY_CLIENT_TIME,
    MAX_TURN_TIME,
    QUEUED_READ_BYTES,
    FairScheduler,
)

PART_TIME = BUSY_TURN_TIME // 5


class Loop:
    """An event loop whose turns and clock the test controls."""

    def __init__(self) -> None:
        self.time = 10 * ACTIVITY_WINDOW
        self.soon: list[Callable[[], None]] = []

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.soon.append(callback)

    def call_later(self, delay: float, callback: Callable[[], None]) -> None:
        def ring() -> None:
            self.time += round(delay * SECOND)
            self.soon.append(callback)

        self.soon.append(ring)

    def turn(self) -> int:
        """Run one turn, and return its duration."""
        began, due, self.soon = self.time, self.soon, []
        for callback in due:
            callback()
        return self.time - began


class HeavyClient:
    """A client that needs `takes` nanoseconds for each of its parts."""

    def __init__(self, loop: Loop, parts: int, takes: int = PART_TIME) -> None:
        self.loop, self.parts, self.takes = loop, parts, takes

    def process_next(self) -> bool:
        self.loop.time += self.takes
        self.parts -= 1
        return self.parts > 0


def serve_small_requests(
    scheduler: FairScheduler, loop: Loop, requests: int = fair_scheduler.FULL_LOAD_REQUESTS
) -> None:
    """Serve this many small requests at once."""
    for _ in range(requests):
        assert scheduler.may_run_now(HeavyClient(loop, 0), 0, 0, loop.time)


@pytest.fixture
def loop(monkeypatch: pytest.MonkeyPatch) -> Loop:
    made = Loop()
    monkeypatch.setattr(fair_scheduler, "now", lambda: made.time)
    return made


def test_turns_stay_short_however_many_heavy_clients_there_are(loop: Loop) -> None:
    scheduler = FairScheduler(loop.call_soon, loop.call_later)
    everyone = [HeavyClient(loop, 20) for _ in range(100)]
    for each in everyone:
        scheduler.enqueue(each)
    while loop.soon:
        serve_small_requests(scheduler, loop)
        assert loop.turn() <= 3 * (BUSY_TURN_TIME + PART_TIME), "one turn of work, or a pause of three times its length"
    assert {each.parts for each in everyone} == {0}


def test_a_single_client_gets_longer_turns(loop: Loop) -> None:
    scheduler = FairScheduler(loop.call_soon, loop.call_later)
    scheduler.enqueue(HeavyClient(loop, 1000))
    assert MAX_TURN_TIME <= loop.turn() <= MAX_TURN_TIME + PART_TIME


def test_heavy_clients_take_turns(loop: Loop) -> None:
    scheduler = FairScheduler(loop.call_soon, loop.call_later)
    first, second = HeavyClient(loop, 1000), HeavyClient(loop, 1000)
    for each in (first, second, first):  # A queued client is not queued twice.
        scheduler.enqueue(each)
    for _ in range(10):
        loop.turn()
    assert abs(first.parts - second.parts) <= 1


def test_a_short_message_is_completed_before_the_next_client(loop: Loop) -> None:
    """If clients changed after each part, many would have half a message in memory, and none a whole one."""
    scheduler, everyone = (
        FairScheduler(loop.call_soon, loop.call_later),
        [HeavyClient(loop, 10, fair_scheduler.TIME_SLICE // 10) for _ in range(100)],
    )
    for each in everyone:
        scheduler.enqueue(each)
    loop.turn()
    assert {each.parts for each in everyone} == {0, 10}


def test_heavy_clients_and_large_reads_are_queued(loop: Loop) -> None:
    scheduler, each = FairScheduler(loop.call_soon, loop.call_later), HeavyClient(loop, 0)
    assert not scheduler.may_run_now(each, 0, HEAVY_CLIENT_TIME + 1, loop.time)
    assert not scheduler.may_run_now(each, QUEUED_READ_BYTES + 1, 0, loop.time)
    assert scheduler.may_run_now(each, QUEUED_READ_BYTES, 0, loop.time)
    loop.time += MAX_TURN_TIME
    assert not scheduler.may_run_now(each, 0, 0, loop.time), "many small requests fill the turn, too"
    loop.turn()
    assert scheduler.may_run_now(each, 0, 0, loop.time)


def test_requests_late_in_a_turn_come_first_in_the_next(loop: Loop) -> None:
    """Late requests come before all heavy clients. If they don't fit into one turn, the rest comes in the next one."""
    scheduler = FairScheduler(loop.call_soon, loop.call_later)
    for _ in range(100):
        scheduler.enqueue(HeavyClient(loop, 1000))
    assert scheduler.may_run_now(HeavyClient(loop, 0), 0, 0, loop.time)
    loop.time += MAX_TURN_TIME
    late = [HeavyClient(loop, 2) for _ in range(MAX_TURN_TIME // PART_TIME)]
    for each in late:
        assert not scheduler.may_run_now(each, 0, 0, loop.time)
        scheduler.enqueue(each)
    loop.turn()
    assert [each.parts for each in late] == [0] * (len(late) // 2) + [2] * (len(late) // 2)
    loop.turn()
    assert {each.parts for each in late} == {0}


@pytest.mark.parametrize(("others", "least", "most"), [(fair_scheduler.FULL_LOAD_REQUESTS, 0.2, 0.3), (1, 0.7, 0.95)])
def test_queued_clients_and_long_reads_share_the_time(loop: Loop, others: int, least: float, most: float) -> None:
    """Queued clients and long reads get a quarter of the time beside many small requests, and most of it beside few."""
    scheduler, heavy = FairScheduler(loop.call_soon, loop.call_later), HeavyClient(loop, 10_000)
    scheduler.enqueue(heavy)
    began, crowded, beside, due = loop.time, 0, 0, 0
    while loop.time < began + SECOND // 10:
        if loop.time >= crowded:
            serve_small_requests(scheduler, loop, others)
            crowded = loop.time + ACTIVITY_WINDOW // 2
        loop.turn()
        loop.time += PART_TIME // 10
        if loop.time >= due:
            loop.time += BUSY_TURN_TIME
            beside += BUSY_TURN_TIME
            due = loop.time + scheduler.pause_after_reads(BUSY_TURN_TIME)
    worked = (10_000 - heavy.parts) * PART_TIME
    share = (worked + beside) / (loop.time - began)
    assert least < share < most and 0.5 < worked / beside < 2


def test_the_pause_is_proportional_to_the_work(loop: Loop) -> None:
    """Small requests that arrived before the work began waited all the time."""
    scheduler = FairScheduler(loop.call_soon, loop.call_later)
    serve_small_requests(scheduler, loop)
    loop.time += 2 * ACTIVITY_WINDOW
    assert scheduler.pause_after_reads(2 * ACTIVITY_WINDOW) == 6 * ACTIVITY_WINDOW


def test_a_single_client_needs_no_pauses(loop: Loop) -> None:
    scheduler, alone = FairScheduler(loop.call_soon, loop.call_later), HeavyClient(loop, 1000)
    assert scheduler.may_run_now(alone, 0, 0, loop.time)
    assert scheduler.is_busy(loop.time)
    assert not scheduler.may_run_now(alone, 0, HEAVY_CLIENT_TIME + 1, loop.time)
    scheduler.enqueue(alone)
    assert not scheduler.is_busy(loop.time)
    assert MAX_TURN_TIME <= loop.turn() <= MAX_TURN_TIME + PART_TIME
    assert scheduler.may_run_now(HeavyClient(loop, 0), 0, 0, loop.time)
    assert scheduler.is_busy(loop.time)


def test_served_clients_are_forgotten(loop: Loop) -> None:
    scheduler = FairScheduler(loop.call_soon, loop.call_later)
    for _ in range(10):
        assert scheduler.may_run_now(HeavyClient(loop, 0), 0, 0, loop.time)
        loop.turn()
        loop.time += 2 * ACTIVITY_WINDOW
    assert len(scheduler._active) == 1
