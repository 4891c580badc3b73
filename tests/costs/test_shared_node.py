"""The work that sessions add to the writes of a shared node's client, as a count of Python's calls."""

import asyncio
import sys

import pytest

import ostraka
from ostraka.embed import Node
from tests.virtual.coroutines import run_virtually


async def one_by_one(client):
    for number in range(50):
        await client.put(f"key/{number}", "value")


async def burst(client):
    await asyncio.gather(*(client.put(f"key/{number}", "value") for number in range(2000)))


async def count_calls(load, directory, shared):
    """The calls in the client and the member. Only the client of a shared node has sessions."""
    calls = 0

    def count(frame, event, value):
        nonlocal calls
        calls += event == "call" and not frame.f_globals.get("__name__", "").startswith("tests.")

    async with Node(data_dir=directory, shared=shared) as node:
        for _ in range(10):
            await node.client().put("first")
        sys.setprofile(count)
        try:
            await load(node.client())
        finally:
            sys.setprofile(None)
    return calls


@pytest.mark.slow
@pytest.mark.skipif(ostraka.is_compiled(), reason="calls of compiled code can't be counted")
@pytest.mark.parametrize(("load", "max_ratio"), [(one_by_one, 1.15), (burst, 1.35)])
def test_sessions_add_little_work_to_writes(load, max_ratio, tmp_path):
    plain = run_virtually(count_calls(load, tmp_path / "plain", shared=False))
    in_sessions = run_virtually(count_calls(load, tmp_path / "shared", shared=True))
    assert in_sessions / plain < max_ratio
