"""The runner of tasks, and the rule for their backlogs."""

from __future__ import annotations

import pytest

from ostraka.errors import Corruption, NotLeader, TimedOut
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Members
from ostraka.node.basics import backlog
from ostraka.node.basics.backlog import MAX_SHARE, MAX_WRITE_GAP, Backlogs, Job, Pending, Pressure
from ostraka.node.tasks.runner import MIN_REST, Task, rest, spawn
from ostraka.node.tasks.steps import Pause, Wait, within
from ostraka.storage.identity import Identity
from ostraka.storage.table.memory_store import MemoryStore
from tests.node.in_memory import make_node
from tests.node.scripted import ManualClock, ManualDisk, ManualNetwork

JOB = Job("move", "orders", 2)


@pytest.fixture
def host():
    clock = ManualClock()
    parts = clock, ManualDisk(), MemoryStore(clock.call_soon), ManualNetwork()
    return make_node(Identity(7, 1, 100), Members((1,)), {1: "http://1"}, *parts).host


def waiting_task(host, **times):
    """A task whose rounds wait for a callback. Returns it, and the callbacks."""
    callbacks = []

    def work():
        yield Wait(callbacks.append)

    return Task(host, work, **times).start(), callbacks


def test_rounds_never_overlap_and_keep_their_interval(host):
    _, callbacks = waiting_task(host, every=SECOND)
    host.clock.advance(SECOND // 2)
    callbacks[0]()
    host.clock.advance(SECOND - 1)
    assert len(callbacks) == 1
    host.clock.advance(9 * SECOND)
    callbacks[0]()  # A late result ends no later round.
    host.clock.advance(20 * SECOND)
    assert len(callbacks) == 2


def test_wakes_during_a_round_lead_to_one_more(host):
    task, callbacks = waiting_task(host)
    task.wake()
    task.wake()
    for number in range(2):
        callbacks[number]()
        host.clock.run()
    assert len(callbacks) == 2


def test_a_failed_round_is_repeated_after_a_pause_even_if_it_was_woken(host):
    task, callbacks = waiting_task(host, retry=SECOND)
    task.wake()
    callbacks[0](None, NotLeader("nobody"))
    host.clock.advance(SECOND - 1)
    assert len(callbacks) == 1
    host.clock.advance(SECOND)
    callbacks[1]()
    host.clock.advance(9 * SECOND)
    assert len(callbacks) == 2


def test_a_storage_error_stops_the_node_and_a_bug_is_not_hidden(host):
    with pytest.raises(ZeroDivisionError):
        Task(host, lambda: 1 / 0).start()
    _, callbacks = waiting_task(host, every=SECOND)
    callbacks[0](damage := Corruption("block 7"))
    host.clock.advance(9 * SECOND)
    assert host.failed is damage and len(callbacks) == 1


@pytest.mark.parametrize("stops_host", [False, True])
def test_a_stopped_task_cleans_up_and_takes_no_step(host, stops_host):
    seen = []

    def work():
        try:
            yield Pause(SECOND)
            seen.append("step")
        finally:
            seen.append("clean-up")

    task = Task(host, work, every=SECOND).start()
    host.stop() if stops_host else task.stop()
    host.clock.advance(9 * SECOND)
    assert seen == ["clean-up"]


def test_steps_that_end_at_once_leave_the_event_loop_to_others(host):
    seen = []

    def work():
        for number in range(3000):
            seen.append((yield Wait(lambda done, number=number: done(number))))

    Task(host, work).start()
    assert not seen
    host.clock.run()
    assert seen == list(range(3000))


def test_a_key_allows_one_task_at_a_time_also_after_an_error(host):
    callbacks = []
    for error in (NotLeader("nobody"), None):
        for _ in range(2):
            spawn(host, Wait(callbacks.append), key="work")
        callbacks[-1](error)
    assert len(callbacks) == 2 and not host.task_keys


def test_a_step_can_have_a_time_limit(host):
    seen = []

    def work():
        with pytest.raises(TimedOut):
            yield within(host.clock, SECOND, Wait(lambda done: None))
        seen.append(host.clock.now())

    Task(host, work).start()
    host.clock.advance(9 * SECOND)
    assert seen == [SECOND]


@pytest.mark.parametrize(("tasks", "share"), [(1, 1), (20, 1), (1, 4)])
def test_long_work_has_one_share_of_the_event_loop_however_many_tasks_do_it(host, tasks, share):
    pieces = []

    def work():
        while True:
            pieces.append(None)
            yield from rest(host, MIN_REST, share)

    for _ in range(tasks):
        Task(host, work).start()
    host.clock.advance(1000 * MIN_REST)
    assert len(pieces) == pytest.approx(1000 * share, rel=0.1)


def sampled(sizes, is_stuck=False):
    backlogs = Backlogs()
    for number, size in enumerate(sizes):
        backlogs.update([Pending(JOB, size, 0 if is_stuck else number)], [])
    is_overdue = any(each.is_overdue for each in backlogs.of.values())
    return backlogs.share("move", "orders"), backlogs.write_gaps.get("orders", 0), is_overdue


@pytest.mark.parametrize(
    "sizes",
    [[0] * 500, [1] * 500, range(10**6, 0, -1000), [5, *range(10**6, 0, -1000)], [7, 0, 900, 30, 0] * 100],
    ids=["idle", "one long job", "shrinking", "arriving in parts", "coming and going"],
)
def test_work_that_keeps_up_gets_no_answer(sizes):
    assert sampled(sizes) == (1, 0, False)


def test_a_growing_backlog_gets_a_larger_share_then_slows_writers_and_then_is_overdue():
    assert sampled(range(1, 11)) == (MAX_SHARE, 0, False)
    assert sampled(range(1, 31)) == (MAX_SHARE, MAX_WRITE_GAP, False)
    assert sampled(range(1, 71)) == (MAX_SHARE, MAX_WRITE_GAP, True)
    assert sampled([*range(1, 71), *[3] * 10]) == (MAX_SHARE, MAX_WRITE_GAP, False)
    assert sampled([*range(1, 71), 0]) == (1, 0, False)


def test_work_that_is_stuck_is_overdue_but_slows_no_writer():
    assert sampled(range(1, backlog.OVERDUE_SAMPLES + 2), is_stuck=True) == (MAX_SHARE, 0, True)


def test_a_second_large_job_slows_no_writer():
    assert sampled([*range(900, 800, -1), *range(5000, 4950, -1)]) == (MAX_SHARE, 0, False)


def test_the_highest_pressure_counts():
    backlogs = Backlogs()
    backlogs.update([], [Pressure("move", "orders", 2, MILLISECOND), Pressure("move", "orders", 4, 0)])
    assert backlogs.write_gaps == {"orders": MILLISECOND} and backlogs.share("move", "orders") == 4
