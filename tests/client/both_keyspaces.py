"""Fixtures that run a test in both kinds of keyspace."""

from __future__ import annotations

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.client.collections import lookup, rewrite, steps
from tests.conftest import CONSENSUS

ON_OSTRAKA = [
    pytest.mark.real("the many tests of collections share one member, to save CPU time"),
    pytest.mark.parametrize("cluster", ["ostraka"], indirect=True),
]


@pytest.fixture(params=["default", "rows"])
def keyspace(request, endpoint, monkeypatch):
    monkeypatch.setattr(steps, "STEP_ROWS", 3)
    monkeypatch.setattr(lookup, "READ_ROWS", 3)
    monkeypatch.setattr(rewrite, "MAX_STEP_ROWS", 3)
    if request.param != "default":
        if CONSENSUS == "pbft":
            pytest.skip("PBFT clusters have no sharded keyspaces")
        # The keyspace may exist already.
        main(["keyspace", "create", "rows", "--sharded", "--split", "orders/@r", "--endpoints", endpoint])
    return request.param


@pytest.fixture
def client(endpoint, keyspace):
    with Client(endpoint, keyspace=keyspace) as connected:
        connected.delete("\0", "\0")
        yield connected
