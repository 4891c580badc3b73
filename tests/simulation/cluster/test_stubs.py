"""Members with and without stubs have the same rows and hashes, and take snapshots from each other."""

import asyncio

import pytest

from ostraka.client import AsyncClient
from ostraka.consensus.engines import ENGINES
from ostraka.database.mvcc import is_stub
from ostraka.model.engine import Settings
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.client_process import ClientProcess
from ostraka.simulation.cluster.recoverability import Damage
from ostraka.simulation.cluster.world import World
from ostraka.simulation.workloads.programs import Programs
from ostraka.storage.table.memory_store import MemoryStore
from tests.costs.requests import Data

pytestmark = pytest.mark.slow


KEYS = "aemz"


def stubs(member):
    return sum(is_stub(row) for _, row in member.store.items(b"g", b"h", False))


@pytest.mark.parametrize("sources_have_stubs", [True, False])
@pytest.mark.parametrize(("engine", "keyspace"), [("raft", ""), ("multipaxos", ""), ("pbft", ""), ("raft", "sharded")])
def test_a_member_of_the_other_layout_agrees_after_a_snapshot(engine, keyspace, sources_have_stubs, monkeypatch):
    nodes, settings = 4 if engine == "pbft" else 3, Settings(tail=1, compact_every=1, checkpoint_every=8)
    world = World(1, consensus=ENGINES[engine], nodes=nodes, faults=[], workload=Programs, settings=settings)
    first, last, allows = world.members[1], world.members[nodes], MemoryStore.allows_stubs
    monkeypatch.setattr(
        MemoryStore, "allows_stubs", lambda store: allows(store) and (store is last.store) != sources_have_stubs
    )

    async def program():
        async with AsyncClient("n1:2379") as admin, AsyncClient("n1:2379", keyspace=keyspace) as client:
            if keyspace:
                await Data(admin, 0).call("Keyspaces/Create", name=keyspace, sharded=True, data_groups=1)
            for number in range(60):
                done = await client.put(KEYS[number % 4], b"%d" % number * 3000)
            await client.compact(done.revision)
            await asyncio.sleep(10)
            world.damage_limits.record(nodes, Damage.TABLE)
            last.crash()
            last.store_is_damaged = True
            world.boot(nodes)
            await asyncio.sleep(5)
            await client.put("a", bytes(3000))
            await asyncio.sleep(1)
            async with AsyncClient(f"n{nodes}:2379") as other:
                assert len({(await Data(each, 0).call("Maintenance/HashKV")).hash for each in (admin, other)}) == 1

    for node in world.members:
        world.boot(node)
    world.run_for(5 * SECOND)
    ended = []
    ClientProcess(world, world.rng("client"), world.workload._ports.get).start(program(), ended.append)
    assert world.run_until(lambda: ended, 100 * SECOND) and ended == [None]
    assert last.host.metrics.snapshots_installed
    # A snapshot keeps the layout of its source, unless it is certified. One key was written after it.
    if engine == "pbft":
        assert (stubs(first), stubs(last)) == ((4, 0) if sources_have_stubs else (0, 4))
    else:
        assert (stubs(first), stubs(last)) == ((4, 3) if sources_have_stubs else (0, 1))
    data = max(first.host.groups)
    rows = [list(each.host.groups[data].pin().scan(b"c", b"l")) for each in (first, last)]
    assert rows[0] == rows[1] and len(rows[0]) > 2 * len(KEYS)
