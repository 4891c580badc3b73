"""Expiry under random crashes, partitions and changes of the ring. `OSTRAKA_SEEDS` sets the number of seeds."""

from __future__ import annotations

import os
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from ostraka.buckets.operations import Add
from ostraka.buckets.requests import Change, Changed, Get
from ostraka.errors import NotExecuted
from ostraka.model.ids import SECOND

from .cluster import Cluster, Faults
from .worlds import ALL_FAULTS, World

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "50")) // 25
TTL = 6 * SECOND
NUMBER = 4  # The number of the bucket.


@dataclass
class Addition:
    """A write of one bit, made between two times if at all."""

    bit: int
    earliest: int
    latest: int
    result: object = None


def add(cluster: Cluster, key: bytes, history: list[Addition], bit: int) -> None:
    addition = Addition(bit, cluster.now, cluster.now + 10 * SECOND)

    def note(result) -> None:
        addition.result = result
        if isinstance(result, Changed):
            addition.latest = cluster.now

    running = [each for each in cluster.members.values() if each.replica is not None]
    if running:
        history.append(addition)
        cluster.rng.choice(running).ask(Change(NUMBER, key, Add(bit)), note)


def chain(writes: list[tuple[int, int, int]], now: int) -> int:
    """The live bits. Each write has the time from which its TTL runs, the time at which it renews, and its bit."""
    bits = 0
    for written, renews, bit in sorted(writes, reverse=True):
        if written + TTL > now:
            bits |= bit
            now = min(now, renews)
    return bits


@pytest.mark.parametrize("available", [False, True])
@pytest.mark.parametrize("seed", range(SEEDS))
def test_nothing_expired_returns_and_nothing_renewed_is_lost(seed, available):
    world = World(seed, ALL_FAULTS._replace(crash=0.03, skew=0, lost_disk=0, older_disk=0), 0, available)
    cluster = world.cluster
    cluster.buckets += (replace(world.counts, number=NUMBER, ttl=TTL),)
    cluster.tell_all()
    histories = {b"%d" % each: [] for each in range(8)}
    for second in range(40):
        cluster.run(1.01)
        world.disturb()
        for key, history in histories.items():
            if cluster.rng.random() < 0.25:
                add(cluster, key, history, 1 << second)
    cluster.faults = Faults()
    cluster.heal()
    for member in cluster.members.values():
        if member.replica is None:
            member.start()
    for _ in range(7):  # The keys stay alive while the replicas converge.
        for key, history in histories.items():
            add(cluster, key, history, 0)
        cluster.run(2.5)
        cluster.finish_ring_change()
    for key, history in histories.items():
        found = cluster.ask(1, Get(NUMBER, key)).value
        certain = [(each.earliest, each.latest, each.bit) for each in history if isinstance(each.result, Changed)]
        possible = [
            (each.latest, each.earliest, each.bit) for each in history if not isinstance(each.result, NotExecuted)
        ]
        assert chain(certain, cluster.now) & ~found == 0, "a renewed write is lost"
        assert found & ~chain(possible, cluster.now) == 0, "an expired write is back"
