"""Transactions in the default keyspace of a member: leases, locks, sums, and reservations."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client
from ostraka.client.connections.calls import Calls
from ostraka.errors import Conflict, Interrupted, LeaseNotFound, NotOwner, Refused
from tests.conftest import CONSENSUS
from tests.timeouts import FOR_BULK_WORK

pytestmark = [pytest.mark.medium, pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)]


@pytest.fixture
def client(endpoint):
    with Client(endpoint) as connected:
        with connected.transaction() as t:  # The first commit may wait for the version of a new cluster.
            t.put("first")
        connected.delete("first")
        yield connected


def test_keys_end_with_their_lease_or_ttl(client):
    with client.watch(prefix="", puts=False) as deletions:
        with client.lease(60) as lease, client.transaction() as t:
            t.put("leased", lease=lease.id)
            t.put("leased", "again", ignore_lease=True)
            assert t.get("leased").lease == lease.id
            t.put("brief", "1", ttl=2)
            t.add("brief", 1)
            with pytest.raises(TypeError, match=r"lease=lease\.id"):
                t.put("k", lease=lease)
        client.put("alone", ttl=2)
        assert {next(deletions).key for _ in range(3)} == {b"leased", b"brief", b"alone"}
    with pytest.raises(LeaseNotFound), client.transaction() as t:
        t.put("a")
        t.put("b", lease=lease.id)
    for wrong in ({"ttl": 0}, {"ttl": -1.5}, {"ttl": 1, "lease": 1}):
        with pytest.raises(ValueError, match=r"time to live|omit lease"):
            client.put("k", **wrong)
    assert not client.get_prefix("").kvs


def test_only_the_owner_of_a_lock_or_leadership_commits(client):
    for held in (client.lock("l"), client.election("e").campaign()):
        with pytest.raises(Interrupted, match="lost before its release"), held:
            with client.transaction() as t:
                t.require(held)
                t.put("k", "in time")
            with pytest.raises(Conflict), client.transaction() as t:
                t.require(held)
                t.put("k", "too late")
                client.delete(held.key)
            client.put(held.key)
            with pytest.raises(NotOwner), client.transaction() as t:
                t.require(held)
        assert client.get("k").value == b"in time"


def test_a_sum_has_no_conflict_unless_it_is_read(client):
    with client.transaction() as t:
        t.get("other")
        t.add("n", 5)
        t.add("n", -7)
        client.put("n", "100")
    with pytest.raises(Conflict), client.transaction() as t:
        t.add("n", 1)
        assert t.get_prefix("n").kvs[0].value == b"99"
        client.put("n", "text")
    with pytest.raises(Refused, match="whole numbers"), client.transaction() as t:
        t.add("n", 1)


def test_a_backward_scan_conflicts_only_with_changes_in_its_pages(client):
    for key in "bcd":
        client.put(key)
    with client.transaction() as t:
        t.delete(next(t.scan(prefix="", reverse=True, page=1)).key)
        client.put("a")
    with pytest.raises(Conflict), client.transaction() as t:
        t.delete(next(t.scan(prefix="", reverse=True, page=1)).key)
        client.put("e")


async def test_transactions_on_one_key_wait_for_each_other(endpoint):
    runs = Counter()
    async with AsyncClient(endpoint) as client:
        await client.put("seats", "15")

        @client.transactional
        async def book(t, guest):
            runs[guest] += 1
            if seats := int((await t.get("seats")).value):
                await t.put("seats", str(seats - 1))
            return seats

        assert sorted(await asyncio.gather(*map(book, range(20)))) == [0] * 5 + [*range(1, 16)]
    assert max(runs.values()) <= 4, runs


@pytest.mark.parametrize("is_sharded", [False] if CONSENSUS == "pbft" else [False, True])
def test_a_hot_key_is_reserved_before_the_first_commit_until_it_stays_unchanged(
    client, endpoint, is_sharded, monkeypatch
):
    calls, unary = [], Calls.unary

    def record(self, path, *args, **options):
        calls.append(path.rpartition("/")[2])
        return unary(self, path, *args, **options)

    def append(t, contenders):
        value = t.get("k").value
        if contenders:
            own.put("k", value + contenders.pop())
        t.put("k", value + b".")

    def calls_with(*contenders):
        calls.clear()
        own.transactional(append)(list(contenders))
        return " ".join(each for each in calls if each not in ("Put", "Register"))

    if is_sharded:
        client.call("/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name="hot", sharded=True), timeout=30)
    monkeypatch.setattr(Calls, "unary", record)
    with Client(endpoint, keyspace="hot" if is_sharded else "") as own:
        own.put("k", "")
        assert calls_with(b"a") == "Range Commit Reserve Commit"
        assert calls_with(b"b") == "Range Reserve Commit"
        with own.transaction() as t:
            append(t, [])
        assert calls[-2:] == ["Range", "Commit"], "no second attempt would end its reservation"
        assert calls_with() == "Range Reserve Commit"
        assert calls_with() == "Range Commit"
        assert own.get("k").value == b"a.b...."


@pytest.mark.slow
async def test_more_transactions_than_a_member_has_reservations_all_commit(endpoint):
    async with AsyncClient(endpoint, timeout=FOR_BULK_WORK) as client:
        await client.put("n", "0")

        @client.transactional
        async def count(t):
            await t.put("n", str(int((await t.get("n")).value) + 1))

        await asyncio.gather(*(count() for _ in range(500)))
        assert (await client.get("n")).value == b"500"


def test_a_function_with_the_last_slot_can_wait_for_another_transaction(endpoint, monkeypatch):
    monkeypatch.setattr("ostraka.client.attempts.MAX_RESERVING", 1)
    monkeypatch.setattr("ostraka.client.attempts.SLOT_TIMEOUT", 0.05)
    with Client(endpoint) as client:

        @client.transactional
        def write(t, key):
            if t.get(key) is None:
                client.put(key, "a conflict")
            elif key == "outer":
                write("inner")
            t.put(key, "done")

        write("outer")
        assert [pair.value for pair in client.get_prefix("").kvs] == [b"done", b"done"]


def test_a_function_runs_again_after_a_compaction_between_its_reads(client):
    @client.transactional
    def copy(t):
        if t.get("a") is None:
            client.compact(client.put("a", "1").revision)
        t.put("b", t.get("a").value)

    copy()
    assert client.get("b").value == b"1"
