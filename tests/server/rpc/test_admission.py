"""Calls wait at a gate only during a shortage, and are refused only when they can't end in time."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from ostraka.api import etcd
from ostraka.database.commands import Put, Txn
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node.scheduling.accounts import ADDRESS
from ostraka.node.tasks.backlog import Pressure
from ostraka.server.admission import gates
from ostraka.translation.refusals import SHORTAGE
from tests.server.ports import LARGE_PUT
from tests.server.scripted import Caller, World

PUT, RANGE, TXN = (f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "Txn"))
KEYS, ROW_TIME = 1000, MILLISECOND // 50
SCAN_TIME = KEYS * ROW_TIME
SET, GET = etcd.PutRequest(key=b"a"), etcd.RangeRequest(key=b"a", serializable=True)
LIST = etcd.RangeRequest(key=b"k", range_end=b"l", serializable=True, keys_only=True)
GUARDED = etcd.TxnRequest(
    compare=[{"key": b"k", "range_end": b"l", "result": "GREATER", "version": 0}], success=[{"request_put": SET}]
)


class SlowWorld(World):
    """A member whose scans take time."""

    def __init__(self):
        super().__init__()
        self.raise_version()
        self.execute(Txn((), tuple(Put(b"k%d" % number, b"") for number in range(KEYS))))
        self.group.commit_table()
        self.memory.on_row = self._work
        self.callers = []

    def _work(self):
        self.clock.time += ROW_TIME

    def connect(self, address):
        caller = Caller(self.node)
        caller.server.client_address, caller.account = address, self.host.accounts.of(ADDRESS, address)
        self.callers.append(caller)
        return caller

    def send(self, caller, path, request, timeout=0):
        outcomes, caller.now = [], self.clock.time
        deadline = caller.now + timeout if timeout else None
        caller.client.unary(path, request.SerializeToString(), outcomes.append, caller.now, deadline)
        caller.deliver()
        return outcomes

    def run(self, duration):
        end = self.clock.time + duration
        while self.clock.time < end:
            self.engine.decide()
            self.clock.pass_time(MILLISECOND // (20 if self.clock.soon else 1))
        for caller in self.callers:
            caller.deliver()


@pytest.fixture
def world():
    return SlowWorld()


def successes(calls):
    return sum(bool(each) and each[0].status == 0 for each in calls)


def test_each_request_of_an_entry_pays_for_its_own_work(world):
    heavy, light = world.connect("heavy"), world.connect("light")
    calls = [world.send(light, PUT, SET), world.send(heavy, TXN, GUARDED), world.send(light, PUT, SET)]
    proposed, world.engine.proposed = world.engine.proposed, []
    world.engine.apply_together([each for each, _ in proposed], tokens=tuple(each.args[0] for _, each in proposed))
    world.run(MILLISECOND)
    assert successes(calls) == 3 and heavy.account.time > 0.9 * SCAN_TIME > 10 * light.account.time


@pytest.mark.parametrize(("path", "ask"), [(RANGE, LIST), (TXN, GUARDED)])
def test_a_burst_that_fits_into_its_timeout_is_not_refused(world, path, ask):
    caller = world.connect("a")
    calls = [world.send(caller, path, ask, SECOND) for _ in range(SECOND * 3 // 4 // SCAN_TIME)]
    world.run(SECOND)
    assert successes(calls) == len(calls) and caller.account.waited and not caller.account.waiting


def test_late_writes_are_refused_before_the_log_and_small_ones_overtake_them(world):
    caller, before = world.connect("a"), world.group.applied
    calls = [world.send(caller, TXN, GUARDED, SECOND) for _ in range(200)]
    world.run(SECOND // 3)
    put = world.send(caller, PUT, SET)
    world.run(SCAN_TIME)
    assert successes([put])
    world.run(SECOND)
    refused = [each for [each] in calls if each.status]
    assert {(each.status, each.message, each.trailers["ostraka-error"]) for each in refused} == {
        (*SHORTAGE, "Overloaded")
    }
    assert caller.account.refused == len(refused) and world.group.applied - before == successes(calls) + 1


@pytest.mark.parametrize(("path", "ask"), [(RANGE, LIST), (TXN, GUARDED)])
def test_work_stops_when_its_caller_has_gone(world, path, ask):
    caller = world.connect("a")
    calls = [world.send(caller, path, ask) for _ in range(50)]
    world.run(SECOND // 4)
    world.callers.pop().server.lost("gone")
    before = caller.account.time
    world.run(SECOND // 4)
    assert caller.account.time - before <= SCAN_TIME
    assert caller.account.abandoned == len(calls) - successes(calls) > 30


@pytest.mark.parametrize(("tells_timeout", "cap"), [(True, 0.0), (False, 0.0), (True, 0.2)])
def test_lists_at_four_times_the_capacity_still_succeed(world, tells_timeout, cap):
    world.host.accounts.set_caps({(ADDRESS, "a"): cap})
    began, timeout, open_calls, done = world.clock.time, SECOND // 2, [], 0
    for number in range(2 * SECOND * 4 // SCAN_TIME):
        world.run(began + number * SCAN_TIME // 4 - world.clock.time)
        caller = world.connect("a")
        open_calls.append((world.callers.pop(), world.send(caller, RANGE, LIST, timeout * tells_timeout)))
        while open_calls[0][0].now + timeout < world.clock.time:
            caller, outcomes = open_calls.pop(0)
            caller.deliver()
            caller.server.lost("timed out")
            done += successes([outcomes]) * (world.clock.time > began + SECOND)
    assert done >= 0.7 * (cap or 1) * SECOND / SCAN_TIME


def test_a_cap_holds_on_an_idle_node_and_spares_the_operators_calls(world):
    world.host.accounts.set_caps({(ADDRESS, "a"): 0.1})
    caller = world.connect("a")
    calls = [world.send(caller, RANGE, LIST) for _ in range(30)]
    world.run(2 * SECOND)
    assert 8 <= successes(calls) <= 14
    assert world.send(caller, "/etcdserverpb.Maintenance/Status", etcd.StatusRequest())
    world.host.accounts.set_caps({})
    world.run(SECOND)
    assert successes(calls) == 30


def test_the_writers_of_a_slowed_keyspace_take_turns(world):
    world.host.backlogs.update([], [Pressure("move", "", 2, 10 * MILLISECOND)])
    heavy, light = world.connect("heavy"), world.connect("light")
    many, one = [world.send(heavy, PUT, SET) for _ in range(100)], world.send(light, PUT, SET)
    world.run(45 * MILLISECOND)
    assert (successes(many), successes([one])) == (4, 1)


def test_waiting_calls_can_go_elsewhere_when_the_node_stops(world):
    caller = world.connect("a")
    calls = [world.send(caller, TXN, GUARDED) for _ in range(30)]
    world.member.stop()
    caller.deliver()
    assert calls[-1][0].trailers["ostraka-error"] == "NotExecuted"


def test_answered_requests_of_transactions_do_not_count_as_abandoned(world):
    caller, responses = world.connect("a"), []
    receiver = SimpleNamespace(on_message=responses.append, on_end=[].append, on_drained=list)
    for _ in range(20):
        stream = caller.client.stream("/ostraka.v1.Transactions/Run", receiver, world.clock.time)
        stream.send(etcd.RunRequest(range=LIST).SerializeToString())
    caller.deliver()
    world.run(SECOND)
    assert [etcd.RunResponse.FromString(each).range.count for each in responses] == [KEYS] * 20


def test_a_killed_program_sets_no_timeout_for_its_neighbours(world, monkeypatch):
    monkeypatch.setattr(gates, "MAX_LARGE_REQUEST_BYTES", 4 * LARGE_PUT.ByteSize())
    other, killed = world.connect("a"), world.connect("a")
    other.server.on_large_request = killed.server.on_large_request = world.member.gates.large_requests.handle
    calls = [world.send(caller, PUT, LARGE_PUT) for caller in [killed] * 4 + [other] * 20]
    world.clock.pass_time(10 * MILLISECOND)
    world.callers.pop().server.lost("killed")
    world.run(SECOND // 4)
    assert successes(calls) == 20


def test_a_process_that_stood_still_during_a_write_soon_admits_the_next(world):
    caller, bystander = world.connect("a"), world.connect("b")
    world.send(caller, TXN, GUARDED)
    world.run(2 * SCAN_TIME)
    calls = [world.send(caller, TXN, GUARDED) for _ in range(10)]

    def stand_still():
        world.clock.time += 2 * SECOND if world.memory.on_row else 0
        world.memory.on_row = None

    world.memory.on_row = stand_still
    for _ in range(20):
        world.send(bystander, PUT, SET)
        world.run(SECOND // 10)
    assert world.memory.on_row is None and successes(calls) == 10


@pytest.mark.parametrize("input_share", [0.1, 0.3])
def test_a_flood_of_refused_requests_leaves_half_of_a_cap(world, input_share):
    world.host.accounts.set_caps({(ADDRESS, "a"): 0.1})
    caller, calls, scheduler = world.connect("a"), [], world.host.scheduler
    for _ in range(200):
        began = scheduler.begin()
        world.clock.time += int(input_share * SCAN_TIME)
        calls.append(world.send(caller, RANGE, LIST, SECOND))
        scheduler.finish_input(caller.server.flows.last, began, SECOND)
        world.run(int((1 - input_share) * SCAN_TIME))
    assert 3 <= successes(calls[100:]) <= 6


@pytest.mark.parametrize(("burst", "load", "may_fail"), [(50, 0.4, 0), (50, 0.9, 0), (90, 0.6, 170)])
def test_scanning_writes_that_fit_are_not_refused_beside_a_light_caller(world, burst, load, may_fail):
    """`may_fail`: the first calls, during and soon after a burst that is too long for its timeout."""
    caller, bystander, began = world.connect("a"), world.connect("b"), world.clock.time
    calls, puts = [world.send(caller, TXN, GUARDED, 3 * SECOND // 2) for _ in range(burst)], []
    for number in range(int(4 * SECOND * load / SCAN_TIME)):
        world.run(began + int(number * SCAN_TIME / load) - world.clock.time)
        calls.append(world.send(caller, TXN, GUARDED, 3 * SECOND // 2))
        puts.append(world.send(bystander, PUT, SET))
        assert successes(puts) >= len(puts) - 4
    world.run(3 * SECOND // 2)
    assert successes(calls[may_fail:]) == len(calls) - may_fail


def test_a_flood_of_cheap_writes_gets_larger_batches_only_after_it_has_waited(world):
    """Each round of consensus has a fixed cost, so a small window alone would complete a part of these calls."""
    caller, bystander, batches = world.connect("a"), world.connect("b"), []
    ask = etcd.TxnRequest(success=[{"request_put": SET}, {"request_range": {"key": b"k999", "range_end": b"l"}}])
    for _ in range(10):
        world.send(caller, TXN, ask)
        world.run(MILLISECOND)
    flow = caller.server.flows.last
    flow.charge(5 * SCAN_TIME, world.clock.time)
    world.send(bystander, RANGE, GET)
    calls = [world.send(caller, TXN, ask, SECOND) for _ in range(700)]
    for _ in range(SECOND // SCAN_TIME):
        batches.append(len(world.engine.proposed))
        world.engine.decide()
        for _ in range(SCAN_TIME // MILLISECOND):
            world.clock.pass_time(MILLISECOND)
        flow.charge(SCAN_TIME, world.clock.time)
    caller.deliver()
    assert successes(calls) == len(calls) and batches[0] <= 10 and 50 < max(batches) < 200
