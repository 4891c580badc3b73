"""Locks and elections with a scripted group: one owner at a time, in the order of the requests."""

from __future__ import annotations

from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database import commands as c
from ostraka.errors import NotLeader, OutcomeUnknown
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.node.basics.health import Condition
from ostraka.server.services.locks import election
from ostraka.translation.locks import FENCING_TOKEN
from ostraka.translation.refusals import ENDED_BY_STALL
from ostraka.transport.http2.errors import Status
from tests.server.scripted import World
from tests.server.users import administer, enable

CAMPAIGN, PROCLAIM, LEADER, OBSERVE, RESIGN = (
    f"/v3electionpb.Election/{name}" for name in ("Campaign", "Proclaim", "Leader", "Observe", "Resign")
)
LOCK, UNLOCK = "/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock"
PUT, REVOKE = "/etcdserverpb.KV/Put", "/etcdserverpb.Lease/LeaseRevoke"


class Calls(World):
    """A world with the leases 1 to 9, and calls that may wait."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        for lease in range(1, 10):
            self.decided("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=lease, TTL=60))

    def ask(self, path: str, **fields: Any) -> list[Any]:
        """Send a call. The returned list gets its outcome later."""
        outcomes = self.call(path, METHODS[path].request(**fields))
        self.settle()
        return outcomes

    def reply(self, path: str, **fields: Any) -> Any:
        [outcome] = self.ask(path, **fields)
        assert outcome.status == 0, outcome
        return METHODS[path].response.FromString(outcome.body)

    def keys(self) -> list[bytes]:
        return [pair.key for pair in self.group.query(c.Range(b"\0", b"\0")).kvs]

    def do(self, command: c.Command) -> None:
        self.group.propose(Request(c.encode(command)), lambda reply, error: None)
        self.settle()


def ended(outcomes: list[Any]) -> tuple[int, str]:
    [outcome] = outcomes
    return outcome.status, outcome.message


def test_a_stalled_node_ends_waiting_calls_and_keeps_their_keys() -> None:
    """The caller may try again at another node. If its key were deleted late, two callers would own the lock."""
    world = Calls()
    world.reply(LOCK, name=b"l", lease=1)
    waiting, without_lease = world.ask(LOCK, name=b"l", lease=2), world.ask(LOCK, name=b"l")
    undecided = world.call(LOCK, METHODS[LOCK].request(name=b"l", lease=3))
    world.engine.turn()
    world.host.health.enter(Condition.STALLED)
    world.settle()
    assert {ended(each) for each in (waiting, without_lease, undecided)} == {ENDED_BY_STALL}
    assert world.keys() == [b"l/1", b"l/2", b"l/3"]


def test_a_lock_is_granted_in_the_order_of_the_requests() -> None:
    world = Calls()
    first = world.reply(LOCK, name=b"l", lease=1)
    assert (first.key, first.header.revision) == (b"l/1", 2)
    waiting = [world.ask(LOCK, name=b"l", lease=lease) for lease in (3, 2)]
    assert waiting == [[], []]
    world.reply(UNLOCK, key=first.key)
    assert len(waiting[0]) == 1 and waiting[1] == []
    second = METHODS[LOCK].response.FromString(waiting[0][0].body)
    assert (second.key, second.header.revision) == (b"l/3", 5)
    world.decided(REVOKE, etcd.LeaseRevokeRequest(ID=3))
    world.settle()
    assert METHODS[LOCK].response.FromString(waiting[1][0].body).key == b"l/2"


def test_the_work_of_a_waiter_does_not_grow_with_the_queue(monkeypatch) -> None:
    world, rows = World(), []
    root, scan = enable(world), world.group.table.scan
    monkeypatch.setattr(world.group.table, "scan", lambda *bounds: (rows.append(row) or row for row in scan(*bounds)))
    calls = []
    for _ in range(100):
        calls.append(world.call(LOCK, METHODS[LOCK].request(name=b"l"), token=root))
        world.settle()
    administer(world, "RoleAdd", root, name="other")
    for call in calls:
        world.settle()
        world.decided(
            UNLOCK, METHODS[UNLOCK].request(key=METHODS[LOCK].response.FromString(call[0].body).key), token=root
        )
    assert len(rows) < len(calls)


def test_a_key_of_a_million_slashes_does_not_block_observers_or_waiters() -> None:
    world = Calls()
    observing = world.stream(OBSERVE, METHODS[OBSERVE].request(name=b"/"))
    world.reply(LOCK, name=b"l", lease=1)
    world.ask(LOCK, name=b"l", lease=2)
    world.do(c.Put(b"/" * 1_000_000))
    assert len(observing.heard[0].kv.key) == 1_000_000


def test_fencing_tokens_increase() -> None:
    world = Calls()
    outcomes = [world.ask(LOCK, name=b"l", lease=lease) for lease in (1, 2)]
    world.reply(PUT, key=b"other")
    world.reply(UNLOCK, key=b"l/1")
    tokens = [int(outcome.trailers[FENCING_TOKEN]) for [outcome] in outcomes]
    assert tokens == [2, 3]
    assert ended(world.ask(LOCK, name=b"l", lease=2))[0] == 0, "a second request with the same lease gets the same lock"


def test_a_waiting_call_reacts_only_to_the_previous_key() -> None:
    world = Calls()
    world.reply(LOCK, name=b"l", lease=1)
    second, third = world.ask(LOCK, name=b"l", lease=2), world.ask(LOCK, name=b"l", lease=3)
    world.do(c.DeleteRange(b"l/2"))
    assert second == third == []
    world.reply(UNLOCK, key=b"l/1")
    assert ended(second) == (Status.UNKNOWN, "mutex: session is expired")
    assert ended(third)[0] == 0


def test_a_lock_without_a_lease_gets_one_of_a_minute() -> None:
    world = Calls()
    key = world.reply(LOCK, name=b"l").key
    lease = int(key.removeprefix(b"l/"), 16)
    life = world.decided("/etcdserverpb.Lease/LeaseTimeToLive", etcd.LeaseTimeToLiveRequest(ID=lease, keys=True))
    assert (life.grantedTTL, list(life.keys)) == (60, [key])


@pytest.mark.parametrize("lease", [0, 2])
def test_a_cancelled_lock_leaves_no_key_and_no_lease(lease: int) -> None:
    world = Calls()
    world.reply(LOCK, name=b"l", lease=1)
    outcomes: list[Any] = []
    request = METHODS[LOCK].request(name=b"l", lease=lease)
    call = world.client.unary(LOCK, request.SerializeToString(), outcomes.append, 0)
    world.deliver()
    world.settle()
    third = world.ask(LOCK, name=b"l", lease=3)
    assert len(world.keys()) == 3
    call.cancel()
    world.deliver()
    world.settle()
    assert world.keys() == [b"l/1", b"l/3"] and third == []
    assert len(world.group.query(c.ListLeases()).ids) == 9
    world.reply(UNLOCK, key=b"l/1")
    assert ended(third)[0] == 0


def test_a_lock_cancelled_before_its_key_exists_leaves_no_key() -> None:
    world = Calls()
    request = METHODS[LOCK].request(name=b"l", lease=1)
    call = world.client.unary(LOCK, request.SerializeToString(), lambda outcome: None, 0)
    world.deliver()
    call.cancel()
    world.deliver()
    world.settle()
    assert world.keys() == []


def test_a_lock_ends_at_its_deadline_and_leaves_no_key() -> None:
    world = Calls()
    world.reply(LOCK, name=b"l", lease=1)
    outcomes: list[Any] = []
    request = METHODS[LOCK].request(name=b"l", lease=2)
    world.client.unary(LOCK, request.SerializeToString(), outcomes.append, 0, deadline=SECOND)
    world.deliver()
    world.settle()
    world.server.expire(2 * SECOND)
    world.settle()
    assert ended(outcomes)[0] == Status.DEADLINE_EXCEEDED and world.keys() == [b"l/1"]


@pytest.mark.parametrize(
    ("path", "fields", "text"),
    [
        (LOCK, {"name": b"l", "lease": 99}, "etcdserver: requested lease not found"),
        (UNLOCK, {}, "etcdserver: key is not provided"),
        (CAMPAIGN, {"name": b"e", "lease": 99}, "etcdserver: requested lease not found"),
        (PROCLAIM, {"value": b"v"}, '"leader" field must be provided'),
        (RESIGN, {}, '"leader" field must be provided'),
        (PROCLAIM, {"leader": {"key": b"e/1", "rev": 7, "lease": 1}}, "election: not leader"),
        (PROCLAIM, {"leader": {"name": b"e"}}, "etcdserver: key is not provided"),
        (RESIGN, {"leader": {"name": b"e"}}, "etcdserver: key is not provided"),
        (LEADER, {"name": b"e"}, "election: no leader"),
    ],
)
def test_a_wrong_request_ends_as_in_etcd(path: str, fields: dict[str, Any], text: str) -> None:
    assert ended(Calls().ask(path, **fields)) == (Status.UNKNOWN, text)


def test_a_too_large_value_is_refused() -> None:
    world = Calls()
    big = bytes(world.member.max_request_bytes + 1)
    leader = {"key": b"e/1", "rev": 7, "lease": 1}
    for outcomes in (world.ask(CAMPAIGN, name=b"e", value=big), world.ask(PROCLAIM, leader=leader, value=big)):
        assert ended(outcomes) == (Status.INVALID_ARGUMENT, "etcdserver: request is too large")


@pytest.mark.parametrize(("acquire", "release", "field"), [(LOCK, UNLOCK, "key"), (CAMPAIGN, RESIGN, "leader")])
def test_a_name_is_refused_if_its_owner_could_not_release_it(acquire: str, release: str, field: str) -> None:
    world, lease, statuses = Calls(max_request_bytes=1000), -(2**63), set()
    world.do(c.LeaseGrant(lease, 60))
    for size in range(400, 1100, 5):
        [outcome] = world.ask(acquire, name=bytes(size), lease=lease)
        statuses.add(outcome.status)
        if outcome.status == Status.OK:
            world.reply(release, **{field: getattr(METHODS[acquire].response.FromString(outcome.body), field)})
        assert world.keys() == []
    assert statuses == {Status.OK, Status.INVALID_ARGUMENT}


@pytest.mark.parametrize("error", [NotLeader("nobody"), OutcomeUnknown("lost")])
def test_without_a_leader_a_lock_is_unavailable(error: Any) -> None:
    world = Calls()
    outcomes = world.call(LOCK, METHODS[LOCK].request(name=b"l", lease=1))
    world.engine.refuse(error)
    world.settle()
    assert ended(outcomes)[0] == Status.UNAVAILABLE


def test_a_lagging_member_does_not_grant_a_lost_lock() -> None:
    """The member sees that the previous key was deleted. A linearizable read shows that its own key is gone, too."""
    world = Calls()
    world.reply(LOCK, name=b"l", lease=1)
    second = world.ask(LOCK, name=b"l", lease=2)
    world.group.propose(Request(c.encode(c.DeleteRange(b"l/1"))), lambda reply, error: None)
    world.engine.decide()
    world.clock.turn()
    assert second == [] and len(world.engine.reads) == 1
    world.group.propose(Request(c.encode(c.LeaseRevoke(2))), lambda reply, error: None)
    world.settle()
    assert ended(second) == (Status.UNKNOWN, "mutex: session is expired")


def test_a_waiting_call_notices_an_installed_snapshot() -> None:
    world = Calls()
    world.reply(LOCK, name=b"l", lease=1)
    second = world.ask(LOCK, name=b"l", lease=2)
    observers, world.group.observers = world.group.observers, []
    world.do(c.DeleteRange(b"l/1"))
    assert second == []
    world.group.observers = observers
    for installed in world.group.on_installed:
        installed()
    world.settle()
    assert ended(second)[0] == 0


def test_waiting_calls_end_with_the_member() -> None:
    world = Calls()
    world.reply(LOCK, name=b"l", lease=1)
    second = world.ask(LOCK, name=b"l", lease=2)
    observer = world.stream(OBSERVE, METHODS[OBSERVE].request(name=b"e"))
    world.settle()
    world.member.stop()
    world.deliver()
    assert ended(second) == (Status.UNAVAILABLE, "etcdserver: server stopped")
    assert observer.outcome is not None and observer.outcome.message == "etcdserver: server stopped"


def test_an_election_goes_from_campaign_to_resignation() -> None:
    world = Calls()
    first = world.reply(CAMPAIGN, name=b"e", lease=1, value=b"one")
    leader = first.leader
    assert (leader.name, leader.key, leader.rev, leader.lease, first.header.revision) == (b"e", b"e/1", 2, 1, 2)
    second = world.ask(CAMPAIGN, name=b"e", lease=2, value=b"two")
    assert world.reply(LEADER, name=b"e").kv.value == b"one"
    assert world.reply(PROCLAIM, leader=leader, value=b"uno").header.revision == 4
    assert world.reply(LEADER, name=b"e").kv.value == b"uno"
    assert second == []
    assert world.reply(RESIGN, leader=leader).header.revision == 5
    elected = METHODS[CAMPAIGN].response.FromString(second[0].body)
    assert (elected.leader.rev, elected.header.revision) == (3, 3) == (int(second[0].trailers[FENCING_TOKEN]), 3)
    assert ended(world.ask(PROCLAIM, leader=leader, value=b"late")) == (Status.UNKNOWN, "election: not leader")
    assert world.reply(RESIGN, leader=leader).header.revision == 5
    assert world.reply(LEADER, name=b"e").kv.value == b"two"


def test_a_second_campaign_proclaims_its_value() -> None:
    world = Calls()
    world.reply(CAMPAIGN, name=b"e", lease=1, value=b"one")
    again = world.reply(CAMPAIGN, name=b"e", lease=1, value=b"uno")
    assert (again.leader.rev, again.header.revision) == (2, 2)
    assert (world.reply(LEADER, name=b"e").kv.value, world.reply(LEADER, name=b"e").kv.lease) == (b"uno", 1)


def test_a_proclaim_without_a_lease_keeps_the_lease() -> None:
    world = Calls()
    leader = world.reply(CAMPAIGN, name=b"e", lease=1, value=b"one").leader
    leader.lease = 0
    world.reply(PROCLAIM, leader=leader, value=b"uno")
    assert world.reply(LEADER, name=b"e").kv.lease == 1


def told(stream: Any) -> list[tuple[bytes, int]]:
    return [(each.kv.value, each.header.revision) for each in stream.heard]


def test_an_observer_gets_each_leader_and_each_value() -> None:
    world = Calls()
    stream = world.stream(OBSERVE, METHODS[OBSERVE].request(name=b"e"))
    world.settle()
    assert not stream.heard
    one = world.reply(CAMPAIGN, name=b"e", lease=1, value=b"one").leader
    world.ask(CAMPAIGN, name=b"e", lease=2, value=b"two")
    world.reply(PUT, key=b"elsewhere")
    world.reply(PROCLAIM, leader=one, value=b"uno")
    world.reply(RESIGN, leader=one)
    world.do(c.LeaseRevoke(2))
    world.reply(CAMPAIGN, name=b"e", lease=3, value=b"three")
    assert told(stream) == [(b"one", 2), (b"uno", 5), (b"two", 6), (b"three", 8)]
    late = world.stream(OBSERVE, METHODS[OBSERVE].request(name=b"e"))
    world.settle()
    assert told(late) == [(b"three", 8)]
    late.call.cancel()
    stream.call.cancel()
    world.deliver()
    world.do(c.DeleteRange(b"e/3"))
    assert world.member.method_stats[OBSERVE].handled[Status.CANCELLED] == 2


def test_an_observer_notices_a_new_leader_in_one_transaction() -> None:
    world = Calls()
    world.reply(CAMPAIGN, name=b"e/x", lease=1, value=b"one")
    stream = world.stream(OBSERVE, METHODS[OBSERVE].request(name=b"e/x"))
    world.settle()
    world.do(c.Txn((), (c.DeleteRange(b"e/x/1"), c.Put(b"e/x/2", b"two", 2))))
    assert told(stream) == [(b"one", 2), (b"two", 3)]


def test_an_observer_that_does_not_read_gets_only_the_latest_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(election, "MAX_UNREAD_BYTES", -1)
    world = Calls()
    stream = world.stream(OBSERVE, METHODS[OBSERVE].request(name=b"e"))
    world.settle()
    leader = world.reply(CAMPAIGN, name=b"e", lease=1, value=b"one").leader
    world.reply(PROCLAIM, leader=leader, value=b"uno")
    assert not stream.heard
    monkeypatch.setattr(election, "MAX_UNREAD_BYTES", 1 << 20)
    world.do(c.Put(b"e/9", b"any change"))
    assert told(stream) == [(b"uno", 4)]


def test_an_observer_notices_an_installed_snapshot() -> None:
    world = Calls()
    stream = world.stream(OBSERVE, METHODS[OBSERVE].request(name=b"e"))
    world.settle()
    observers, world.group.observers = world.group.observers, []
    world.reply(CAMPAIGN, name=b"e", lease=1, value=b"one")
    world.group.observers = observers
    for _ in range(2):
        for installed in world.group.on_installed:
            installed()
    world.deliver()
    assert told(stream) == [(b"one", 2)]


def test_wrong_observe_requests_are_refused() -> None:
    world = Calls()
    stream = world.stream(OBSERVE)
    stream.call.half_close()
    world.deliver()
    assert stream.outcome is not None and stream.outcome.status == Status.INTERNAL
    wrong = world.stream(OBSERVE)
    wrong.call.send(b"\x0a\xff")
    world.deliver()
    assert wrong.outcome is not None and wrong.outcome.status == Status.INTERNAL
    refused = world.stream(OBSERVE, METHODS[OBSERVE].request(name=b"e"))
    world.engine.refuse(NotLeader("nobody"))
    world.deliver()
    assert refused.outcome is not None and refused.outcome.message == "etcdserver: no leader"
