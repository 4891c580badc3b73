"""`create_bucket`, with a cluster and under the fixtures of the pytest plugin."""

import asyncio
import re
import subprocess
import sys
import time
from contextlib import AsyncExitStack
from datetime import timedelta

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient, Client
from ostraka.client.bucket_creation import CREATE
from ostraka.errors import AlreadyExists, OutcomeUnknown, Refused
from ostraka.harness.cluster import Cluster
from tests.client.conftest import create_keyspace
from tests.conftest import CONSENSUS

pytestmark = pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT clusters have no buckets")
ON_OSTRAKA = pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)


@pytest.fixture
def three(virtual_time, tmp_path):
    with Cluster(tmp_path, 3, consensus=CONSENSUS) as cluster:
        cluster.start()
        time.sleep(2)
        yield cluster


async def test_instances_start_at_once_at_different_members(three):
    async def start(client, name, kind):
        bucket = await client.create_bucket(name, kind)
        await bucket.counter("starts").add(1)

    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(AsyncClient(endpoint)) for endpoint in three.endpoints * 2]
        await asyncio.gather(*(start(client, "hits", "counter") for client in clients))
        assert await clients[0].bucket("hits", read=3).counter("starts").value() == 6
        starts = map(start, clients, ["mixed"] * 6, ["counter", "grow-only-counter"] * 3)
        kinds = [type(result) for result in await asyncio.gather(*starts, return_exceptions=True)]
        assert kinds in ([type(None), AlreadyExists] * 3, [AlreadyExists, type(None)] * 3)


def test_each_other_setting_is_an_error(three):
    with Client(three.endpoints) as client:
        client.create_bucket("plain")
        client.create_bucket("plain", "register", replicas=3, read=2, write=2, durable_write=2)
        for name, default, other in (
            ("type", "register", "set"),
            ("replicas", 3, 2),
            ("read", 2, 1),
            ("write", 2, 3),
            ("durable_write", 2, 1),
            ("available", False, True),
            ("strict", False, True),
            ("ttl", None, 60.0),
        ):
            with pytest.raises(AlreadyExists, match=re.escape(f"exists with {name}={default!r}, not {other!r};")):
                client.create_bucket("plain", **{name: other})
            for _ in range(2):
                client.create_bucket(name, **{name: other})
            with pytest.raises(AlreadyExists, match=re.escape(f"exists with {name}={other!r}, not {default!r};")):
                client.create_bucket(name)


@ON_OSTRAKA
def test_the_command_creates_the_same_bucket(endpoint):
    assert main(["bucket", "create", "cart", "--type", "set", "--ttl", "2007ms", "--endpoints", endpoint]) == 0
    with Client(endpoint) as client:
        for ttl in (2.007, timedelta(milliseconds=2007)):
            assert client.create_bucket("cart", "set", ttl=ttl).set("ann").add("fig") == {b"fig"}


@ON_OSTRAKA
def test_wrong_settings_create_nothing(endpoint):
    create_keyspace(endpoint, [b"b", b"c"])
    with Client(endpoint, keyspace="sharded") as client:
        for name, settings, reason in (
            ("Cart", {}, "name 'Cart' is invalid"),
            ("sharded", {}, "the keyspace 'sharded' exists already"),
            ("cart", {"type": "list"}, "no value type 'list'"),
            ("cart", {"replicas": 2}, "ring has 1 members"),
            ("cart", {"ttl": 0}, "a time to live is"),
        ):
            with pytest.raises((Refused, ValueError), match=reason):
                client.create_bucket(name, **settings)
        client.create_bucket("cart", "flag").flag("k").enable()


@ON_OSTRAKA
async def test_a_lost_reply_is_no_error(endpoint, monkeypatch):
    async def lose_reply(path, *arguments, **options):
        reply = await unary(path, *arguments, **options)
        if path == CREATE:
            raise OutcomeUnknown("the connection is lost")
        return reply

    async with AsyncClient(endpoint) as client:
        unary = client._calls.unary
        monkeypatch.setattr(client._calls, "unary", lose_reply)
        assert (await client.create_bucket("cart")).name == "cart"


PROGRAM_WITH_TESTS = """
import ostraka, pytest

cart = ostraka.connect().create_bucket("cart", "set", available=True)

@pytest.mark.parametrize("item", [b"fig", b"pear"])
def test_each_test_begins_with_empty_buckets(ostraka_database, item):
    assert cart.set("ann").add(item) == {item}
    assert ostraka_database.create_bucket("hits", "counter").counter("home").add(1) == 1
"""


@pytest.mark.slow
@pytest.mark.real("it runs pytest")
def test_a_program_with_buckets_runs_under_the_fixtures(tmp_path):
    (tmp_path / "test_shop.py").write_text(PROGRAM_WITH_TESTS)
    command = [sys.executable, "-m", "pytest", "-q"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "2 passed" in done.stdout, done.stdout + done.stderr
