"""Calls of replicated objects that were not sent end with their callers."""

import pytest

from ostraka.errors import NotExecuted
from ostraka.model.ids import MILLISECOND, SECOND
from tests.embed.simulated_service import Service

pytestmark = pytest.mark.medium


def cut_off():
    service = Service()
    node = service.members[1].group.leader % 3 + 1
    service.network.cut([link for other in service.nodes if other != node for link in ((node, other), (other, node))])
    assert service.run_until(lambda: not service.members[node].group.leader, 10 * SECOND)
    return service, node


def accounts(service, node):
    service.network.heal()
    service.run_for(3 * SECOND)
    [bank] = service.queues[node].application.objects.values()
    return bank.value.credits


def test_a_cancelled_call_leaves_its_request():
    service, node = cut_off()
    cancelled, patient = service.send(node, "pay", 10), service.send(node, "pay", 10)
    *_, first, second = service.calls
    service.run_for(10 * MILLISECOND)
    cancelled.cancel()
    service.run_for(10 * MILLISECOND)
    assert {first, second}.intersection(accounts(service, node)) == {second}
    assert type(patient.result(0)) is int


def test_a_call_that_times_out_without_a_leader_is_not_executed():
    service, node = cut_off()
    error = service.call(node, "pay", 10)
    assert [*service.calls][-1] not in accounts(service, node) and isinstance(error, NotExecuted)
