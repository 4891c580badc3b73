"""Tests of determinism: the same seed gives the same run, in any process and after any other run."""

from __future__ import annotations

import pytest

from ostraka.cli.__main__ import main
from ostraka.model.ids import MILLISECOND
from ostraka.simulation.cluster.world import World
from ostraka.simulation.trace import Digest
from tests.seeds import share

pytestmark = pytest.mark.medium


FAULT_DURATION = 1500 * MILLISECOND


@pytest.mark.slow
def test_a_seed_gives_the_same_trace_in_every_process(capsys: pytest.CaptureFixture[str]) -> None:
    """Run the seed in two new processes with different hash seeds."""
    assert main(["simulate", "--seed", "20", "--seeds", str(share(3)), "--audit"]) == 0, capsys.readouterr().out


def digest_of(seed: int) -> str:
    digest = Digest()
    World(seed, sink=digest).run(FAULT_DURATION)
    assert digest.events > 300, f"only {digest.events} events: the run is too short to show anything"
    return str(digest)


@pytest.mark.slow
def test_a_run_does_not_depend_on_earlier_runs() -> None:
    first = digest_of(3)
    assert digest_of(4) != first
    assert digest_of(3) == first


def test_tracing_does_not_change_a_run() -> None:
    watched, alone = World(5, sink=Digest()), World(5)
    watched.run(FAULT_DURATION)
    alone.run(FAULT_DURATION)
    assert (watched.now, watched.events, watched.counts) == (alone.now, alone.events, alone.counts)
