"""Tests of interventions: a run with one is equal to the original run until the intervention."""

from __future__ import annotations

import shlex
from pathlib import Path

import msgspec
import pytest

from ostraka.cli.commands.tools.simulate import _parse
from ostraka.simulation.faults.interventions import MAX_INTERVENTIONS, parse_all
from ostraka.simulation.scenario import Scenario
from ostraka.simulation.tools import sweep
from ostraka.simulation.tools.shrink import from_file
from ostraka.simulation.trace import Arrived, Died, Event, Lost, Run, Sent

pytestmark = pytest.mark.medium


SCENARIO = Scenario(seed=6, nodes=3, minutes=0.003, faults=("losses:1", "partitions"))


def events_of(scenario: Scenario) -> list[Event]:
    events: list[Event] = []
    sweep.run(scenario, events.append)
    return events


@pytest.fixture(scope="module")
def parent() -> list[Event]:
    return events_of(SCENARIO)


def test_a_chosen_frame_is_lost(parent: list[Event]) -> None:
    arrived = [event.id for event in parent if isinstance(event, Arrived)]
    frame = arrived[len(arrived) // 4]
    fork = events_of(msgspec.structs.replace(SCENARIO, interventions=(f"lose:{frame}",)))
    sent = next(place for place, event in enumerate(parent) if isinstance(event, Sent) and event.id == frame)
    assert fork[1 : sent + 1] == parent[1 : sent + 1]
    lost = fork[sent + 1]
    assert isinstance(lost, Lost) and (lost.id, lost.why) == (frame, "chosen by the user")
    assert not any(isinstance(event, Arrived) and event.id == frame for event in fork)
    assert fork[sent + 2 :] != parent[sent + 1 :]


def test_a_chosen_node_crashes(parent: list[Event]) -> None:
    middle = len(parent) // 4
    at = parent[middle].at + 1
    scenario = msgspec.structs.replace(SCENARIO, interventions=(f"crash:2@{at / 1e9:.9f}",))
    fork = events_of(scenario)
    run = fork[0]
    assert isinstance(run, Run) and run.interventions == scenario.interventions
    same = [event for event in parent[1:] if event.at < at]
    assert fork[1 : len(same) + 1] == same
    assert fork[len(same) + 1] == Died(at, 2)


def test_a_fork_can_be_repeated_without_a_trace(tmp_path: Path) -> None:
    scenario = msgspec.structs.replace(SCENARIO, interventions=("lose:57", "crash:1@0.1"))
    options = _parse(shlex.split(scenario.command())[2:])
    assert options.interventions == scenario.interventions
    file = tmp_path / "fork.yaml"
    file.write_bytes(msgspec.yaml.encode(scenario))
    assert from_file(file) == scenario
    traced, alone = sweep.run(scenario, lambda event: None), sweep.run(scenario)
    assert (traced.ended, traced.counts) == (alone.ended, alone.counts)


@pytest.mark.parametrize("text", ["lose", "lose:x", "crash:1", "crash:1@", "crash:1@-1", "drop:1", "lose:1 ", "lose:١"])
def test_invalid_interventions_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="there is no intervention"):
        parse_all((text,))


def test_the_number_of_interventions_is_limited() -> None:
    with pytest.raises(ValueError, match="at most"):
        parse_all(("lose:1",) * (MAX_INTERVENTIONS + 1))
