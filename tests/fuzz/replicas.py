"""Fuzzing of consensus replicas: they receive valid messages with random contents.

A replica must process or refuse every message, and continue. An exception would end the member. With Raft and
Multi-Paxos, only a bug can cause such messages, because frames have checksums; with PBFT, faulty members may send them.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from functools import cache
from typing import Any, Final

import msgspec

from ostraka.consensus.engines import ENGINES
from ostraka.model import effects, events
from ostraka.model.engine import Consensus
from ostraka.model.events import Event
from ostraka.model.ids import SECOND, Index, NodeId
from ostraka.simulation.cluster.keys import is_valid, key_of
from ostraka.testing.engine_cluster import EngineCluster

UNDECODABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
TURNS: Final = 6  # Steps that the replica executes after each message.


class Target:
    """A replica in the middle of its work, and the member that sends messages to it."""

    def __init__(self, cluster: EngineCluster, own_id: NodeId, sender: NodeId) -> None:
        member = cluster.members[own_id]
        self.engine = copy.deepcopy(member.engine)
        self.sender = sender
        self.decode = cluster.message
        self.now = cluster.now + member.clock
        self.applied: Index = member.state[0].index


def busy_cluster(consensus: Consensus) -> EngineCluster:
    """A cluster that is executing requests."""
    cluster = EngineCluster(consensus, seed=1, nodes=4 if consensus.signs else 3)
    cluster.run(5000)
    for n in cluster.members:
        cluster.propose(n, count=3)
        cluster.run(20)
    cluster.propose(1, count=3)
    cluster.run(1)
    return cluster


@cache
def targets() -> list[Target]:
    """Three replicas of each engine: a leader with a follower as the sender, and a follower with each of the others."""
    found = []
    for consensus in ENGINES.values():
        cluster = busy_cluster(consensus)
        leader = cluster.leader()
        assert leader is not None
        follower, other = [n for n in cluster.members if n != leader][:2]
        found += [Target(cluster, leader, other), Target(cluster, follower, leader), Target(cluster, follower, other)]
    return found


def receive_messages(data: bytes) -> None:
    """Send messages to a replica. This is the fuzz target.

    The first byte of `data` chooses the replica and the sender. Each message then has its length in two bytes before
    it.
    """
    place = targets()[data[0] % len(targets())] if data else targets()[0]
    life, at = Execution(place), 1
    while at < len(data):
        start, at = at + 2, at + 2 + int.from_bytes(data[at : at + 2], "big")
        try:
            message = place.decode(data[start:at])
        except UNDECODABLE:
            return
        life.run_turns([events.Receive(place.sender, message)])


class Execution:
    """Executes the steps of a replica. Its disk and state machine work correctly."""

    def __init__(self, place: Target) -> None:
        self.engine = copy.deepcopy(place.engine)
        self.applied = place.applied
        self.now = place.now
        self.sender_key = key_of(place.sender)
        self.events: list[Event] = []
        self.handlers: dict[type, Callable[[Any], None]] = {
            effects.Save: lambda save: self.events.append(events.Saved(save.token)),
            effects.Verify: self.verify,
            effects.Load: lambda load: self.events.append(events.Loaded(load.token, ())),
            effects.FetchSnapshot: lambda fetch: self.events.append(events.SnapshotFetched(fetch.meta, True)),
            effects.InstallSnapshot: self.install,
            effects.Commit: self.commit,
        }

    def verify(self, effect: effects.Verify) -> None:
        """Accept all signatures of the sender, which may sign anything. It can't sign for other members."""
        ok = all(claim[0] == self.sender_key or is_valid(claim) for claim in effect.claims)
        self.events.append(events.Verified(effect.token, ok))

    def install(self, effect: effects.InstallSnapshot) -> None:
        assert effect.meta.index > self.applied, "an engine installs only newer snapshots"
        self.applied = effect.meta.index
        self.events.append(events.SnapshotInstalled(effect.meta))

    def commit(self, effect: effects.Commit) -> None:
        for entry in effect.entries:
            assert entry.index == self.applied + 1, f"entry {entry.index} committed after {self.applied}"
            self.applied = entry.index
        self.events.append(events.Applied(self.applied, 0))

    def run_turns(self, happened: list[Event]) -> None:
        for _ in range(TURNS):
            for effect in self.engine.step(happened, self.now):
                if type(effect) in self.handlers:
                    self.handlers[type(effect)](effect)
            happened, self.events = self.events, []
            if not happened:
                self.now = max(self.now, self.engine.deadline or self.now + SECOND)
                happened = [events.Wake()]
