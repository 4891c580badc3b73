"""Calls to the KV service of a member, and the parts of a streamed range."""

from __future__ import annotations

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.model.requests import Request
from tests.server.scripted import Listening, World

KV = "/etcdserverpb.KV/"


def do(world, *commands):
    for command in commands:
        world.group.propose(Request(c.encode(command)), lambda reply, error: None)
    world.settle()


def turn(world: World, times: int = 1) -> None:
    for _ in range(times):
        world.clock.turn()
        world.deliver()


def ended(world: World, stream: Listening) -> Listening:
    """The stream after its last part."""
    world.engine.decide()
    for _ in range(10_000):
        if stream.outcome is not None:
            return stream
        turn(world)
    raise AssertionError(f"it never ends, after {len(stream.heard)} parts")


def merged(stream: Listening) -> object:
    """All parts merged into one reply. Only the last part may have fields other than keys."""
    assert stream.outcome is not None and stream.outcome.status == 0, stream.outcome
    *first, last = (part.range_response for part in stream.heard)
    assert all(part.kvs and part == etcd.RangeResponse(kvs=part.kvs) for part in first)
    assert last.HasField("header")
    whole = etcd.RangeResponse()
    for part in (*first, last):
        whole.MergeFrom(part)
    return whole
