"""Accounts and the scheduler: callers with much work take turns, and hardly delay the others."""

from __future__ import annotations

import pytest

from ostraka.model import effects
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node import group
from ostraka.node.scheduling import accounts
from ostraka.node.scheduling.accounts import ADDRESS, USER, Accounts, Flow
from ostraka.node.scheduling.fair_queue import MAX_OVERTAKES, FairQueue
from ostraka.node.scheduling.scheduler import LONG_TURN_TIME, SHORT_TURN_TIME, TIME_SLICE, Scheduler
from tests.node.scripted import Scene, Word, entry
from tests.server.scripted import SteppedClock

PART_TIME = MILLISECOND // 10


class Loop:
    def __init__(self):
        self.clock, self.accounts = SteppedClock(), Accounts()
        self.scheduler = Scheduler(self.clock, self.accounts)

    def flow(self, name):
        return Flow(self.accounts.of(ADDRESS, name))

    def add_input(self, flow, parts=10**6, takes=PART_TIME):
        source = Source(self.clock, parts, takes)
        self.scheduler.enqueue(flow, source)
        return source

    def turn(self):
        """Run one turn, and return the time of its work."""
        self.clock.time += MILLISECOND // 100
        began = self.clock.time
        self.clock.turn()
        return self.clock.time - began

    def run(self, duration):
        end = self.clock.time + duration
        while self.clock.time < end:
            self.turn()


class Source:
    def __init__(self, clock, parts, takes):
        self.clock, self.parts, self.takes = clock, parts, takes

    def process_next(self):
        self.clock.time += self.takes
        self.parts -= 1
        return self.parts > 0


@pytest.fixture
def loop():
    return Loop()


def test_a_lone_caller_gets_long_turns_and_all_the_time(loop):
    flow = loop.flow("a")
    loop.scheduler.note_call(flow, loop.clock.time)
    loop.add_input(flow)
    loop.run(SECOND // 10)
    assert flow.account.time > 0.98 * SECOND / 10 and loop.turn() == LONG_TURN_TIME


def test_more_connections_give_no_larger_part(loop):
    one, many = loop.flow("one"), [loop.flow("many") for _ in range(20)]
    _, *sources = [loop.add_input(each) for each in (one, *many)]
    loop.run(SECOND // 5)
    assert 0.9 < one.account.time / many[0].account.time < 1.1
    assert max(each.parts for each in sources) - min(each.parts for each in sources) <= 1


@pytest.mark.parametrize("address", ["heavy", "other"])
def test_a_light_flow_overtakes_heavy_ones_also_behind_the_same_proxy(loop, address):
    heavy, light = [loop.flow("heavy") for _ in range(100)], loop.flow(address)
    for each in heavy:
        loop.add_input(each)
    loop.run(SECOND // 10)
    loop.scheduler.note_call(light, loop.clock.time)
    source = loop.add_input(light, 1, 1000)
    assert loop.turn() <= SHORT_TURN_TIME + PART_TIME and source.parts == 0
    assert [loop.scheduler.may_run_now(each, loop.clock.time) for each in (light, heavy[0])] == [True, False]


@pytest.mark.parametrize(("interval", "least", "most"), [(MILLISECOND // 10, 0.2, 0.3), (10 * MILLISECOND, 0.8, 0.95)])
def test_heavy_work_keeps_a_quarter_beside_many_small_calls_and_more_beside_few(loop, interval, least, most):
    heavy, light = loop.flow("heavy"), loop.flow("light")
    loop.add_input(heavy)
    loop.run(SECOND // 10)
    began, before = loop.clock.time, heavy.account.time
    while loop.clock.time < began + SECOND // 5:
        loop.scheduler.note_call(light, loop.clock.time)
        loop.run(interval)
    assert least < (heavy.account.time - before) / (loop.clock.time - began) < most


def test_heavy_work_keeps_a_quarter_beside_a_crowd_of_new_connections(loop):
    heavy = loop.flow("heavy")
    loop.add_input(heavy, takes=SHORT_TURN_TIME)
    loop.run(SECOND // 10)
    began, before = loop.clock.time, heavy.account.time
    crowd = [loop.add_input(loop.flow("crowd"), 1, SHORT_TURN_TIME) for _ in range(200)]
    while crowd[-1].parts:
        loop.scheduler.note_call(loop.flow("light"), loop.clock.time)
        loop.turn()
    assert 0.2 < (heavy.account.time - before) / (loop.clock.time - began) < 0.3


def test_a_short_message_is_completed_before_the_next_one(loop):
    sources = [loop.add_input(loop.flow("a"), 10, TIME_SLICE // 10) for _ in range(100)]
    loop.turn()
    assert {each.parts for each in sources} == {0, 10}


def test_much_small_input_fills_a_turn_and_nested_time_is_charged_once(loop):
    scheduler, outer, inner = loop.scheduler, loop.flow("outer"), loop.flow("inner")
    assert scheduler.may_run_now(outer, loop.clock.time)
    began = scheduler.begin()
    scheduler.run(inner, Source(loop.clock, 1, PART_TIME).process_next)
    loop.clock.time += LONG_TURN_TIME
    scheduler.finish(outer, began)
    assert (outer.account.time, inner.account.time) == (LONG_TURN_TIME, PART_TIME)
    assert not scheduler.may_run_now(inner, loop.clock.time)
    loop.turn()
    assert scheduler.may_run_now(inner, loop.clock.time)


def test_light_work_does_not_starve_heavy_work(loop):
    queue = FairQueue()
    for number in range(100):
        queue.add(loop.flow(str(number)), number, number > 0)
    assert 0 in [queue.take() for _ in range(MAX_OVERTAKES + 1)]


def test_idle_accounts_are_closed_and_their_caps_stay(loop, monkeypatch):
    monkeypatch.setattr(accounts, "MAX_ACCOUNTS", 8)
    loop.accounts.set_caps({(USER, "idle"): 0.5})
    idle, busy = loop.accounts.of(USER, "idle"), loop.flow("busy")
    busy.charge(MILLISECOND, SECOND)
    for number in range(100):
        loop.flow(str(number))
    assert len(loop.accounts.open) <= 8 and idle.is_closed and not busy.account.is_closed
    assert loop.accounts.of(USER, "idle").cap == 0.5


def test_applying_pauses_for_messages_but_keeps_the_order_of_other_effects(monkeypatch):
    monkeypatch.setattr(group, "MAX_APPLY_TIME", -1)
    scene = Scene()

    def step(*wanted):
        monkeypatch.setattr(scene.engine, "step", lambda events, now: list(wanted))
        scene.group.step(scene.clock.now())
        scene.group.finish_turn()

    step(effects.Commit(tuple(entry(index, b"x") for index in (1, 2, 3))))
    step(effects.Send((2,), Word("heartbeat"), 0), effects.Commit((entry(4, b"x"),)))
    assert scene.group.applied == 1 and scene.network.words() == [(2, "heartbeat")]
    step(effects.Lost(()))
    assert scene.group.applied == 4 and scene.host.apply_costs.backlogs == 0
