"""The client's objects for buckets, without a server. `tests/process/features/test_buckets.py` has a cluster."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, BucketSession
from ostraka.client.buckets import CHANGE, AsyncBucket, AsyncCounter, Quorums, plain
from ostraka.client.connections import calls
from ostraka.errors import Refused, TooFewReplicas, Unavailable

from .scripted import Server


def test_fields_with_the_same_name_are_all_shown():
    """Two clients can create a field with different types at the same time."""
    parts = (("a", "set", {"elements": [b"x"]}), ("a", "counter", {"counter": 1}), ("b", "counter", {"counter": 2}))
    fields = [
        etcd.BucketField(name=name.encode(), value=etcd.BucketValue(type=kind, **value)) for name, kind, value in parts
    ]
    shown = plain(etcd.BucketValue(type="map", fields=fields))
    assert shown == {b"a:set": frozenset([b"x"]), b"a:counter": 1, b"b": 2}


def test_numbers_that_no_request_can_have_are_refused():
    nowhere: Any = None
    with pytest.raises(Refused, match="is too large: add at most 9007199254740992"):
        asyncio.run(AsyncCounter(nowhere).add(-(10**20)))
    with pytest.raises(Refused, match="read=-1"):
        AsyncBucket(nowhere, "hits", Quorums(read=-1), None)


def test_each_change_has_the_context_of_the_last_read_or_change():
    sent = []

    async def unary(path, request, timeout, **options):
        sent.append(request)
        return etcd.BucketGetResponse(context=b"%d" % len(sent))

    async def use():
        scripted = SimpleNamespace(unary=unary, loop=asyncio.get_running_loop(), timeout=1)
        cart = AsyncBucket(scripted, "cart", Quorums(), None).set("alice")
        await cart.value()
        await cart.add("x")
        await cart.remove("x")
        await cart.delete()

    asyncio.run(use())
    assert [(each.context, each.observed) for each in sent[1:]] == [(b"", b"1"), (b"", b"2"), (b"3", b"")]


async def test_each_field_of_a_map_has_its_own_context():
    sent = []

    async def unary(path, request, timeout, **options):
        sent.append(request)
        return etcd.BucketGetResponse(context=b"%d" % len(sent))

    scripted = SimpleNamespace(unary=unary, loop=asyncio.get_running_loop(), timeout=1)
    user = AsyncBucket(scripted, "users", Quorums(), None).map("alice")
    await user.value()
    await user.set("tags").add("x")
    await user.register("name").assign("Alice")
    await user.set("tags").remove("x")  # The reply to the assignment lacks the addition.
    assert [(each.context, each.observed) for each in sent[1:]] == [(b"", b"1"), (b"1", b""), (b"", b"2")]


async def test_a_change_is_not_sent_to_a_member_that_is_paused(monkeypatch):
    """No other member could make the change then, because the paused one may still execute it."""
    monkeypatch.setattr(calls, "MAX_SILENCE", 0.0)
    async with Server() as paused, Server() as other, AsyncClient([paused.endpoint, other.endpoint]) as client:
        asked = []
        for server in (paused, other):
            server.router.unary(CHANGE, lambda call, message, server=server: (asked.append(server), call.reply(b"")))
        cart = client.bucket("cart").set("alice")
        while paused not in asked or other not in asked:
            await asyncio.gather(*(cart.insert("x") for _ in range(4)))
        paused.silent = True
        await asyncio.sleep(0.01)  # Its last answers arrive.
        asked.clear()
        for _ in range(4):
            await cart.insert("x")
        assert asked == [other] * 4

        other.silent = True
        await asyncio.sleep(0.01)
        with pytest.raises(Unavailable, match="no answer yet"):
            await cart.insert("x", timeout=0.05)
        paused.speak()
        await cart.insert("x")
        assert asked[4:] == [paused]


async def test_a_refused_change_is_retried_as_a_first_attempt_until_its_timeout():
    ages = []

    async def unary(path, request, timeout, **options):
        ages.append(request.age_ms)
        if len(ages) < 3:
            raise TooFewReplicas("W = 2 can't be reached")
        return etcd.BucketChangeResponse()

    scripted = SimpleNamespace(unary=unary, loop=asyncio.get_running_loop(), timeout=60)
    await AsyncBucket(scripted, "cart", Quorums(), None).set("alice").insert("x")
    assert ages == [0, 0, 0]


async def test_a_scan_continues_its_session():
    sent = []

    async def unary(path, request, **options):
        sent.append(request.session)
        return etcd.BucketScanResponse(session=b"after %d" % len(sent))

    session = BucketSession(b"old")
    assert not [pair async for pair in AsyncBucket(SimpleNamespace(unary=unary), "cart", Quorums(), session).scan()]
    assert (sent[:3], session.token) == ([b"old", b"after 1", b"after 2"], b"after %d" % len(sent))
