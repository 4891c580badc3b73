"""A removed member has eight seconds to end. They begin with its removal, if that is decided after the faults."""

from functools import partial

import pytest

from ostraka.model.engine import Settings
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members
from ostraka.node.links import Links
from ostraka.simulation.cluster.world import World
from ostraka.simulation.workloads.registers import Registers

pytestmark = pytest.mark.slow

LATE = "a delay: a member was removed after the faults"


def light_load(world, rng):
    return Registers(world, rng, clients=3, keys=1, size=10, pause=SECOND // 4)


@pytest.fixture
def end_faults(monkeypatch):
    """Ends the faults. Removes a follower then, and one every four seconds. Each needs the given seconds to end."""
    world = World(1, nodes=5, faults=[], workload=light_load, settings=Settings())
    world.start()
    world.wait_until(lambda: any(map(world.leads, world.nodes)), "elections have ended")
    world.run_for(SECOND)
    *followers, leader = sorted(world.nodes, key=world.leads)
    leave, delays = Links.leave, {}

    def leave_slowly(links):
        clock = links._host.clock
        clock.call_at(clock.now() + delays[links._identity.member], partial(leave, links))

    def remove(node):
        staying = Members(tuple(other for other in world.member_churn.members.voters if other != node))
        member = world.members[leader]
        member.post(partial(member.group.change_members, staying, lambda error: None))

    def run(*seconds):
        for number, (node, needed) in enumerate(zip(followers, seconds, strict=False)):
            delays[node] = needed * SECOND
            world.at(world.now + 4 * number * SECOND, partial(remove, node))
        world.wait_until(lambda: bool(world.member_churn.removed), "changes are decided")
        world._end_faults()
        return world

    monkeypatch.setattr(Links, "leave", leave_slowly)
    return run


@pytest.mark.parametrize(("seconds", "delays"), [((7,), 0), ((5, 3), 0), ((5, 7), 1), ((7, 7, 7), 2)])
def test_each_member_has_its_own_time(end_faults, seconds, delays):
    world = end_faults(*seconds)
    assert world.counts["a removed member that ended"] == len(seconds)
    assert world.counts[LATE] == delays


@pytest.mark.parametrize("seconds", [(9,), (9, 1), (9, 7), (5, 9), (7, 9, 7), (7, 7, 9)])
def test_a_member_that_takes_longer_is_a_failure(end_faults, seconds):
    with pytest.raises(AssertionError, match="not all removed nodes have ended"):
        end_faults(*seconds)
