"""Calls wait at a gate only during a shortage, and are refused only when they can't end in time."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database.commands import Put, Txn
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node.basics.backlog import Pressure
from ostraka.node.scheduling.accounts import ADDRESS, MAX_DEBT
from ostraka.server.monitoring.counters import Activity, Traffic
from ostraka.server.process.metrics import metrics_registry
from ostraka.server.rpc import backpressure
from ostraka.server.rpc.admission import large_requests, writes
from ostraka.server.rpc.admission.reads import IDLE_SLOT_FACTOR, MAX_LONG_READS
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
LOCK = etcd.TxnRequest(success=[{"request_put": SET}, {"request_range": {"key": b"m" * 20, "range_end": b"n"}}])
WATCH = "/etcdserverpb.Watch/Watch"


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


@pytest.mark.medium
@pytest.mark.parametrize(("path", "ask"), [(RANGE, LIST), (TXN, GUARDED)])
def test_a_burst_that_fits_into_its_timeout_is_not_refused(world, path, ask):
    caller = world.connect("a")
    calls = [world.send(caller, path, ask, SECOND) for _ in range(SECOND * 3 // 4 // SCAN_TIME)]
    world.run(SECOND)
    assert successes(calls) == len(calls) and world.member.gates.waiting.waited and not caller.account.waiting


@pytest.mark.medium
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


@pytest.mark.medium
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


@pytest.mark.medium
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
    assert done >= (0.7 if tells_timeout else 0.6) * (cap or 1) * SECOND / SCAN_TIME


@pytest.mark.medium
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


KEY_WRITES = ["/v3electionpb.Election/Proclaim", "/v3electionpb.Election/Campaign", "/v3lockpb.Lock/Lock"]
OTHER_CALLS = ["/ostraka.v1.Objects/Call", "/ostraka.v1.Sessions/Register", "/ostraka.v1.History/Find"]
RELEASES = ["/v3electionpb.Election/Resign", "/v3lockpb.Lock/Unlock", "/etcdserverpb.Lease/LeaseRevoke"]


@pytest.mark.parametrize("path", [*KEY_WRITES, *OTHER_CALLS, *RELEASES])
def test_a_caller_over_its_cap_waits_unless_it_releases(world, path):
    world.host.accounts.set_caps({(ADDRESS, "a"): 0.01})
    capped, other = world.connect("a"), world.connect("b")
    capped.account.charge(SECOND, world.clock.time)
    for caller in (capped, other):
        world.send(caller, path, METHODS[path].request())
    world.run(10 * MILLISECOND)
    assert not other.account.waiting and bool(capped.account.waiting) == (path not in RELEASES)
    world.host.accounts.set_caps({})
    world.run(2 * MAX_DEBT)
    assert not capped.account.waiting and not capped.account.refused


@pytest.mark.parametrize("path", [*KEY_WRITES, *OTHER_CALLS, *RELEASES])
def test_a_backlog_delays_the_calls_that_put_keys(world, path):
    world.host.backlogs.update([], [Pressure("compaction", "", 2, 10 * MILLISECOND)])
    caller = world.connect("a")
    for _ in range(10):
        world.send(caller, path, METHODS[path].request())
    assert bool(caller.account.waiting) == (path in KEY_WRITES)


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
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 4 * LARGE_PUT.ByteSize())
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


@pytest.mark.medium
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


@pytest.mark.slow
@pytest.mark.parametrize(("burst", "load", "may_fail"), [(50, 0.4, 0), (50, 0.9, 0), (90, 0.6, 170)])
def test_scanning_writes_that_fit_are_not_refused_beside_a_light_caller(world, burst, load, may_fail):
    """`may_fail`: the first calls, during and soon after a burst that is too long for its timeout."""
    caller, bystander, began = world.connect("a"), world.connect("b"), world.clock.time
    calls, puts = [world.send(caller, TXN, GUARDED, 3 * SECOND // 2) for _ in range(burst)], []
    for number in range(int(4 * SECOND * load / SCAN_TIME)):
        world.run(began + int(number * SCAN_TIME / load) - world.clock.time)
        calls.append(world.send(caller, TXN, GUARDED, 3 * SECOND // 2))
        puts.append(world.send(bystander, PUT, SET))
        if number > writes.WINDOW // writes.UNKNOWN_ESTIMATE:  # The first scans enter the log unmeasured, all at once.
            assert successes(puts) >= len(puts) - 4
    world.run(3 * SECOND // 2)
    assert successes(calls[may_fail:]) == len(calls) - may_fail


def distinct_list(number):
    return etcd.RangeRequest(key=b"k", range_end=b"l%d" % number, serializable=True, keys_only=True)


@pytest.mark.medium
@pytest.mark.parametrize("are_equal", [True, False])
def test_a_short_list_waits_for_no_long_one_of_its_connection(world, are_equal):
    caller = world.connect("a")
    long = [world.send(caller, RANGE, distinct_list(0 if are_equal else number)) for number in range(40)]
    while not successes(long):
        world.run(MILLISECOND)
    assert caller.account.time < (2 if are_equal else 2 * MAX_LONG_READS) * SCAN_TIME, "only a few run at a time"
    world.run(15 * SCAN_TIME)  # Until each has had its first slice.
    assert 40 - successes(long) - caller.account.waiting <= MAX_LONG_READS + 1
    world.member.gates.long_reads.node.borrowed = 100  # No seat becomes free.
    world.memory.on_row = lambda: setattr(world.clock, "time", world.clock.time + ROW_TIME // 5)
    short = world.send(caller, RANGE, etcd.RangeRequest(key=b"k1", range_end=b"k24", serializable=True))
    world.run(SCAN_TIME // 2)
    assert successes([short]) and successes(long) < 20


@pytest.mark.medium
def test_a_page_gets_a_seat_before_the_longer_lists_of_its_connection(world):
    caller = world.connect("a")
    long = [world.send(caller, RANGE, distinct_list(number)) for number in range(60)]
    page = world.send(caller, RANGE, etcd.RangeRequest(key=b"k1", range_end=b"k4", limit=300, serializable=True))
    while not page:
        world.run(SCAN_TIME)
    assert successes([page]) and successes(long) < 30


def test_reads_that_wait_for_other_nodes_make_room_for_more(world):
    world.member.gates.long_reads.node.borrowed = IDLE_SLOT_FACTOR * MAX_LONG_READS
    call = world.send(world.connect("a"), RANGE, LIST)
    world.run(2 * SCAN_TIME)
    assert not call
    world.member.gates.long_reads.node.borrowed = MAX_LONG_READS
    world.run(2 * SCAN_TIME)
    assert successes([call])


@pytest.mark.medium
def test_lists_without_a_deadline_succeed_beside_an_impatient_poller(world):
    calls = [world.send(world.connect("a"), RANGE, LIST) for _ in range(20)]
    for _ in range(100):
        world.send(world.connect("a"), RANGE, LIST)
        world.run(SCAN_TIME // 2)
        world.callers.pop().server.lost("timed out")
    assert successes(calls) == len(calls)


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["window", "cap", "backlog"])
def test_a_write_without_a_deadline_waits_for_any_time(world, cause, monkeypatch):
    monkeypatch.setattr(world.member, "request_timeout", SECOND // 2)
    world.host.accounts.set_caps({(ADDRESS, "a"): 0.5 * (cause == "cap")})
    world.host.backlogs.update([], [Pressure("move", "", 2, SCAN_TIME * (cause == "backlog"))])
    caller = world.connect("a")
    calls = [world.send(caller, TXN, GUARDED) for _ in range(60)]
    world.run(3 * SECOND)
    assert successes(calls) == len(calls)


def test_a_short_deadline_is_not_judged_by_longer_calls(world):
    caller = world.connect("a")
    for _ in range(100):
        world.send(caller, TXN, GUARDED)
    world.run(SECOND // 4)
    hurried = world.send(world.connect("b"), TXN, LOCK, 5 * SCAN_TIME)
    world.run(5 * SCAN_TIME)
    assert successes([hurried])


def proposed_of(world, caller, ask, count):
    """The number of these writes that enter a log which commits nothing."""
    before = len(world.engine.proposed)
    for _ in range(count):
        world.send(caller, TXN, ask)
    world.clock.turn()
    return len(world.engine.proposed) - before


@pytest.mark.medium
def test_the_window_follows_the_measured_time_of_similar_writes(world):
    caller, unknown = world.connect("a"), writes.WINDOW // writes.UNKNOWN_ESTIMATE
    assert proposed_of(world, caller, LOCK, 30) == unknown
    world.run(10 * MILLISECOND)
    assert 250 < proposed_of(world, caller, LOCK, 400) < 300
    world.run(2 * writes.ESTIMATE_LIFETIME)
    assert proposed_of(world, caller, LOCK, 30) <= unknown + 1
    world.run(10 * MILLISECOND)
    world.send(caller, TXN, GUARDED)
    world.run(2 * SCAN_TIME)
    assert proposed_of(world, world.connect("a"), GUARDED, 30) == writes.WINDOW // SCAN_TIME + 1
    world.run(SCAN_TIME)
    assert proposed_of(world, caller, LOCK, 1) == 1, "a short write passes the full window"


def test_the_window_grows_with_the_distance_of_the_members(world):
    caller = world.connect("a")
    for round_trip in [0] + [5 * SCAN_TIME] * 40:
        world.send(caller, TXN, GUARDED)
        world.clock.pass_time(round_trip)
        world.run(2 * SCAN_TIME)
    assert proposed_of(world, caller, GUARDED, 30) == writes.WINDOW // SCAN_TIME + 1 + 5


def test_writes_that_wait_for_something_else_leave_the_window(world):
    first = proposed_of(world, world.connect("a"), LOCK, 30)
    world.host.apply_costs.backlogs = 1
    world.clock.pass_time(2 * writes.MAX_STAY)
    assert len(world.engine.proposed) == first, "they wait to be applied"
    world.host.apply_costs.backlogs = 0
    world.clock.pass_time(MILLISECOND)
    assert len(world.engine.proposed) == 2 * first


def test_a_very_long_write_does_not_count_as_blocked(world):
    caller = world.connect("a")
    caller.account.write_time = SECOND
    proposed_of(world, caller, GUARDED, 5)
    world.clock.pass_time(2 * SECOND)
    assert len(world.engine.proposed) == 1


def test_a_caller_gets_one_large_request_past_those_of_another(world, monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 4 * LARGE_PUT.ByteSize())
    for caller in (world.connect("a"), world.connect("b")):
        caller.server.on_large_request = world.member.gates.large_requests.handle
        for _ in range(6):
            world.send(caller, PUT, LARGE_PUT)
    world.clock.turn()
    assert [each.flow.address for each in world.member.gates.large_requests.slots.values()] == [*"aaaab"]


def test_a_capped_bulk_writer_is_refused_so_that_its_renewals_are_read(world, monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 1)
    monkeypatch.setattr(large_requests, "MAX_WAITING_BYTES", 1)
    world.host.accounts.set_caps({(ADDRESS, "a"): 0.1})
    caller, gate = world.connect("a"), world.member.gates.large_requests
    caller.server.on_large_request = gate.handle
    holder, waiting, refused = [world.send(caller, PUT, LARGE_PUT, SECOND) for _ in range(3)]
    assert not (holder or waiting) and "capped" in refused[0].trailers["ostraka-detail"]
    assert not gate.must_wait(caller, caller.server.flows.last)
    world.clock.pass_time(SECOND)
    caller.deliver()
    assert "capped" in waiting[0].trailers["ostraka-detail"]


def test_without_a_leader_the_waiting_writes_fail_together(world):
    caller = world.connect("a")
    for _ in range(50):
        world.send(caller, TXN, GUARDED)
        world.send(caller, PUT, LARGE_PUT)
    world.group.leader = 0
    world.clock.pass_time(MILLISECOND)
    assert caller.account.waiting > 50, "a short election must not flood the log"
    world.member.expire_calls(world.clock.time + world.member.leader_timeout)
    world.clock.pass_time(MILLISECOND)
    assert not caller.account.waiting


def test_waiting_calls_are_refused_when_their_memory_is_full(world, monkeypatch):
    monkeypatch.setattr("ostraka.server.rpc.admission.gate.MAX_HELD_BYTES", 10 * GUARDED.ByteSize())
    caller = world.connect("a")
    proposed_of(world, caller, GUARDED, 30)
    other = world.send(world.connect("b"), TXN, GUARDED)
    assert (caller.account.waiting, caller.account.refused) == (10, 12)
    world.run(SECOND)
    assert successes([other])


def test_abandoned_writes_stay_in_the_window_until_they_are_applied(world):
    for _ in range(40):
        world.send(world.connect("a"), TXN, GUARDED)
        world.engine.turn()
        world.callers.pop().server.lost("timed out")
    assert len(world.engine.proposed) == 2 * writes.WINDOW // writes.UNKNOWN_ESTIMATE
    world.run(MILLISECOND)
    assert not world.member.gates.window.used


def test_long_writes_wait_unparsed(world):
    proposed_of(
        world, world.connect("a"), etcd.TxnRequest(success=list(LOCK.success)[1:] * 100 + [LOCK.success[0]]), 30
    )
    assert [each.rpc.request is None for each in world.member.gates.waiting.calls].count(False) == 1


def test_a_cap_holds_for_a_burst_of_writes(world):
    world.host.accounts.set_caps({(ADDRESS, "a"): 0.1})
    caller = world.connect("a")
    calls = [world.send(caller, TXN, GUARDED) for _ in range(100)]
    world.run(3 * SECOND)
    assert 14 <= successes(calls) <= 24


def test_capped_reads_take_no_seats_of_other_callers(world):
    world.host.accounts.set_caps({(ADDRESS, "a"): 0.1})
    capped = world.connect("a")
    for number in range(10):
        world.send(capped, RANGE, distinct_list(number))
    world.run(SECOND // 4)
    assert capped.account.waiting and not world.member.gates.long_reads.node.used


def test_a_cap_slows_watches_without_losing_events(world):
    capped, other = world.connect("a"), world.connect("b")
    create = etcd.WatchRequest(create_request={"key": b"a"})
    slowed, free = capped.stream(WATCH, *[create] * 20), other.stream(WATCH, create)
    world.memory.on_row = None
    world.host.accounts.set_caps({(ADDRESS, "a"): 0.02})

    def send_slowly():
        world.clock.time += 5 * MILLISECOND

    capped.server.on_output = send_slowly  # Once for all events of a turn.
    for _ in range(100):
        world.send(other, PUT, SET)
        world.run(SECOND // 50)
    assert len(free.heard) == 101 and 5 * 20 < len(slowed.heard) < 15 * 20
    assert other.account.time < capped.account.time / 5
    get = world.send(capped, RANGE, GET)
    world.run(MAX_DEBT)
    assert successes([get])
    world.send(other, PUT, SET)
    world.send(capped, RANGE, GET)
    for _ in range(40):  # Even a caller that is always in debt gets its events.
        capped.account.charge(SECOND, world.clock.time)
        world.run(MAX_DEBT // 10)
    revisions = [event.kv.mod_revision for each in free.heard for event in each.events]
    for watch in range(20):
        events = [event for each in slowed.heard if each.watch_id == watch for event in each.events]
        assert [event.kv.mod_revision for event in events] == revisions


def with_large_values(world):
    world.execute(Txn((), tuple(Put(b"v%d" % number, bytes(5000)) for number in range(KEYS))))
    world.group.commit_table()
    return etcd.RangeRequest(key=b"v", range_end=b"w", serializable=True)


def test_a_list_is_answered_inside_the_loop_of_a_stream(world):
    ask, caller = with_large_values(world), world.connect("a")
    stream = caller.stream(f"{RANGE}Stream", ask)
    stream.call.half_close()
    stream.call.pause()
    caller.deliver()
    world.run(SCAN_TIME)
    calls = [world.send(caller, RANGE, each) for each in (LIST, ask)]
    for _ in range(5):
        world.run(SCAN_TIME)
    assert successes(calls) == 2 and backpressure.unread_bytes(caller.server)


@pytest.mark.medium
def test_many_paused_streams_delay_only_further_streams(world, monkeypatch):
    monkeypatch.setattr(backpressure, "MAX_UNREAD_PER_CONNECTION", 4 << 20)
    ask, caller, streams = with_large_values(world), world.connect("a"), []
    for _ in range(14):  # With 16, they would fill this client's window for the whole connection.
        streams.append(caller.stream(f"{RANGE}Stream", ask))
        streams[-1].call.half_close()
        streams[-1].call.pause()
    for _ in range(40):
        world.run(SCAN_TIME)
    assert backpressure.unread_bytes(caller.server) > 2 << 20
    call = world.send(caller, RANGE, LIST)
    world.run(2 * SCAN_TIME)
    assert successes([call]) and caller.account.waiting
    for stream in streams:
        stream.call.resume()
    for _ in range(100):
        world.run(SCAN_TIME)
    assert [stream.outcome.status for stream in streams] == [0] * len(streams)


def test_large_lists_that_end_together_are_not_refused(world, monkeypatch):
    monkeypatch.setattr(backpressure, "MAX_UNREAD_PER_CONNECTION", 6 << 20)
    ask, caller, calls = with_large_values(world), world.connect("a"), []
    for number in range(3):
        ask.limit = KEYS + number
        calls.append(world.send(caller, RANGE, ask))
    world.run(5 * SCAN_TIME)
    assert successes(calls) == 3


def test_waiting_calls_have_metrics(world):
    value = metrics_registry(world.member, Traffic(), Activity(world.member)).get_sample_value
    world.host.accounts.set_caps({(ADDRESS, "a"): 0.01})
    caller = world.connect("a")
    caller.account.charge(SECOND, world.clock.time)
    world.send(caller, PUT, SET, SECOND // 2)
    assert value("ostraka_calls_waiting") == 1
    world.run(SECOND // 2)
    assert (value("ostraka_calls_waiting"), value("ostraka_calls_refused_total")) == (0, 1)
    assert 0.45 < value("ostraka_calls_waited_seconds_total") < 0.5
