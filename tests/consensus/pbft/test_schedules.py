"""Random schedules of message loss, crashes and membership changes, with as many faulty members as PBFT tolerates.

The tests run only the engine, as in `test_engine_contract`. A faulty member runs the same code, but some of its
messages are withheld, or altered and signed again. No client calls it. In the end it is silent, so that all others are
needed.
"""

from __future__ import annotations

from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from ostraka.consensus.pbft import PBFT
from ostraka.consensus.quorum import faulty
from ostraka.model.effects import Effect, Evidence, Send
from ostraka.model.ids import NodeId
from ostraka.model.requests import Members
from ostraka.simulation.cluster.keys import sign_as
from ostraka.simulation.faults.byzantine_nodes import alter_message
from ostraka.simulation.faults.signed_lies import signed_lie
from ostraka.testing.engine_cluster import EngineCluster, EngineMember
from ostraka.testing.engine_contract import change_faults, tight_settings
from tests.seeds import IS_SOAK

pytestmark = pytest.mark.slow


class Betrayed(EngineCluster):
    """A cluster in which f of the first members are faulty."""

    def __init__(self, seed: int, nodes: int) -> None:
        self.liars = Random(seed).sample(range(1, nodes + 1), faulty(nodes))
        self.lying = True
        super().__init__(PBFT, seed, nodes, draw_settings=tight_settings, spare=2)

    @property
    def honest(self) -> list[NodeId]:
        return [n for n in self.members if n not in self.liars]

    def turn(self, member: EngineMember) -> None:
        """The invariants are not checked on faulty members."""
        invariants = self.invariants
        if member.id in self.liars:
            self.invariants = SimpleNamespace(observe=lambda replica: None)
        super().turn(member)
        self.invariants = invariants

    def carry_out(self, member: EngineMember, effect: Effect) -> None:
        if isinstance(effect, Evidence):
            assert effect.culprit in self.liars, f"n{effect.culprit} is accused, but not faulty"
        else:
            super().carry_out(member, effect)

    def transmit(self, member: EngineMember, send: Send) -> None:
        if not self.lying or member.id not in self.liars or self.random.random() < 0.7:
            super().transmit(member, send)
            return
        for to in send.to:
            for lie in self.lies(member.id, to, send.message):
                super().transmit(member, Send((to,), lie, send.after))

    def lies(self, liar: NodeId, to: NodeId, message: Any) -> list[Any]:
        """The altered messages that this receiver gets instead; none, if they can't be decoded."""
        told = alter_message(message, to, self.random) if self.random.random() < 0.3 else (message,)
        if told and told[0] is message:
            told = (signed_lie(message, partial(sign_as, liar), self.random),)
        try:
            return [self.message(self.encode(each)) for each in told]
        except msgspec.DecodeError:
            return []


def change_one_member(cluster: Betrayed) -> None:
    """Add a learner, promote one, or remove a member. Each correct member gets the request, as from operators."""
    now, rng = cluster.configurations[-1], cluster.random
    one = rng.choice(list(cluster.members))
    voters, learners = {*now.voters}, {*now.learners}
    if one in learners:
        learners.remove(one)
        voters |= {one} if rng.random() < 0.7 else set()
    elif one not in voters:
        learners.add(one)
    elif len(voters) > 3 * len(cluster.liars) + 1:
        voters.remove(one)
    members = Members(tuple(sorted(voters)), tuple(sorted(learners)))
    for n in cluster.honest:
        cluster.change(n, members)


def serves(cluster: Betrayed) -> bool:
    """Return true if all correct voters commit within half a second. Learners may get the outcome in a snapshot."""
    tokens = [cluster.propose(n)[0] for n in cluster.configurations[-1].voters if n not in cluster.liars]
    cluster.run(500)
    return all(cluster.ended.get(token) == "Commit" for token in tokens)


def wretched(seed: int, nodes: int) -> Betrayed:
    """Run a cluster with faults for some time, then without."""
    cluster = Betrayed(seed, nodes)
    rng = cluster.random
    for _ in range(40):
        change_faults(cluster)
        if seed % 2 and rng.random() < 0.2:
            change_one_member(cluster)
        for n in cluster.honest:
            if rng.random() < 0.4:
                cluster.propose(n, rng.randint(1, 3))
            if rng.random() < 0.3:
                cluster.read(n)
        cluster.run(rng.choice((1, 5, 20, 50, 150)))
    cluster.heal()
    for liar in cluster.liars:
        cluster.crash(liar)
    assert any(serves(cluster) for _ in range(40)), "the cluster does not recover"
    for liar in cluster.liars:
        cluster.start(liar)
    cluster.lying = False
    cluster.run(2000)
    cluster.run(40_000 if cluster.open else 0)  # A membership change may wait long for its answer.
    cluster.check_end()
    return cluster


@pytest.mark.parametrize("seed", range(12) if IS_SOAK else (0, 3, 5, 10))  # Each setting occurs.
def test_traitors_together_with_all_other_faults_break_no_invariant(seed: int) -> None:
    wretched(seed, nodes=4)
