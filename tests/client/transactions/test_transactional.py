"""Functions with `transactional` that call each other, and keys with TTLs, in both kinds of keyspace."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from operator import methodcaller
from uuid import uuid4

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client, Put, Transaction, Txn, lease
from ostraka.client.transactions import MAX_OWN_CONFLICTS
from ostraka.errors import LeaseNotFound, SelfConflict
from ostraka.harness.cluster import Cluster
from tests.client.conftest import ALONE, create_keyspace

pytestmark = [pytest.mark.medium, pytest.mark.real("races of threads, on a member that the tests share")]
DAY = 86_400


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("member") / "cluster", 1, consensus="raft", flags=ALONE) as cluster:
        cluster.start()
        create_keyspace(cluster.endpoints[0], [b"m"])
        yield cluster.endpoints[0]


@pytest.fixture(params=["default", "sharded"])
def client(member, request):
    with Client(member, keyspace=request.param) as connected:
        connected.delete("\0", "\0")
        connected.put("balance", "100")
        yield connected


def balance(kv):
    return int(kv.get("balance").value)


def debit(kv, amount):
    kv.put("balance", str(balance(kv) - amount))


def revoke(client, key):
    client.call(lease.REVOKE, etcd.LeaseRevokeRequest(ID=client.get(key).lease))


def test_functions_and_methods_join_the_transaction_that_they_are_given(client, member):
    inner = client.transactional(debit)

    class Bank:
        @client.transactional
        def pay(self, t, amount):
            inner(t, amount)
            inner(kv=t, amount=1)
            return 1 / balance(t)

        @classmethod
        @client.transactional
        def pay_twice(cls, t, amount):
            return [cls().pay(t, amount) for _ in range(2)]

        @client.transactional
        def read(t, self):  # The transaction may also come first.
            return balance(t)

    Bank().pay(19)
    with pytest.raises(ZeroDivisionError):
        Bank.pay_twice(39)
    assert Bank().read() == 80
    with Client(member) as other, other.transaction() as foreign:
        assert client.transactional(lambda t, second: t is not second)(foreign)
        with pytest.raises(ValueError, match="only join"):
            inner(foreign, 1)


@pytest.mark.parametrize(("way", "read"), [("transaction", "get"), ("put", "get_prefix"), ("txn", "get")])
def test_a_function_that_causes_its_own_conflict_ends_and_says_what_remains(client, way, read):
    @client.transactional
    def buy(t):
        getattr(t, read)("balance")
        if way == "transaction":
            client.transactional(debit)(1)
        elif way == "put":
            debit(client, 1)
        else:
            client.txn().then(Txn().then(Put("balance", str(balance(client) - 1)))).commit()
        t.put("order")

    with pytest.raises(SelfConflict, match="writes of 2 executions"):
        buy()
    assert (balance(client), client.get("order")) == (98, None)


@pytest.mark.parametrize("at_once", [True, False])
@pytest.mark.parametrize("way", ["transaction", "put"])
def test_a_function_may_create_or_mend_what_it_reads_outside_of_its_transaction(client, way, at_once):
    put = client.transactional(Transaction.put) if way == "transaction" else client.put

    @client.transactional
    def buy(t):
        for key in ("customer", "cart", "balance"):
            if (found := t.get(key)) is None or found.value != b"new":
                put(key, "new")
                if not at_once:
                    break
        t.add("orders", 1)

    buy()
    assert client.transactional(methodcaller("get", "orders"))().value == b"1"


@pytest.mark.parametrize(("read", "executions"), [("prefix", 2), ("key", MAX_OWN_CONFLICTS + 1)])
def test_a_function_that_always_creates_another_key_ends(client, read, executions):
    @client.transactional
    def buy(t):
        key = f"orders/{uuid4()}"
        t.get(key) if read == "key" else t.get_prefix("orders/")
        client.transactional(Transaction.put)(key)
        t.put("last", key)

    with pytest.raises(SelfConflict):
        buy()
    assert client.get_prefix("orders/").count == executions


def test_commits_of_other_threads_and_of_other_keys_are_no_conflict_of_its_own(client):
    @client.transactional
    def buy(t, number):
        debit(t, 1)
        client.transactional(lambda inner: inner.put(f"unread/{number}"))()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(buy, range(20)))
    assert balance(client) == 80


async def test_coroutines_join_and_notice_the_commits_of_their_tasks(member):
    async with AsyncClient(member) as client, AsyncClient(member) as second:
        await client.delete("count")

        async def count(t):
            await t.add("count", 1)

        @client.transactional
        async def outer(t, is_separate):
            await t.get("count")
            await client.transactional(count)(t)
            if is_separate:
                await asyncio.gather(second.transactional(count)())

        await asyncio.gather(outer(False), outer(False))
        with pytest.raises(SelfConflict):
            await outer(True)
        assert (await client.get("count")).value == b"4"


def test_a_count_keeps_its_ttl_and_begins_again_if_it_expires_before_the_commit(client):
    @client.transactional
    def count(t):
        t.add("rate", 1, ttl=600)
        if (total := int(t.get("rate").value)) == 3:
            revoke(client, "rate")
        return total

    totals, leases = zip(*[(count(), client.get("rate").lease) for _ in range(6)], strict=True)
    assert totals == (1, 2) * 3 and leases[::2] == leases[1::2] and len(set(leases) - {0}) == 3
    with pytest.raises(LeaseNotFound), client.transaction() as t:
        t.put("rate", ignore_lease=True)
        t.put("other", lease=leases[0])


@pytest.mark.slow
@pytest.mark.parametrize("jitter", [0, 20])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_repeated_puts_share_leases_that_never_end_early(client, monkeypatch, jitter, in_transaction):
    def put(kv, key, ttl):
        kv.put(key, ttl=ttl)

    def lease_after_put(key, ttl):
        client.transactional(put)(key, ttl) if in_transaction else put(client, key, ttl)
        return client.get(key).lease

    now, ends, rng = 0.0, {}, random.Random(1)
    monkeypatch.setattr(lease, "clock", lambda: now)
    for _ in range(100):
        now += 0.1
        ttl = DAY + rng.randint(0, jitter)
        if (used := lease_after_put("k", ttl)) not in ends:
            granted = client.call("/etcdserverpb.Lease/LeaseTimeToLive", etcd.LeaseTimeToLiveRequest(ID=used))
            ends[used] = now + granted.grantedTTL
        assert now + ttl <= ends[used] <= now + ttl + len(ends)
    assert len(ends) < 12
    revoke(client, "k")
    assert len({used, lease_after_put("k", ttl), lease_after_put("other", ttl), lease_after_put("k", 600), 0}) == 5
