"""No request stops a member: a short, seeded run of `tests.soak.requests`."""

from __future__ import annotations

import pytest

from ostraka.api.services import METHODS
from ostraka.consensus.engines import ENGINES
from tests.conftest import CONSENSUS
from tests.soak.requests import run

pytestmark = pytest.mark.slow


ROUNDS = 4


@pytest.mark.skipif(ENGINES[CONSENSUS].signs, reason="PBFT clusters have no passwords, keyspaces or buckets")
def test_random_requests_for_every_method_leave_a_healthy_cluster(tmp_path):
    trial = run(tmp_path, 1, lambda number: number < ROUNDS)
    assert trial.sent.keys() == METHODS.keys()
    assert len(+trial.succeeded) > len(METHODS) // 2, "too few requests pass the first checks"
