"""The checkpoints of idle objects have a budget."""

import pytest

from ostraka.embed.deploying import checkpointer
from ostraka.model.ids import SECOND
from tests.embed.simulated_service import SOURCES, Service, source

pytestmark = pytest.mark.medium


@pytest.mark.slow
@pytest.mark.usefixtures("quick_deploys")
@pytest.mark.parametrize(("engine", "nodes"), [("raft", 3), ("pbft", 4)])
def test_rare_calls_do_not_each_save_a_large_object(engine, nodes, monkeypatch):
    size = checkpointer.FREE_IDLE_BYTES + 5 * checkpointer.IDLE_BYTES_PER_SECOND
    monkeypatch.setitem(SOURCES, "large", source().replace("credits = {}", f"credits = {{'x' * {size}: 0}}"))
    service = Service(engine=engine, nodes=nodes, edits=nodes * ["large"])
    objects = service.queues[1].application
    assert service.run_until(lambda: not objects.journal.is_unsaved, 6 * SECOND)
    for calls in (1, 2, 3):
        service.call(1, "pay", 10)
        service.run_for(SECOND)
        assert objects.journal.envelopes == calls
    assert service.run_until(lambda: not objects.journal.is_unsaved, 3 * SECOND)


@pytest.mark.usefixtures("quick_deploys")
def test_a_large_object_is_not_saved_again_right_after_a_clean_stop(monkeypatch):
    monkeypatch.setitem(SOURCES, "larger", source().replace("credits = {}", "credits = {'x' * 100_000: 0}"))
    service = Service(nodes=1, edits=["larger"])
    service.roll("larger")
    service.run_for(3 * SECOND)
    assert not service.queues[1].application.journal.checkpoint_size
