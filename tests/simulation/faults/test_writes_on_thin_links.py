"""A burst of writes waits before a thin link, so the member's other programs can renew their leases."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.pbft import PBFT
from ostraka.consensus.raft import RAFT
from ostraka.model.ids import SECOND
from ostraka.simulation.workloads.mix.plain_calls import PlainCall
from ostraka.simulation.workloads.programs import ClientPort
from tests.simulation.faults.thin_links import MB, ThinLinks

pytestmark = pytest.mark.medium


PUT = "/etcdserverpb.KV/Put"
LEASE = 7
TTL = 5  # Seconds. Clients renew after a third of it.


class Bulk(PlainCall):
    address = "bulk"


class Programs:
    """Two programs at one member. One has a lease, and the other sends a burst."""

    def __init__(self, world, node, keyspace=""):
        member = world.members[node]
        self.world = world
        self.port = ClientPort(world, node, member.host, member.group)
        self.metadata = []
        if keyspace:
            self.call("/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name=keyspace, sharded=True))
            world.run_for(3 * SECOND)
            self.metadata = [(KEYSPACE, keyspace)]
        self.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=LEASE, TTL=TTL))

    def call(self, path, request):
        call = PlainCall(self.world, self.port, path, request, self.metadata)
        assert self.world.run_until(lambda: call.replies or call.outcome, TTL * SECOND * 2 // 3), f"{path} is late"
        assert call.replies, call.outcome
        call.close()
        return call.replies[0]

    def burst(self, count, size):
        """Send puts at once, while the other program renews and puts. Returns the seconds until all have succeeded."""
        world, began = self.world, self.world.now
        requests = [etcd.PutRequest(key=b"%d" % number, value=bytes(size)) for number in range(count)]
        puts = [Bulk(world, self.port, PUT, each, self.metadata) for each in requests]
        world.run_for(SECOND // 10)
        while not all(each.outcome for each in puts):
            assert self.call("/etcdserverpb.Lease/LeaseKeepAlive", etcd.LeaseKeepAliveRequest(ID=LEASE)).TTL == TTL
            self.call(PUT, etcd.PutRequest(key=b"other", value=bytes(2000)))
            world.run_for(SECOND // 10)
        assert [each.outcome for each in puts if not each.replies] == []
        return (world.now - began) / SECOND


@pytest.mark.parametrize(
    ("consensus", "role", "keyspace", "count", "size"),
    [
        (RAFT, "follower", "", 40, 250_000),
        (RAFT, "follower", "", 300, 15_000),
        (RAFT, "leader", "", 20, 250_000),
        (RAFT, "follower", "sharded", 20, 250_000),
        (MULTIPAXOS, "follower", "", 20, 250_000),
        (PBFT, "follower", "", 20, 250_000),
    ],
    ids=lambda each: getattr(each, "name", None),
)
def test_a_burst_fills_a_thin_link_and_costs_no_lease(consensus, role, keyspace, count, size):
    world = ThinLinks(consensus)
    node = getattr(world, role)
    programs = Programs(world, node, keyspace)
    world.narrow(world.links_of(node), MB, 20)
    slowdown = 2.2 if consensus.signs else 1.25  # PBFT sends a slow batch again.
    assert programs.burst(count, size) < slowdown * count * size / MB


def test_a_burst_fills_a_long_and_fast_link():
    world = ThinLinks(RAFT)
    programs = Programs(world, world.follower)
    world.narrow(world.links_of(world.follower), 100 * MB, 150)
    assert programs.burst(40, 250_000) < 1.5
