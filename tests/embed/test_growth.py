"""One embedded member grows into a cluster. Each way that leaves its data behind gets a warning with the steps."""

import asyncio
import json
import logging
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from ostraka import Node
from ostraka.cli.__main__ import main

pytestmark = pytest.mark.medium


PEERS = ["default=127.0.0.1:7101", "b=127.0.0.1:7102", "c=127.0.0.1:7103"]
STEPS = "keep the name 'default' on this machine, give the other members new directories"


@pytest.fixture(autouse=True)
def one_member(virtual_time, tmp_path, monkeypatch):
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


@pytest.mark.slow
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


def test_the_arguments_for_the_log_apply_until_the_node_is_closed():
    asyncio.run(run_briefly(log_level="info", log_format="json", log_outputs=["log"]))
    assert "info" in {json.loads(line)["level"] for line in Path("log").read_text().splitlines()}
    logger = logging.getLogger("ostraka")
    assert not logger.handlers and not logger.level


def test_founders_with_auto_join_start_one_by_one_and_replace_a_lost_disk():
    def member(name):
        return Node(name=name, data_dir=f"new/{name}", peers=PEERS, auto_join=True)

    async def story():
        async with asyncio.timeout(120), member("default") as first, member("b"):
            async with member("c") as last:
                await first.client().put("seat", "bob")
                await last.wait_until_ready()
            shutil.rmtree("new/c")
            async with member("c") as last:
                await last.wait_until_ready()
                assert (await last.client().get("seat")).value == b"bob"

    asyncio.run(story())


@pytest.mark.slow
def test_auto_restore_finds_only_the_backups_of_its_own_directory(tmp_path):
    async def keys(**arguments):
        async with Node(backups={"directory": str(tmp_path / "saved")}, auto_restore=True, **arguments) as node:
            await asyncio.sleep(90)
            return (await node.client().get_prefix("")).count

    os.mkdir("saved")
    assert asyncio.run(keys()) == 1
    shutil.rmtree("default.ostraka")
    assert asyncio.run(keys(data_dir="staging")) == 0
    assert asyncio.run(keys()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("peers", [[], PEERS], ids=["alone", "three"])
def test_nodes_with_backups_wait_for_a_restore_after_the_loss_of_their_directories(tmp_path, peers):
    names = [peer.partition("=")[0] for peer in peers] or ["default"]

    async def run(use):
        async with AsyncExitStack() as stack:
            backups = {"directory": str(tmp_path / "saved"), "interval": "10s"}
            nodes = [Node(name=name, peers=peers, data_dir=f"new/{name}", backups=backups) for name in names]
            for node in nodes:
                await stack.enter_async_context(node)
            return await use(nodes[0].client())

    async def put(client):
        await client.put("seat", "bob")
        await asyncio.sleep(30)

    async def get(client):
        await asyncio.sleep(30)
        return (await client.get("seat")).value

    asyncio.run(run(put))
    shutil.rmtree("new")
    with ThreadPoolExecutor() as pool:
        restore = pool.submit(restore_newest, os.path.abspath("new/default"))
        assert asyncio.run(asyncio.wait_for(run(get), 60)) == b"bob"
        assert restore.result() == 0


def restore_newest(directory):
    time.sleep(2)
    return main(["backup", "restore", "--newest", f"--endpoints={directory}"])
