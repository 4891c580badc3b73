"""A fixture that keeps replicas where the test has placed them."""

import pytest

from ostraka.node.placement import placer


@pytest.fixture(autouse=True)
def no_moves(monkeypatch):
    monkeypatch.setattr(placer, "plan", lambda overview: [])
