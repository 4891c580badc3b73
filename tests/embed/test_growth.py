"""One embedded member grows into a cluster. Each way that leaves its data behind gets a warning with the steps."""

import asyncio
import json
import logging
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from ostraka import Node

PEERS = ["default=127.0.0.1:7101", "b=127.0.0.1:7102", "c=127.0.0.1:7103"]
STEPS = "keep the name 'default' on this machine, give the other members new directories"


@pytest.fixture(autouse=True)
def one_member(virtual_processes, tmp_path, monkeypatch):
    async def write():
        async with Node() as node:
            await node.client().put("seat", "ann")

    monkeypatch.chdir(tmp_path)
    asyncio.run(write())


async def run_briefly(**arguments):
    async with Node(**arguments):
        await asyncio.sleep(1)


def test_a_new_name_gets_a_warning(caplog):
    asyncio.run(run_briefly(name="b", peers=PEERS))
    assert "b.ostraka is a new, empty database" in caplog.text and STEPS in caplog.text


def test_new_peers_get_a_warning(caplog):
    asyncio.run(run_briefly(peers=PEERS))
    assert "has never had the members b, c" in caplog.text and STEPS in caplog.text


@pytest.mark.parametrize("order", [("default", "b", "c"), ("c", "b", "default")])
def test_the_steps_of_the_warnings_keep_the_data(order, caplog):
    async def grow():
        nodes = {name: Node(name=name, peers=PEERS, join=True, auto_join=True) for name in order}
        async with AsyncExitStack() as stack, asyncio.timeout(120):
            async with asyncio.TaskGroup() as starts:
                for node in nodes.values():
                    starts.create_task(stack.enter_async_context(node))
                    await asyncio.sleep(2)
            while sum(not each.learner for each in await nodes["default"].client().members()) < 3:
                await asyncio.sleep(1)
            await nodes["default"].close()
            await nodes["b"].client().put("other seat", "bob")
            assert (await nodes["c"].client().get("seat")).value == b"ann"
            async with Node(peers=PEERS) as first:
                await first.wait_until_ready()
                members = await first.client().members()
                assert {f"{each.name}={each.peer_urls[0].removeprefix('http://')}" for each in members} == set(PEERS)

    asyncio.run(grow())
    assert STEPS not in caplog.text


def test_an_address_that_contradicts_the_peers_gets_a_warning(caplog):
    Node(peers=PEERS, address="127.0.0.1:7101")
    assert not caplog.text
    Node(peers=PEERS, address="127.0.0.1:7109")
    assert "Node ignores address" in caplog.text


def test_the_arguments_for_the_log_apply_until_the_node_is_closed():
    asyncio.run(run_briefly(log_level="info", log_format="json", log_outputs=["log"]))
    assert "info" in {json.loads(line)["level"] for line in Path("log").read_text().splitlines()}
    logger = logging.getLogger("ostraka")
    assert not logger.handlers and not logger.level
