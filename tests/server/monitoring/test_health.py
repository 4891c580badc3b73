"""The health of a node: its measurement, the quarantine, and the answers of a stalled node."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.api.services import DEGRADED
from ostraka.client.connections.outcomes import error_of, is_retryable
from ostraka.errors import NotExecuted
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node.basics.health import MAX_QUARANTINE, MIN_QUARANTINE, Condition, NodeHealth
from ostraka.server.connections.probes import Probes
from ostraka.server.monitoring.delays import Delays, Reading
from ostraka.translation.refusals import ENDED_BY_STALL, STALLED, TIMED_OUT
from tests.server.scripted import World

PUT = "/etcdserverpb.KV/Put"


def measured(*phases):
    """Each phase has a number of ticks, and their delays of the loop and of the disk in ms. "busy" may follow."""
    delays, now = Delays(SECOND), 0
    for ticks, loop, disk, *busy in phases:
        for _ in range(ticks):
            lasted = (100 + loop) * MILLISECOND
            now += lasted
            delays.add(Reading(now, lasted, loop * MILLISECOND, bool(busy), disk * MILLISECOND))
    return tuple(each // MILLISECOND for each in (delays.of_process(), delays.of_disk(), delays.admitted()))


@pytest.mark.parametrize(
    ("phases", "process_disk_admitted"),
    [
        ([(50, 1, 2), (1, 800, 2), (3, 1, 2)], (1, 0, 2)),  # One pause.
        ([(50, 1, 2), (1, 3000, 3000), (3, 1, 2)], (3000, 0, 3000)),  # A long one, with a sync under way.
        ([(50, 0, 2), (8, 0, 300)], (0, 2, 2)),  # A few slow syncs.
        ([(50, 0, 2), (12, 0, 300)], (0, 2, 300)),  # A node admits a delay before it is proven,
        ([(50, 0, 2), (15, 0, 300)], (0, 300, 300)),
        ([(50, 0, 300), (30, 0, 2)], (0, 2, 300)),  # and for longer.
        ([(50, 200, 400, "busy")], (0, 0, 400)),  # A loop under load also notices its syncs late.
        ([(50, 20, 800, "busy")], (0, 800, 800)),
    ],
)
def test_only_a_lasting_delay_counts_that_the_own_load_does_not_explain(phases, process_disk_admitted):
    assert measured(*phases) == process_disk_admitted


def test_each_relapse_doubles_the_quarantine_until_a_node_has_been_well_for_long():
    health, now = NodeHealth(), 0

    def quarantine():
        nonlocal now
        health.avoid(1, now - SECOND)
        health.avoid(1, now)  # The same sickness.
        began = now
        while health.avoided:
            now += SECOND
            health.end_quarantines(now)
        now += SECOND
        return (now - SECOND - began) // MIN_QUARANTINE

    assert [quarantine() for _ in range(8)] == [1, 2, 4, 8, 16, 32, 64, 64]
    now += MAX_QUARANTINE
    assert quarantine() == 1


def test_a_stalled_node_refuses_calls_and_ends_those_that_wait():
    world = World()
    watch = world.stream("/etcdserverpb.Watch/Watch", etcd.WatchRequest(create_request={"key": b"k"}))
    health = world.stream("/grpc.health.v1.Health/Watch", etcd.HealthCheckRequest())
    waiting = world.call(PUT, etcd.PutRequest(key=b"early"))
    world.host.health.enter(Condition.SLOW_DISK)
    world.member.expire_calls(0)
    world.deliver()
    assert not waiting and watch.outcome is None

    world.host.health.enter(Condition.STALLED)
    world.member.expire_calls(0)
    [put] = world.call(PUT, etcd.PutRequest(key=b"late"))
    [get] = world.call("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"k"))
    ends = [(each.status, each.message) for each in (*waiting, watch.outcome, put, get)]
    assert ends == [TIMED_OUT, ENDED_BY_STALL, STALLED, STALLED]
    error = error_of("n1", put, writes=True)
    assert type(error) is NotExecuted and is_retryable(error) and "the disk of this node has stalled" in str(error)
    assert not isinstance(error_of("n1", waiting[0], writes=True), NotExecuted)
    assert world.call("/etcdserverpb.Maintenance/Status", etcd.StatusRequest())[0].status == 0

    world.host.health.enter(Condition.HEALTHY)
    world.decided(PUT, etcd.PutRequest(key=b"again"))
    kinds = etcd.HealthCheckResponse
    assert [each.status for each in health.heard] == [kinds.SERVING, kinds.NOT_SERVING, kinds.SERVING]


def test_a_node_in_quarantine_says_so_to_the_probes_of_clients():
    world, path = World(), "/etcdserverpb.Cluster/MemberList"
    assert DEGRADED not in world.call(path, etcd.MemberListRequest())[0].trailers
    world.host.health.avoid(world.member.id, 0)
    assert DEGRADED in world.call(path, etcd.MemberListRequest())[0].trailers


@pytest.mark.parametrize("path", ["/livez", "/readyz", "/health"])
async def test_the_probes_of_a_stalled_node_fail_at_once(path):
    world = World()
    world.host.health.enter(Condition.STALLED)
    status, text = await Probes(world.member).respond(path, "")
    assert status == 503 and "the disk of this node has stalled" in text
