"""Fixtures for the tests of embedded members."""

import pytest

from ostraka.embed.deploying import checkpointer, code_change, deploy_context, deploys
from ostraka.model.ids import MILLISECOND


@pytest.fixture
def quick_deploys(monkeypatch):
    """Shorter waits, since even an idle second of a simulated PBFT cluster takes much CPU time."""
    monkeypatch.setattr(checkpointer, "IDLE_TIME", 200 * MILLISECOND)
    monkeypatch.setattr(deploys, "CHECK_INTERVAL", 100 * MILLISECOND)
    for module in (code_change, deploy_context):
        monkeypatch.setattr(module, "STEP_TIMEOUT", 400 * MILLISECOND)
