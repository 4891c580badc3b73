"""Many callers with TLS behind one distant address, as behind a NAT, a load balancer or a data node."""

import asyncio
import ssl
import time
from collections import Counter

import pytest
from tests.advice.operating import operating
from tests.seeds import IS_SOAK
from tests.virtual.system.world import OWN_ADDRESS

from ostraka.client import AsyncClient
from ostraka.errors import OstrakaError

pytestmark = pytest.mark.slow


@pytest.fixture
def operator(tmp_path):
    with operating(tmp_path) as operator:
        yield operator


def start_member(operator):
    operator.do("init db1.example.com")
    return operator.start("n1")


def set_round_trip(operator, one, other, seconds):
    for link in (one, other), (other, one):
        operator.cluster.platform.world.network.links[link].delay = seconds / 2


def call_on_new_connections(node, count, interval, timeout):
    """Returns the number of calls with each outcome, and the seconds of the slowest one."""
    tls = ssl.create_default_context(cafile="cluster/admin/ca.crt")
    tls.load_cert_chain("cluster/admin/client.crt", "cluster/admin/client.key")
    outcomes = Counter()

    async def call(delay):
        await asyncio.sleep(delay)
        began = time.monotonic()
        async with AsyncClient(node.endpoint, verify=tls, timeout=timeout) as client:
            try:
                await client.get("key")
                outcomes["served"] += 1
            except OstrakaError as error:
                outcomes[type(error).__name__] += 1
            return time.monotonic() - began

    async def call_all():
        return max(await asyncio.gather(*[call(number * interval) for number in range(count)]))

    return outcomes, asyncio.run(call_all())


@pytest.mark.parametrize(("rate", "round_trip"), [(150, 0.15), (75, 0.3)])
def test_new_connections_from_afar_take_only_their_round_trips(operator, rate, round_trip):
    member = start_member(operator)
    set_round_trip(operator, OWN_ADDRESS, member.address, round_trip)
    count = rate * (10 if IS_SOAK else 1)
    outcomes, slowest = call_on_new_connections(member, count, 1 / rate, timeout=2)
    assert outcomes == {"served": count}
    assert slowest < 4.5 * round_trip


def test_400_clients_call_at_once_at_a_distant_data_node(operator):
    """Each client gets a tunnel of its own to the member's peer port."""
    member = start_member(operator)
    data_node = operator.add_data_node("db2.example.com")
    set_round_trip(operator, data_node.address, member.address, 0.15)
    outcomes, slowest = call_on_new_connections(data_node, 400, 0, timeout=10)
    assert outcomes == {"served": 400}
    assert "the oldest is aborted" not in member.output()
    assert slowest < 1.5
