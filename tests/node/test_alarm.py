"""The timer that wakes engines, and the detection of a process that was suspended."""

from __future__ import annotations

from ostraka.model import events
from ostraka.model.engine import Settings
from ostraka.model.ids import SECOND
from ostraka.node.basics.wakeup import WakeupTimer
from tests.node.scripted import ManualClock, Scene

HEARTBEAT = Settings().heartbeat


def test_the_timer_fires_at_the_deadline_and_at_every_heartbeat() -> None:
    clock = ManualClock()
    rung: list[int] = []
    alarm = WakeupTimer(clock, lambda: rung.append(clock.now()))
    alarm.set(SECOND // 2, clock.now())
    alarm.set(SECOND // 4, clock.now())
    clock.advance(SECOND)
    alarm.cancel()
    alarm.set(5 * SECOND, clock.now())
    clock.advance(5 * SECOND)
    assert rung == [SECOND // 4, 2 * SECOND]


def test_an_engine_first_learns_that_its_process_was_suspended() -> None:
    scene = Scene()
    scene.engine.deadline = 10 * SECOND
    scene.does()
    scene.clock.time += 7 * SECOND  # The process was suspended.
    scene.group.add_event(events.LinkDown(2))
    scene.clock.advance(scene.clock.now())
    told, *others = scene.engine.happened[-2:]
    assert others == [events.LinkDown(2)]
    assert isinstance(told, events.StoodStill) and 7 * SECOND - HEARTBEAT <= told.lasting <= 7 * SECOND
    assert scene.said == ["this process stood still for 6.9 s: it had long work, or got no processor"]
    scene.clock.advance(8 * SECOND)
    assert len(scene.happened(events.StoodStill)) == 1


def test_a_process_that_wakes_in_time_was_not_suspended() -> None:
    scene = Scene()
    scene.engine.deadline = 10 * SECOND
    scene.does()
    scene.clock.advance(9 * SECOND)
    assert scene.happened(events.StoodStill) == []
