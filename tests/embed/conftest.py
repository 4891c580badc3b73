"""Fixtures for the tests of embedded members."""

import pytest

from ostraka.embed import deploys
from ostraka.model.ids import MILLISECOND


@pytest.fixture
def quick_deploys(monkeypatch):
    """Shorter waits, since even an idle second of a simulated PBFT cluster takes much CPU time."""
    for name, milliseconds in {"IDLE_TIME": 200, "CHECK_INTERVAL": 100, "STEP_TIMEOUT": 400}.items():
        monkeypatch.setattr(deploys, name, milliseconds * MILLISECOND)
