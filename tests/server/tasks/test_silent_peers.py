"""The threshold of silence follows a peer's recent gaps. tests/clusters/test_silent_machines.py has whole clusters."""

import itertools

import pytest

from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.server.tasks.silent_peers import GAP_HALF_LIFE, TICK, Silence


def threshold_after(*gaps, **settings):
    """The threshold in milliseconds after these gaps in milliseconds, each of which ends with a byte."""
    silence = Silence(Settings(**settings))
    for received, gap in enumerate(gaps):
        for _ in range(gap * MILLISECOND // TICK):
            silence.tick(received)
        silence.tick(received + 1)
    return silence.threshold // MILLISECOND


@pytest.mark.parametrize(("gap", "threshold"), [(0, 250), (100, 250), (150, 300), (400, 800), (1900, 3800)])
def test_the_threshold_is_twice_the_longest_gap_but_at_least_250_ms(gap, threshold):
    assert threshold_after(50, gap, 50) == threshold


def test_an_outage_does_not_delay_the_next_failover():
    assert threshold_after(200, 2000) == 400


@pytest.mark.parametrize("usual", [0, 50])
def test_a_gap_counts_half_after_ten_minutes_however_often_bytes_arrive(usual):
    assert threshold_after(400, *itertools.repeat(usual, GAP_HALF_LIFE // (TICK + usual * MILLISECOND))) == 400


def test_nobody_is_suspected_before_a_lease_would_end():
    assert threshold_after(0, lease=SECOND // 2) == 500
