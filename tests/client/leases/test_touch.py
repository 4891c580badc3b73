"""`ttl` and `touch`, and fractional TTLs."""

import asyncio
import math
import time
from datetime import timedelta

import pytest

import ostraka
from ostraka.api import etcd
from ostraka.client import AsyncClient, Client, kv, lease
from ostraka.client.access import calls_of
from ostraka.errors import Refused
from tests.client.conftest import create_keyspace
from tests.conftest import CONSENSUS

IN_VIRTUAL_TIME = pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)


@pytest.fixture(params=["default", "sharded"])
def keyspace(request, cluster):
    if request.param == "sharded":
        if CONSENSUS == "pbft":
            pytest.skip("PBFT clusters have no sharded keyspaces")
        create_keyspace(cluster.nodes[0].endpoint, [b"b", b"l"])
    return request.param


@pytest.fixture
def client(cluster, keyspace):
    with Client(cluster.endpoints, keyspace=keyspace) as connected:
        yield connected


def check_results(client):
    assert client.ttl("k") is None and client.touch("k", 60) is False and client.get("k") is None
    client.put("k", "v")
    assert client.ttl("k") == math.inf
    for ttl in (600, 6000, 60):
        assert client.touch("k", ttl) is True
        assert ttl - 30 < client.ttl("k") <= 1.02 * ttl and client.get("k").value == b"v"
    client.put("k", "w", ttl=timedelta(hours=1))
    assert client.touch("k", timedelta(minutes=1)) and client.ttl("k") <= 61


def test_results(endpoint):
    with Client(endpoint) as client:
        check_results(client)


@pytest.mark.real("a directory runs its own member")
def test_results_in_a_directory(tmp_path):
    with ostraka.connect(tmp_path / "data") as client:
        check_results(client)


@IN_VIRTUAL_TIME
def test_a_key_lives_for_its_whole_ttl_and_no_other_key_changes(client):
    with client.transaction() as t:
        t.put("a", "1", ttl=4.2)
        t.put("k", "2", ttl=4.2)
    assert client.get("a").lease == client.get("k").lease and client.ttl("a") == 5
    time.sleep(4.1)
    assert client.ttl("a") == 1
    with client.session(consistency="eventual") as session:
        assert session.touch("k", 7.01) and session.ttl("k") == 8
    time.sleep(7.01)
    assert client.ttl("a") is None and client.get("k").value == b"2"
    time.sleep(3)
    assert client.ttl("k") is None and not client.touch("k", 5)


@IN_VIRTUAL_TIME
def test_a_key_keeps_the_lease_of_a_lock_or_a_program(client):
    with client.lock("lock") as lock, client.lease(30) as own:
        client.put("k", "v", lease=own.id)
        for key in (lock.key, "k"):
            before = client.get(key)
            with pytest.raises(Refused, match=f"has the lease {before.lease:x} of a lock or a program"):
                client.touch(key, 600)
            assert client.get(key) == before and client.ttl(key) <= 30
        client.put("k", ignore_value=True, ttl=600)  # As the error advises.
    assert client.get("k").value == b"v"


def put_again(client, **options):
    client.delete("k")
    client.put("k", "new", **options)


@IN_VIRTUAL_TIME
def test_a_write_between_the_steps_of_a_touch_stays(cluster, keyspace, client, monkeypatch):
    write_with_ttls, writes = kv.write_with_ttls, []

    async def after_another_write(*arguments):
        if writes:
            await asyncio.to_thread(writes.pop())
        return await write_with_ttls(*arguments)

    monkeypatch.setattr(kv, "write_with_ttls", after_another_write)
    with Client(cluster.endpoints, keyspace=keyspace) as other, other.lease(30) as own:
        for write, is_touched, value, ttl in (
            (lambda: other.put("k", "new", ignore_lease=True), True, b"new", 600),
            (lambda: other.put("k", "new"), True, b"new", math.inf),
            (lambda: other.put("k", "new", lease=own.id), True, b"new", 30),
            (lambda: other.touch("k", 45), True, b"old", 45),
            (lambda: put_again(other), False, b"new", math.inf),
            (lambda: other.delete("k"), False, None, None),
        ):
            client.put("k", "old", ttl=20)
            writes.append(write)
            assert client.touch("k", 600) == is_touched
            assert getattr(client.get("k"), "value", None) == value and client.ttl("k") == pytest.approx(ttl, abs=12)


@IN_VIRTUAL_TIME
def test_ttl_follows_a_key_whose_lease_ends_between_its_steps(client, monkeypatch):
    seconds_left = kv.seconds_left

    async def after_a_new_lease(calls, number, timeout):
        monkeypatch.setattr(kv, "seconds_left", seconds_left)
        await client._wrapped.touch("k", 600)
        await calls_of(client).unary(lease.REVOKE, etcd.LeaseRevokeRequest(ID=number))
        return await seconds_left(calls, number, timeout)

    client.put("k", ttl=20)
    monkeypatch.setattr(kv, "seconds_left", after_a_new_lease)
    assert 600 <= client.ttl("k") <= 612


@IN_VIRTUAL_TIME
async def test_concurrent_touches_take_three_requests_each(endpoint, monkeypatch):
    async with AsyncClient(endpoint) as client:
        await client.put("k", "v", ttl=5)
        paths, unary = [], client._calls.unary
        monkeypatch.setattr(client._calls, "unary", lambda path, *a, **k: paths.append(path) or unary(path, *a, **k))
        assert all(await asyncio.gather(*(client.touch("k", 20) for _ in range(30))))
        assert len(paths) == 90 and await client.ttl("k") == 20


@pytest.mark.parametrize("ttl", [0, -1, math.inf, math.nan, timedelta(0), None, "60"])
async def test_an_invalid_ttl_is_refused_before_any_request(ttl, closed_endpoints):
    async with AsyncClient(closed_endpoints) as client:
        with pytest.raises((ValueError, TypeError), match="a time to live is a number of seconds above 0"):
            await client.touch("k", ttl)
