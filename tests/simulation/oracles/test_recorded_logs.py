"""Tests of the logs and of the effects of calls in a trace, for each engine."""

from __future__ import annotations

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.model.ids import MILLISECOND, SECOND, Index, NodeId
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Crashes, Partitions
from ostraka.simulation.trace import Answered, Called, Event, LogChanged, LogEntry, TookEffect

pytestmark = pytest.mark.medium


@pytest.mark.slow
@pytest.mark.parametrize("engine", ENGINES)
def test_the_trace_has_the_logs_and_the_effects_of_calls(engine: str) -> None:
    events: list[Event] = []
    nodes = 4 if engine == "pbft" else 3
    world = World(2, consensus=ENGINES[engine], nodes=nodes, faults=[Crashes, Partitions], sink=events.append)
    world.run(800 * MILLISECOND)
    logs: dict[NodeId, dict[Index, LogEntry]] = {node: {} for node in world.nodes}
    latest: dict[NodeId, LogChanged] = {}
    for event in events:
        if isinstance(event, LogChanged):
            log = logs[event.node]
            log.update({entry.index: entry for entry in event.entries})
            for index in [index for index in log if index > event.last]:
                del log[index]
            latest[event.node] = event
    assert {event.committed for event in latest.values()} == {world.oracle.length}
    for index in range(1, world.oracle.length + 1):
        known = {log[index].what for log in logs.values() if index in log} - {"not in memory", "in a snapshot"}
        assert len(known) <= 1, f"entry {index}: {known}"
    assert any("put k" in entry.what for log in logs.values() for entry in log.values())

    called = {event.id: event.at for event in events if isinstance(event, Called)}
    effects = {event.id: event.moment for event in events if isinstance(event, TookEffect)}
    done = [event for event in events if isinstance(event, Answered) and event.done]
    assert len(done) > 20
    for answer in done:
        assert called[answer.id] <= effects[answer.id] <= answer.at, answer


@pytest.mark.parametrize("workload", ["sharded", "buckets"])
def test_the_trace_has_the_effects_of_calls_outside_the_default_log(workload: str) -> None:
    events: list[Event] = []
    world = World(2, nodes=3, faults=(), workload=workload, sink=events.append)
    world.start()
    assert world.run_until(lambda: sum(world.workload.served.values()) > 20, 10 * SECOND)
    called = {event.id: event.at for event in events if isinstance(event, Called)}
    effects = {event.id: event for event in events if isinstance(event, TookEffect)}
    done = [event for event in events if isinstance(event, Answered) and event.done]
    assert len(done) > 5
    for answer in done:
        effect = effects[answer.id]
        assert called[answer.id] <= effect.moment <= answer.at and effect.place, answer
