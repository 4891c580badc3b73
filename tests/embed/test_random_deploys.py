"""Random restarts with random edits: calls work again, and each answered one keeps its effect."""

import pytest

from ostraka.embed.classes.program import fingerprint_of
from ostraka.model.ids import MILLISECOND, SECOND
from tests.embed.simulated_service import Service, definition
from tests.seeds import IS_SOAK

pytestmark = pytest.mark.slow


EDITS = "", "fee 1", "fee 2", "fee 3", "new method", "no conversion"


@pytest.mark.parametrize("seed", range(30 if IS_SOAK else 1))
def test_the_active_code_recovers_from_any_restarts(seed, quick_deploys):
    engine, size = [("raft", 3), ("pbft", 4), ("multipaxos", 3), ("raft", 2), ("raft", 5)][seed % 5]
    service = Service(seed, size, engine=engine)
    rng = service.rng("deploys")
    edits = rng.sample(EDITS, 3)
    service.workload.run(100 * MILLISECOND)
    for _ in range(8):
        nodes = rng.sample(service.nodes, rng.choice([1, 1, 2, size]))
        service.deploy(rng.choice(edits), *nodes, crashes=rng.random() < 0.3)
        service.run_for(rng.choice([50, 500, 2000]) * MILLISECOND)
        assert service.run_until(lambda: len(service.queues) == size, 30 * SECOND)
    service.run_for(3 * SECOND)
    by_name = {fingerprint_of([definition(each)], "").name: each for each in EDITS}
    service.deploy(by_name[service.active(1).code.name], *service.nodes)
    service.check()
    service.compare_rows()


@pytest.mark.parametrize("seed", range(24 if IS_SOAK else 1))
def test_clean_restarts_between_two_codes_never_stop_the_calls(seed, quick_deploys):
    engine, size = [("raft", 3), ("pbft", 4), ("multipaxos", 5)][seed % 3]
    service = Service(seed, size, engine=engine, edits=[f"host {each}" for each in range(size)] if seed % 2 else ())
    rng = service.rng("deploys")
    service.wait_until_all_execute()
    service.workload.run(50 * MILLISECOND)
    if seed % 4 < 2:  # One member stops for ever.
        service.down = {size}
        service.deploy("", size, crashes=rng.random() < 0.5)
        service.wait_for_calls()
    for _ in range(7):
        service.roll(rng.choice(["", "constant"]), rng.choice(service.callers))
    service.check()
