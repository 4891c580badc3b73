"""Accounts and the scheduler: callers with much work take turns, and hardly delay the others."""

from __future__ import annotations

import pytest

from ostraka.model import effects
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node.scheduling import accounts
from ostraka.node.scheduling.accounts import ADDRESS, MAX_DEBT, USER, Accounts, Flow
from ostraka.node.scheduling.fair_queue import MAX_EMPTY_BRANCHES, FairQueue
from ostraka.node.scheduling.scheduler import ROWS_PER_TURN, SLICE_TIME, TURN_TIME, Scheduler
from ostraka.node.tasks.runner import rest, spawn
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

    def add_read(self, flow, slices=10**6, takes=SLICE_TIME, then=list):
        read = Source(self.clock, slices, takes)

        def piece():
            self.scheduler.count_rows(ROWS_PER_TURN)
            if read.process_next():
                self.scheduler.run(flow, piece, (slices - read.parts) * takes)
            else:
                then()

        self.scheduler.run_later(flow, piece)
        return read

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
    loop.add_input(flow)
    loop.run(SECOND // 10)
    assert flow.account.time > 0.98 * SECOND / 10 and loop.turn() == TURN_TIME


def test_more_connections_give_no_larger_part(loop):
    one, many = loop.flow("one"), [loop.flow("many") for _ in range(20)]
    _, *sources = [loop.add_input(each) for each in (one, *many)]
    loop.run(SECOND // 5)
    assert 0.9 < one.account.time / many[0].account.time < 1.1
    assert max(each.parts for each in sources) - min(each.parts for each in sources) <= SLICE_TIME // PART_TIME


def test_the_connections_of_a_caller_get_equal_parts(loop):
    busy = loop.flow("proxy")
    for _ in range(20):
        loop.add_read(busy)
    read = loop.add_read(loop.flow("proxy"), 50)
    loop.run(110 * SLICE_TIME)
    assert read.parts == 0


def test_longer_pieces_give_no_larger_part(loop):
    short, long = loop.flow("short"), loop.flow("long")
    loop.add_read(short)
    loop.add_read(long, takes=5 * SLICE_TIME)
    loop.run(SECOND // 5)
    assert 0.9 < short.account.time / long.account.time < 1.1


@pytest.mark.parametrize("shares", ["node", "address", "connection"])
def test_a_short_call_overtakes_long_ones(loop, shares):
    heavy = [loop.flow(str(number) if shares == "node" else "a") for number in range(20)]
    for each in heavy:
        loop.add_read(heavy[0] if shares == "connection" else each)
    loop.run(SECOND // 10)
    for _ in range(3):
        read = loop.add_read(heavy[0] if shares == "connection" else loop.flow("a"), 1)
        loop.turn()
        assert read.parts == 0
        loop.run(47 * SLICE_TIME)


def test_an_idle_caller_saves_up_no_claim(loop):
    early = loop.add_read(loop.flow("early"), 210)
    loop.run(200 * SLICE_TIME)
    loop.add_read(loop.flow("late"))
    loop.run(40 * SLICE_TIME)
    assert early.parts == 0


@pytest.mark.parametrize("reconnects", [False, True])
def test_a_stream_of_short_calls_does_not_starve_a_long_one(loop, reconnects):
    flow = loop.flow("a")

    def call():
        loop.add_read(loop.flow("a") if reconnects else flow, 1, then=call)

    long = loop.add_read(flow, 10)
    call()
    loop.run(100 * SLICE_TIME)
    assert long.parts == 0


def test_a_read_gets_as_much_time_as_the_work_that_passes_the_queue(loop):
    flow = loop.flow("a")
    loop.add_read(flow)
    loop.clock.time += 4 * SLICE_TIME
    assert [loop.turn(), loop.turn()] == [4 * SLICE_TIME, SLICE_TIME]


def test_a_flow_does_not_pay_for_a_pause_of_the_process(loop):
    unlucky = loop.add_read(loop.flow("a"), 2, SECOND)
    loop.add_read(loop.flow("b"))
    loop.turn()
    loop.run(2 * TURN_TIME)
    assert unlucky.parts == 0


def test_a_cap_slows_a_running_read_but_no_input(loop):
    loop.accounts.set_caps({(ADDRESS, "a"): 0.1})
    flow = loop.flow("a")
    loop.add_read(flow)
    loop.run(SECOND // 5)
    assert 19 * MILLISECOND < flow.account.time < 32 * MILLISECOND
    flow.account.charge(SECOND, loop.clock.time)
    assert flow.account.capped_until == loop.clock.time + MAX_DEBT
    renewal = loop.add_input(flow, 1)
    loop.turn()
    assert renewal.parts == 0


def test_background_work_is_one_more_caller():
    scene = Scene()

    def work():
        for _ in range(3):
            yield from rest(scene.host)
            scene.clock.time += SLICE_TIME

    spawn(scene.host, work())
    scene.clock.run()
    assert scene.host.scheduler.background.account.time == 3 * SLICE_TIME


def test_a_short_message_is_completed_before_the_next_one(loop):
    sources = [loop.add_input(loop.flow("a"), 10, SLICE_TIME // 10) for _ in range(100)]
    loop.turn()
    assert {each.parts for each in sources} == {0, 10}


def test_much_small_input_fills_a_turn_and_nested_time_is_charged_once(loop):
    scheduler, outer, inner = loop.scheduler, loop.flow("outer"), loop.flow("inner")
    assert scheduler.may_run_now()
    began = scheduler.begin()
    scheduler.run(inner, Source(loop.clock, 1, PART_TIME).process_next)
    loop.clock.time += TURN_TIME
    scheduler.finish(outer, began)
    assert (outer.account.time, inner.account.time) == (TURN_TIME, PART_TIME)
    assert not scheduler.may_run_now()
    loop.turn()
    assert scheduler.may_run_now()


def test_a_lane_that_is_not_ready_is_skipped_and_saves_up_no_claim(loop):
    queue, flow, served = FairQueue(), loop.flow("a"), []
    for number in range(100):
        queue.add(flow, number % 2, number)
    for _ in range(30):
        served.append(queue.first(lambda number: number % 2 or len(served) >= 20))
        queue.take(served[-1])
        queue.charge(1)
    assert served[:20] == list(range(1, 40, 2)) and sum(each % 2 for each in served[20:]) in (4, 5)


def test_a_queue_forgets_connections_whose_calls_have_left(loop):
    queue, flow = FairQueue(), loop.flow("a")
    queue.add(flow, 0, "stays")
    for number in range(1000):
        queue.add(loop.flow("a"), 0, number)
        queue.discard(number)
    assert len(queue._root.children[flow.account].children) < 2 * MAX_EMPTY_BRANCHES and queue.first() == "stays"


def test_idle_accounts_are_closed_and_their_caps_stay(loop, monkeypatch):
    monkeypatch.setattr(accounts, "MAX_ACCOUNTS", 8)
    loop.accounts.set_caps({(USER, "idle"): 0.5})
    idle, busy = loop.accounts.of(USER, "idle"), loop.flow("busy")
    busy.account.charge(MILLISECOND, SECOND)
    for number in range(100):
        loop.flow(str(number))
    assert len(loop.accounts.open) <= 8 and idle.is_closed and not busy.account.is_closed
    assert loop.accounts.of(USER, "idle").cap == 0.5


def test_applying_pauses_for_messages_but_keeps_the_order_of_other_effects(monkeypatch):
    monkeypatch.setattr("ostraka.node.group_parts.applier.MAX_APPLY_TIME", -1)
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
