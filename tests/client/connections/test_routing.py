"""Calls on a sharded keyspace go to the endpoints that have their keys. The servers are scripted."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from ostraka.api import etcd
from ostraka.api.services import LOCAL_KEYS
from ostraka.client import AsyncClient
from ostraka.client.connections import routing
from ostraka.errors import OutcomeUnknown
from ostraka.model.ids import SECOND
from tests.client.scripted import COMMIT, NO_LEADER, Server, found, hang_up, put_done
from tests.timeouts import NEVER_REACHED

THIRDS = [b"", b"h"], [b"h", b"p"], [b"p"]


class Node(Server):
    def __init__(self, reads, writes):
        super().__init__(put=put_done, range=found, commit=put_done)
        self.keys, self.questions = {"reads": reads, "writes": writes}, 0
        self.router.unary(LOCAL_KEYS, self.tell)

    def tell(self, call, message):
        assert call.metadata["ostraka-keyspace"] == "orders"
        self.questions += 1
        call.reply(etcd.LocalKeysResponse(**self.keys).SerializeToString())


@pytest.fixture
def nodes(monkeypatch):
    monkeypatch.setattr(routing, "REFRESH_INTERVAL", int(NEVER_REACHED * SECOND))
    return [Node(THIRDS[place - 1], THIRDS[place]) for place in range(3)]


@asynccontextmanager
async def client_of(nodes, keyspace="orders"):
    async with AsyncExitStack() as stack:
        endpoints = [(await stack.enter_async_context(each)).endpoint for each in nodes]
        async with AsyncClient(endpoints, keyspace=keyspace, timeout=NEVER_REACHED) as client:
            await calls_at(nodes, client.put, "akx" * routing.FAIR_SHARE)
            yield client


async def calls_at(nodes, call, keys):
    for node in nodes:
        node.calls.clear()
    for key in keys:
        await call(key)
    return [len(node.calls) for node in nodes]


async def test_reads_and_writes_go_to_their_owners(nodes):
    async with client_of(nodes) as client:
        assert await calls_at(nodes, client.put, "ahopxz") == [1, 2, 3]
        assert await calls_at(nodes, client.get, "ahopxz") == [3, 1, 2]
    assert [node.questions for node in nodes] == [1, 1, 1]


async def test_the_client_finds_a_new_owner_that_had_no_keys(nodes):
    nodes[1].keys, nodes[2].keys = {"writes": [b"h"]}, {}
    async with client_of(nodes) as client:
        nodes[1].keys, nodes[2].keys = nodes[2].keys, nodes[1].keys
        client._calls._routing._next_question.clear()
        await calls_at(nodes, client.put, "akx" * routing.FAIR_SHARE)
        assert await calls_at(nodes, client.put, "kkk") == [0, 0, 3]


async def test_other_endpoints_help_with_a_hot_range(nodes):
    async with client_of(nodes) as client:
        assert await calls_at(nodes, client.put, "a" * 96) == [64, 16, 16]


async def test_an_owner_that_fails_is_no_longer_preferred(nodes):
    async with client_of(nodes) as client:
        nodes[0].put = NO_LEADER
        assert sum(await calls_at(nodes, client.put, "a")) == 2
        assert not client._calls._routing.owners(b"a", True)


async def test_a_write_whose_owner_dies_is_not_repeated(nodes):
    async with client_of(nodes) as client:
        nodes[0].put = hang_up
        with pytest.raises(OutcomeUnknown):
            await calls_at(nodes, client.put, "a")
        assert [len(node.calls) for node in nodes] == [1, 0, 0]


async def test_older_nodes_take_turns():
    nodes = [Server(put=put_done, commit=put_done) for _ in range(3)]
    async with client_of(nodes) as client:
        assert await calls_at(nodes, client.put, "aaa") == [1, 1, 1]


@pytest.mark.parametrize(("endpoints", "keyspace"), [(1, "orders"), (3, "")])
async def test_a_client_without_a_choice_asks_nothing(nodes, endpoints, keyspace):
    async with client_of(nodes[:endpoints], keyspace):
        assert not any(node.questions for node in nodes)


def test_a_transaction_is_routed_by_its_first_write():
    txn = etcd.TxnRequest(success=[{"request_range": {"key": b"a"}}, {"request_delete_range": {"key": b"k"}}])
    assert routing.routing_key("/etcdserverpb.KV/Txn", txn) == b"k"
    assert routing.routing_key(COMMIT, etcd.CommitRequest(writes=[{"key": b"x"}])) == b"x"
    assert routing.routing_key(COMMIT, etcd.CommitRequest()) == b""
