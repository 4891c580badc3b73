"""A member without data founds a cluster only if no other member can have data."""

from __future__ import annotations

import asyncio

import msgspec
import pytest

from ostraka.harness.cluster import free_ports
from ostraka.server.process import bootstrap
from ostraka.server.process.discovery import discover
from ostraka.server.process.server import hello_of
from ostraka.transport import wire
from tests.server.ports import TEST_TIMEOUT, in_loop
from tests.server.running import Run, configuration


def members(directory, count):
    cluster = {f"n{number}": (f"http://127.0.0.1:{port}",) for number, port in enumerate(free_ports(count))}
    return [
        msgspec.structs.replace(
            configuration(directory / name),
            name=name,
            initial_cluster=cluster,
            listen_peer_urls=urls,
            initial_advertise_peer_urls=urls,
        )
        for name, urls in cluster.items()
    ]


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(bootstrap, "JOIN_RETRY_INTERVAL", 0.01)


@in_loop
async def test_a_single_member_founds_at_once(tmp_path):
    [config] = members(tmp_path, 1)
    assert await discover(config, hello_of(config)) is None


@in_loop
async def test_a_majority_without_data_waits_for_the_last_member(tmp_path, monkeypatch):
    *two, last = members(tmp_path, 3)
    ask, rounds = bootstrap.Inquiry.ask, []

    async def counted(self):
        found = await ask(self)
        rounds.append(wire.NO_DATA in self.failures.values())
        return found

    monkeypatch.setattr(bootstrap.Inquiry, "ask", counted)
    waiting = [asyncio.create_task(discover(each, hello_of(each))) for each in two]
    async with asyncio.timeout(TEST_TIMEOUT):
        while sum(rounds) < 4:
            assert not any(each.done() for each in waiting)
            await asyncio.sleep(0.01)
        async with Run(last):  # It has founded the cluster, and waits for the others.
            done, rest = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            assert done.pop().result() is None
    for each in rest:
        each.cancel()
    await asyncio.gather(*rest, return_exceptions=True)


@in_loop
async def test_a_late_founder_keeps_its_place_in_the_running_cluster(tmp_path):
    first, second, late = members(tmp_path, 3)
    async with Run(first) as run, Run(second), asyncio.timeout(TEST_TIMEOUT):
        await run.published()
        assert await discover(late, hello_of(late)) is None
