"""Model checking of the engines' production code, and of mutants whose bugs need a rare order of events."""

from __future__ import annotations

import os
from typing import Any

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.consensus.raft import RAFT, election, reads, replica
from ostraka.consensus.raft.engine import ON_MESSAGE
from ostraka.consensus.raft.messages import RequestVote, Vote
from ostraka.model.ids import NodeId
from ostraka.simulation.tools.explore import explore
from ostraka.simulation.tools.small_member import MEMBER_ID_UNIT, Envelope
from ostraka.simulation.tools.small_world import SmallWorld
from tests.conftest import copies_replicas

pytestmark = [pytest.mark.slow, copies_replicas]

WORLDS: list[tuple[str, dict[str, Any]]] = [
    ("raft", {"requests": 1}),
    ("raft", {"doubles": True}),
    ("raft", {"nodes": 2, "requests": 1, "crashes": 1, "slow_disks": True}),
    ("raft", {"nodes": 2, "wakes": 2, "reads": 1}),
    ("multipaxos", {"requests": 1}),
    ("multipaxos", {"nodes": 2, "requests": 1, "reads": 1, "crashes": 1, "slow_disks": True}),
    ("pbft", {"nodes": 2, "requests": 1}),
]
SOAK_WORLDS: list[tuple[str, dict[str, Any]]] = [
    ("raft", {"wakes": 2, "requests": 1, "led": True}),
    ("raft", {"wakes": 2, "crashes": 1}),
    ("raft", {"nodes": 2, "wakes": 2, "requests": 1, "reads": 1, "crashes": 1, "slow_disks": True}),
    ("multipaxos", {"wakes": 2, "requests": 1, "led": True}),
    ("multipaxos", {"wakes": 2, "crashes": 1}),
    ("multipaxos", {"nodes": 2, "wakes": 2, "requests": 1, "reads": 1, "crashes": 1, "slow_disks": True}),
    ("pbft", {"wakes": 0, "requests": 1}),
    ("pbft", {"wakes": 2}),
    ("pbft", {"nodes": 2, "requests": 1, "crashes": 1, "slow_disks": True}),
]
MAX_STATES = 100 * int(os.environ.get("OSTRAKA_SEEDS", "20000"))


def limits(world: dict[str, Any]) -> str:
    return " ".join(f"{name}={limit}" for name, limit in world.items())


@pytest.mark.parametrize(
    ("engine", "world"),
    [*WORLDS, *(SOAK_WORLDS if "OSTRAKA_SEEDS" in os.environ else ())],
    ids=lambda each: each if isinstance(each, str) else limits(each),
)
def test_no_state_breaks_an_invariant(
    engine: str, world: dict[str, Any], record_property: pytest.RecordProperty
) -> None:
    found = SmallWorld(ENGINES[engine], **world).explore(MAX_STATES)
    assert found.violation is None, found.violation
    assert found.complete or world in [each for _, each in SOAK_WORLDS]
    record_property("table", f"{engine} {limits(world)}: {found}")


def test_symmetry_keeps_one_state_of_each_kind() -> None:
    """Without symmetry there are up to six times as many states. Each of them must have a representative."""
    world = SmallWorld(RAFT, requests=1)
    everything = explore(world, {"safety": lambda state: not state.violation})
    assert 5 * world.explore().states < everything.states <= 6 * world.explore().states


# Mutants, each found with a shortest trace.


def test_a_vote_lost_in_a_crash_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def forgets(node: replica.Replica, sender: NodeId, ask: RequestVote) -> None:
        before = list(node.records)
        election.on_request_vote(node, sender, ask)
        node.records = before

    monkeypatch.setitem(ON_MESSAGE, RequestVote, forgets)
    violation = SmallWorld(RAFT, wakes=2, crashes=1).explore().violation
    assert violation is not None
    assert "n3 crashes and restarts" in violation.trace
    assert "term 1: n1 and n2 both lead" in str(violation)


def test_an_unconfirmed_read_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "reached", lambda quorum, rounds: max(rounds.values()))
    violation = SmallWorld(RAFT, wakes=2, reads=1, led=True).explore().violation
    assert violation is not None
    assert violation.trace[-1] == "n1 gets read 1"
    assert "read 1 is answered at index 1, but index 2 was decided before it began" in str(violation)


def test_raft_does_not_tolerate_a_traitor() -> None:
    """A faulty replica that votes for every candidate."""
    lies = [Envelope(3 * MEMBER_ID_UNIT, n * MEMBER_ID_UNIT, Vote(1, True)) for n in (1, 2)]
    violation = SmallWorld(RAFT, wakes=2, lies=lies).explore().violation
    assert violation is not None
    assert "term 1: n1 and n2 both lead" in str(violation)
