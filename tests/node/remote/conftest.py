import pytest

from ostraka.node.placement import placer
from tests.virtual.inside import close_clusters  # noqa: F401

from .spread import Spread


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(placer, "plan", lambda overview: [])
    return Spread()
