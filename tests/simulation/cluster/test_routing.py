"""The simulator's clients route their calls, also by outdated hints."""

import pytest

from ostraka.client.connections.routing import Routing
from ostraka.sharding.routing import owner_of
from ostraka.simulation.cluster.world import World

pytestmark = pytest.mark.slow


def test_clients_call_present_and_former_owners(monkeypatch):
    unseen, owners = {"present", "former"}, Routing.owners

    def observed(routing, key, writes):
        found = owners(routing, key, writes)
        for endpoint in found:
            keyspaces = world.members[int(endpoint.address.host[1:])].keyspaces
            keyspace = keyspaces and keyspaces.get("one")
            if keyspace and (ranges := keyspace.ledger.last_snapshot().ranges):
                unseen.discard("present" if owner_of(ranges, key) in keyspace.groups else "former")
        return found

    monkeypatch.setattr(Routing, "owners", observed)
    for seed in range(200):
        world = World(seed, workload="mix", nodes=3, data_nodes=2)
        if len(world.workload._sharded) == 1 and world.workload._buckets is None:
            world.run()
        if not unseen:
            break
    assert not unseen
