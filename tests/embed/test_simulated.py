"""Replicated classes in simulated clusters, with all engines and faults."""

from __future__ import annotations

import random
from dataclasses import dataclass

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.embed import read
from ostraka.embed.calling import calls
from ostraka.embed.calling.calls import CallQueue
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import Crashes, Partitions
from tests.embed.machines import Counter, Groups

pytestmark = pytest.mark.medium


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "cls"), [("raft", Groups), ("multipaxos", Counter), ("pbft", Counter)])
def test_calls_are_executed_once(engine, cls, monkeypatch):
    """More seeds: `ostraka simulate --workload tests.embed.machines:Groups --seeds 1000`."""
    monkeypatch.setattr(calls, "MIN_SPLIT_BYTES", 1)  # As with many callers: several requests at once.
    world = World(1, consensus=ENGINES[engine], workload=cls)
    world.run()
    assert world.counts["answered"] > 50


class Dice:
    """Its method gives another result on each replica."""

    def __init__(self) -> None:
        self.last = 0.0

    def throw(self) -> float:
        self.last = random.random()
        return self.last


class SilentDice:
    """No result shows the difference. Both attributes are stored with tags."""

    def __init__(self) -> None:
        self.last, self.same = [(0.0,)], [(1,)]

    def wait(self) -> None:
        self.same.append((2,))

    def shake(self) -> None:
        self.last = [(random.random(),)]


class ThrownDice(Dice):
    def __init__(self) -> None:
        self.throw()


class Hashing:
    def add(self) -> None:
        self.hashes = hash("text")


class Untyped:
    """With PBFT, its inner sets would be lists after a restart."""

    def __init__(self) -> None:
        self.groups: dict = {}

    def join(self, group: str, person: str) -> None:
        self.groups.setdefault(group, set()).add(person)


@dataclass
class Team:
    names: set[str]


class Teams:
    """Its results have sets inside of records and keys."""

    def __init__(self) -> None:
        self.team = Team(set())

    def join(self, name: str) -> Team:
        self.team.names.add(name)
        return self.team

    def sizes(self):
        return [{frozenset(self.team.names): len(self.team.names)}]

    def refuse(self) -> None:
        raise ValueError(self.team)


class Unordered(Teams):
    def names(self) -> list[str]:
        return list(self.team.names)


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "cls"), [("raft", Teams), ("pbft", Teams), ("raft", Untyped)])
def test_replicas_with_other_hashes_agree(engine, cls):
    World(0, consensus=ENGINES[engine], workload=cls, faults=[]).run(SECOND // 5)


def test_a_state_that_pbft_would_change_is_found():
    with pytest.raises(SeedFailed, match=r"Untyped\.groups changes when it is stored"):
        World(0, consensus=ENGINES["pbft"], workload=Untyped, faults=[]).run(SECOND // 5)


class ChangingRead:
    """Its read changes the object on one replica only."""

    def __init__(self) -> None:
        self.reads = 0

    def write(self) -> None:
        pass

    @read
    def count(self) -> None:
        self.reads += 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cls", "reason"),
    [
        (Dice, r"Dice\.throw\(\) is not deterministic: .* in Dice\.last, the result\."),
        (SilentDice, r"SilentDice\.shake\(\) is not deterministic: .* in SilentDice\.last\."),
        (ThrownDice, r"ThrownDice\.__init__ is not deterministic: .* in ThrownDice\.last\."),
        (Hashing, r"Hashing\.add\(\) .* other hashes, it differs in Hashing\.hashes\."),
        (Unordered, "in a process with other hashes|not deterministic"),
        (ChangingRead, r"a read changes the object: ChangingRead\.count\(\) has changed ChangingRead\.reads"),
    ],
)
def test_mistakes_in_a_class_are_found(cls, reason):
    with pytest.raises(SeedFailed, match=reason):
        World(0, workload=cls, faults=[]).run(SECOND // 5)


@pytest.mark.slow
def test_a_request_that_is_repeated_under_another_number_is_found(monkeypatch):
    def answered(self, number, reply, error):
        if reply is None and (request := self._requests.get(number)):
            self._new_calls += request.calls
            del self._requests[number]
            self._schedule()
        else:
            original(self, number, reply, error)

    original = CallQueue._answered
    monkeypatch.setattr(CallQueue, "_answered", answered)
    with pytest.raises(SeedFailed, match="once too often"):
        for seed in range(4, 40):  # In seed 4, a leader is lost at the right time.
            World(seed, workload=Counter, nodes=3, faults=[Crashes, Partitions]).run(SECOND)
