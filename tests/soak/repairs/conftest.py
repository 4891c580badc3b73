"""The fixtures of all repairs. The files with their rows are not named test_*, so only the soak runs them."""

from contextlib import closing

import pytest

from tests.process.security.secured import Nodes
from tests.soak.repairs.kit import Application


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with closing(Nodes()) as running:
        yield running


@pytest.fixture
def application(nodes):
    """An application of the cluster in `cluster`. Start it after `found`."""
    with closing(Application()) as running:
        yield running
