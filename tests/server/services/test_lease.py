"""The Lease service with a scripted group: etcd's replies, and all outcomes of a stream."""

from __future__ import annotations

from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.errors import NotLeader, OutcomeUnknown, StorageError
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.server.services.leases import renewals as lease_renewals
from ostraka.server.services.leases import service as lease
from ostraka.server.services.leases.renewals import RETRY_INTERVAL
from ostraka.transport.http2.errors import Status
from tests.server.scripted import LEADER_TIMEOUT, REQUEST_TIMEOUT, World

GRANT, REVOKE, KEEP_ALIVE, TIME_TO_LIVE, LEASES = (
    f"/etcdserverpb.Lease/Lease{name}" for name in ("Grant", "Revoke", "KeepAlive", "TimeToLive", "Leases")
)
PUT = "/etcdserverpb.KV/Put"
NO_LEADER = (Status.UNAVAILABLE, "etcdserver: no leader")


def keep(lease: int) -> Any:
    return etcd.LeaseKeepAliveRequest(ID=lease)


def granted(world: World, lease: int = 7, ttl: int = 60) -> Any:
    return world.decided(GRANT, etcd.LeaseGrantRequest(ID=lease, TTL=ttl))


def test_a_lease_is_granted_renewed_and_revoked() -> None:
    world = World()
    assert (granted(world).ID, granted(world, 8, -1).TTL) == (7, 2), (
        "the minimal TTL is one and a half election timeouts"
    )
    world.decided(PUT, etcd.PutRequest(key=b"b", lease=7))
    world.decided(PUT, etcd.PutRequest(key=b"a", lease=7))
    world.clock.time = SECOND // 2
    reply = world.decided(TIME_TO_LIVE, etcd.LeaseTimeToLiveRequest(ID=7, keys=True))
    assert (reply.ID, reply.TTL, reply.grantedTTL, list(reply.keys)) == (7, 59, 60, [b"a", b"b"])
    assert [each.ID for each in world.decided(LEASES, b"").leases] == [8, 7]
    assert world.decided(REVOKE, etcd.LeaseRevokeRequest(ID=7)).header.revision == 4
    assert world.refused(REVOKE, etcd.LeaseRevokeRequest(ID=7)) == (
        Status.NOT_FOUND,
        "etcdserver: requested lease not found",
    )
    reply = world.decided(TIME_TO_LIVE, etcd.LeaseTimeToLiveRequest(ID=7))
    assert (reply.ID, reply.TTL, reply.grantedTTL, reply.header.revision) == (7, -1, 0, 4)


def test_a_lease_without_an_id_gets_a_random_one() -> None:
    world = World()
    ids = {granted(world, 0).ID for _ in range(20)}
    assert len(ids) == 20 and all(0 < each < 1 << 63 for each in ids)


@pytest.mark.parametrize(
    ("lease", "ttl", "refusal"),
    [
        (7, 5, (Status.FAILED_PRECONDITION, "etcdserver: lease already exists")),
        (8, 9_000_000_001, (Status.OUT_OF_RANGE, "etcdserver: too large lease TTL")),
    ],
)
def test_wrong_lease_requests_are_refused(lease: int, ttl: int, refusal: tuple[int, str]) -> None:
    world = World()
    granted(world)
    assert world.refused(GRANT, etcd.LeaseGrantRequest(ID=lease, TTL=ttl)) == refusal


def test_keep_alives_of_one_turn_share_a_command() -> None:
    world = World()
    granted(world)
    granted(world, 8, 30)
    world.decided(PUT, etcd.PutRequest(key=b"k"))
    stream = world.stream(KEEP_ALIVE, keep(7), keep(9), keep(8), keep(7), keep(0))
    assert not world.engine.proposed
    world.clock.turn()
    [(request, _)] = world.engine.proposed
    assert c.decode_command(request.payload) == c.LeaseRenew((7, 9, 8, 0))
    world.settle()
    assert sorted((each.ID, each.TTL) for each in stream.heard) == [(0, 0), (7, 60), (7, 60), (8, 30), (9, 0)]
    assert {each.header.revision for each in stream.heard} == {2}
    assert stream.outcome is None


def test_keep_alives_during_a_command_share_the_next_one() -> None:
    world = World()
    granted(world)
    stream = world.stream(KEEP_ALIVE, keep(7))
    world.clock.turn()
    for _ in range(3):
        stream.call.send(keep(7).SerializeToString())
        world.deliver()
        world.clock.turn()
    assert len(world.engine.proposed) == 1
    world.engine.decide()
    assert len(world.engine.proposed) == 1
    world.settle()
    assert [each.TTL for each in stream.heard] == [60] * 4


def test_the_leases_of_one_command_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease_renewals, "MAX_LEASES_PER_COMMAND", 2)
    world = World()
    stream = world.stream(KEEP_ALIVE, *map(keep, range(5)))
    world.clock.turn()
    sizes = []
    while world.engine.proposed:
        [(request, _)] = world.engine.proposed
        sizes.append(len(c.decode_command(request.payload).ids))  # type: ignore[attr-defined]
        world.engine.decide()
    world.deliver()
    assert sizes == [2, 2, 1] and len(stream.heard) == 5


@pytest.mark.parametrize("error", [OutcomeUnknown("lost"), NotLeader("nobody")])
def test_a_keep_alive_is_retried_after_a_change_of_leader(error: Any) -> None:
    """The renewal may have been executed. Repeating it does no harm, and no client notices it."""
    world = World()
    granted(world)
    stream = world.stream(KEEP_ALIVE, keep(7))
    world.clock.turn()
    world.engine.refuse(error)
    world.clock.turn()
    assert not world.engine.proposed
    world.clock.time += RETRY_INTERVAL
    stream.call.send(keep(7).SerializeToString())
    world.deliver()
    world.clock.turn()
    world.settle()
    assert [each.TTL for each in stream.heard] == [60, 60] and stream.outcome is None


def test_without_a_leader_keep_alives_end_as_in_etcd() -> None:
    world = World()
    stream = world.stream(KEEP_ALIVE, keep(7))
    while stream.outcome is None:
        world.clock.turn()
        world.engine.refuse(NotLeader("nobody"))
        world.clock.time += RETRY_INTERVAL
        world.deliver()
    assert (stream.outcome.status, stream.outcome.message) == NO_LEADER
    assert REQUEST_TIMEOUT <= world.clock.time < REQUEST_TIMEOUT + 3 * RETRY_INTERVAL
    world.clock.turn()
    assert not world.engine.proposed


def test_a_failed_member_does_not_retry() -> None:
    world = World()
    stream = world.stream(KEEP_ALIVE, keep(7))
    world.clock.turn()
    world.host.failed = StorageError("broken")
    world.engine.refuse(OutcomeUnknown("the disk failed"))
    world.deliver()
    assert stream.outcome is not None and stream.outcome.status == Status.UNAVAILABLE


def test_too_many_keep_alives_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease_renewals, "MAX_WAITING_KEEP_ALIVES", 3)
    world = World()
    stream, other = world.stream(KEEP_ALIVE, keep(7), keep(7), keep(8)), world.stream(KEEP_ALIVE, keep(9))
    assert other.outcome is not None
    assert (other.outcome.status, other.outcome.message) == (
        Status.RESOURCE_EXHAUSTED,
        "etcdserver: too many requests",
    )
    world.settle()
    assert len(stream.heard) == 3
    again = world.stream(KEEP_ALIVE, keep(9))
    world.settle()
    assert len(again.heard) == 1


def test_pending_keep_alives_of_a_client_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease, "MAX_PENDING_KEEP_ALIVES", 2)
    world = World()
    stream = world.stream(KEEP_ALIVE, *[keep(7)] * 5)
    world.clock.turn()
    assert world.engine.proposed and not stream.heard
    world.settle()
    assert len(stream.heard) == 5


def test_a_stream_ends_after_its_last_reply() -> None:
    world = World()
    stream = world.stream(KEEP_ALIVE, keep(7))
    stream.call.half_close()
    world.deliver()
    assert stream.outcome is None
    world.settle()
    assert len(stream.heard) == 1 and stream.outcome is not None and stream.outcome.status == Status.OK
    silent = world.stream(KEEP_ALIVE)
    silent.call.half_close()
    world.deliver()
    assert silent.outcome is not None and silent.outcome.status == Status.OK


def test_a_cancelled_stream_gets_no_reply() -> None:
    world = World()
    stream = world.stream(KEEP_ALIVE, keep(7))
    stream.call.cancel()
    world.deliver()
    world.settle()
    assert not stream.heard and not world.server.closed
    assert world.member.method_stats[KEEP_ALIVE].handled[Status.CANCELLED] == 1


def test_streams_end_with_the_member_or_with_the_leader_that_they_require() -> None:
    world = World()
    plain, wants = world.stream(KEEP_ALIVE), world.stream(KEEP_ALIVE, hasleader="true")
    world.group.leader = 0
    world.member.expire_calls(LEADER_TIMEOUT)
    world.deliver()
    assert plain.outcome is None
    assert wants.outcome is not None and (wants.outcome.status, wants.outcome.message) == NO_LEADER
    refused = world.stream(KEEP_ALIVE, hasleader="true")
    assert refused.outcome is not None and (refused.outcome.status, refused.outcome.message) == NO_LEADER
    world.member.stop()
    world.deliver()
    assert plain.outcome is not None and plain.outcome.message == "etcdserver: server stopped"


def test_an_invalid_message_ends_the_stream() -> None:
    world = World()
    stream = world.stream(KEEP_ALIVE)
    stream.call.send(b"\x08")
    world.deliver()
    assert stream.outcome is not None and stream.outcome.status == Status.INTERNAL


def test_a_later_keep_alive_does_not_overtake_a_retry() -> None:
    """A keep-alive that arrives before a retry waits for it, and is not lost."""
    world = World()
    first = world.stream(KEEP_ALIVE, keep(7))
    world.clock.turn()
    world.engine.refuse(OutcomeUnknown("lost"))
    second = world.stream(KEEP_ALIVE, keep(8))
    world.clock.turn()
    assert not world.engine.proposed
    world.clock.time += RETRY_INTERVAL + MILLISECOND
    world.clock.turn()
    world.settle()
    assert len(first.heard) == len(second.heard) == 1


@pytest.mark.parametrize(("age", "waits"), [(SECOND // 10, False), (SECOND, True), (3 * SECOND, False)])
def test_only_regular_keep_alives_wait_for_others_at_a_busy_member(age: int, waits: bool) -> None:
    world = World()
    granted(world, ttl=5)
    stream = world.stream(KEEP_ALIVE, keep(7))
    world.settle()
    world.clock.time += age
    world.member.served.default.renewals.renew(8, lambda *_: None)
    world.clock.turn()
    world.engine.decide()
    stream.call.send(keep(7).SerializeToString())
    world.deliver()
    world.clock.turn()
    assert bool(world.engine.proposed) != waits
    world.clock.advance(world.clock.time + lease_renewals.COMMAND_INTERVAL)
    world.settle()
    assert [each.TTL for each in stream.heard] == [5, 5]
