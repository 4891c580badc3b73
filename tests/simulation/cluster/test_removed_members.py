"""A removed member that leads a placed group gives its replica away and ends, whichever nodes are in quarantine."""

from functools import partial

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.database import commands as c
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Members, Request
from ostraka.simulation.cluster.world import World
from ostraka.transport.peers import wire

pytestmark = pytest.mark.medium


GROUP = 2
SETTINGS = Settings(heartbeat=60 * MILLISECOND, election_timeout=300 * MILLISECOND)


class Removal:
    """Three members and a data node. A follower of the default group leads a group that is placed on the members."""

    def __init__(self, engine):
        world = World(1, consensus=ENGINES[engine], nodes=3, data_nodes=1, calls=1, faults=[], settings=SETTINGS)
        self.world = world
        self.deaf = set()  # The members that get no messages of the default group's engine.
        world.network.add_rewrite(self._filter)
        world.start()
        world.wait_until(world.data_nodes.are_registered, "nodes have joined")
        self.node, *self.others = sorted(world.nodes, key=world.leads)
        self.member, self.planner = world.members[self.node], world.members[self.others[-1]]
        create = Request(c.encode(c.CreatePlacedKeyspace("orders", (), 3, ((self.node, *self.others),))))
        self.planner.post(partial(self.planner.group.propose, create, lambda reply, error: None))
        world.wait_until(self.leads, "groups have their preferred leaders")

    def _filter(self, link, frame):
        said = wire.decode_frame(frame) if link[1] in self.deaf else None
        return () if isinstance(said, wire.ConsensusMessage) and said.group != GROUP else (frame,)

    def leads(self):
        groups = self.member.host.groups
        return GROUP in groups and groups[GROUP].role == "leader"

    def keep_sick(self, nodes):
        """Let the member take these nodes for sick from now on."""
        if (host := self.member.host) is not None:
            for node in nodes:
                host.health.avoid(node, host.clock.now())
            self.world.at(self.world.now + SECOND // 2, partial(self.keep_sick, nodes))

    def remove(self):
        self.world.run_for(SECOND)
        assert self.leads() and self.member.host.groups[GROUP].engine.settings.avoided
        staying = Members(tuple(sorted(self.others)))
        self.planner.post(partial(self.planner.group.change_members, staying, lambda error: None))
        self.world.wait_until(lambda: self.world.member_churn.removed == {self.node}, "changes are decided")

    def await_end(self):
        self.world.wait_until(self.world._removed_members_ended, "removed nodes have ended")
        assert self.node not in self.planner.group.query(c.ListPlacements()).groups[GROUP].nodes


@pytest.fixture(params=["raft", "multipaxos"])
def removal(request):
    return Removal(request.param)


@pytest.mark.slow
def test_a_removed_member_hands_over_although_all_other_voters_are_sick(removal):
    removal.keep_sick(removal.others)
    removal.remove()
    removal.await_end()


def test_a_removed_leader_of_the_default_group_hands_over_too(removal):
    """Unlike a follower, it knows of its removal."""
    world = removal.world
    world.transfer_leadership(removal.planner.node, removal.node)
    world.wait_until(lambda: world.leads(removal.node), "transfers have ended")
    removal.keep_sick(removal.others)
    removal.remove()
    removal.await_end()


@pytest.mark.slow
def test_a_member_that_was_only_cut_off_gets_its_group_back(removal):
    world = removal.world
    removal.deaf.add(removal.node)
    world.wait_until(lambda: not removal.leads(), "groups were handed over")
    assert not world.run_until(removal.leads, 2 * SECOND)
    removal.deaf.clear()
    world.wait_until(removal.leads, "groups have their preferred leaders")


def test_a_member_keeps_its_group_while_the_default_group_has_no_leader(removal):
    removal.world.run_for(SECOND)
    removal.deaf.update(removal.world.nodes)
    assert not removal.world.run_until(lambda: not removal.leads(), 4 * SECOND)
    assert not removal.member.group.leader and removal.member.host.groups[GROUP].engine.settings.priority


@pytest.mark.slow
def test_the_simulator_waits_for_the_end_of_a_removed_member_that_is_down(removal):
    world = removal.world
    removal.keep_sick(removal.others)
    removal.remove()
    world.crash(removal.node)
    world.wait_until(world._removed_members_ended, "removed nodes have ended")
    assert removal.node not in world.nodes
