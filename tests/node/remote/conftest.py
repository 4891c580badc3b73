import pytest

from ostraka.node.placement import placer

from .spread import Spread


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(placer, "plan", lambda overview: [])
    return Spread()
