"""Test of an initial member that starts very late, after most other members have been replaced.

The new members must accept its connections.
"""

from __future__ import annotations

from functools import partial

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.model.ids import MILLISECOND
from ostraka.server.services.cluster.member_changes import MemberAddWithKey, MemberPromote, MemberRemove
from ostraka.simulation.cluster import member_churn
from ostraka.simulation.cluster.keys import key_of
from ostraka.simulation.cluster.member import peer_url
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Fault

pytestmark = pytest.mark.medium


REPLACED = {1, 2}


class LateInitialMember(Fault):
    name = "an initial member starts very late, and others are replaced"

    def begin(self, world: World) -> None:
        self.late = world.nodes[-1]
        world.members[self.late].boot = lambda: None  # type: ignore[method-assign]
        self._replace(world)

    def _replace(self, world: World) -> None:
        """Replace the members in `REPLACED` one after the other."""
        now = world.member_churn.members
        for node in world.nodes:  # The simulator leaves some added members down, and then none could be promoted.
            world.boot(node)
        if remaining := sorted(REPLACED.intersection(now.everyone())):
            if world.consensus.signs:
                self._request_from_all(world, remaining[0])
            else:
                world.member_churn._replace(max(node for node in now.everyone() if node != self.late), remaining[0])
            world.at(world.now + 100 * MILLISECOND, partial(self._replace, world))

    def _request_from_all(self, world: World, old: int) -> None:
        """With PBFT, add a learner, promote it, and then remove an old member.

        Each step is requested from all nodes.
        """
        now, urls = world.member_churn.members, (peer_url(10 + old),)
        new = member_churn.signer_id(urls, key_of(10 + old))
        world.config.keys_of[new] = 10 + old
        if now.learners:
            change = MemberPromote, new
        elif new in now.voters:
            change = MemberRemove, old
        else:
            change = MemberAddWithKey, urls, key_of(10 + old)
        for node in world.nodes:
            world.member_churn._request(node, *change)

    def end(self, world: World) -> None:
        assert not REPLACED.intersection(world.member_churn.members.everyone()), "not all members were replaced"
        del world.members[self.late].boot


@pytest.mark.parametrize("engine", ENGINES)
def test_new_members_accept_a_late_initial_member(engine: str) -> None:
    nodes = 4 if engine == "pbft" else 3
    World(2, consensus=ENGINES[engine], nodes=nodes, clients=1, calls=20, faults=[LateInitialMember]).run()
