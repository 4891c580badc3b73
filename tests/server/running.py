"""A whole server in the test's event loop, and commands beside it."""

from __future__ import annotations

import asyncio
import sys
from functools import partial
from pathlib import Path

from ostraka.database.commands import ListMembers
from ostraka.harness.cluster import free_ports
from ostraka.server.basics.config import ServerConfig
from ostraka.server.process.server import Server
from tests import preloaded
from tests.virtual.loopback import run_in
from tests.virtual.system.replacements import this_thread

from .ports import TEST_TIMEOUT


def configuration(directory: Path, **others: object) -> ServerConfig:
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    options = {"initial_cluster": {"n1": (peer,)}, **others}
    return ServerConfig(
        name="n1",
        data_dir=directory / "data",
        listen_client_urls=(client,),
        advertise_client_urls=(client,),
        listen_peer_urls=(peer,),
        initial_advertise_peer_urls=(peer,),
        **options,
    )


class Run:
    """A server in this event loop, from start to end."""

    def __init__(self, config: ServerConfig) -> None:
        self.config = config

    async def __aenter__(self) -> Run:
        loop = asyncio.get_running_loop()
        self.server = Server(loop, self.config)
        loop.set_exception_handler(self.server.unexpected)
        self.ended = loop.create_task(self.server.run())
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.server.stop()
        await self.ended
        self.server.close()
        await asyncio.sleep(0.01)  # Sockets close in a later turn.

    async def published(self) -> None:
        async with asyncio.timeout(TEST_TIMEOUT):
            while not self.server.group.query(ListMembers()).registrations:
                await asyncio.sleep(0.001)

    async def reason(self) -> str:
        async with asyncio.timeout(TEST_TIMEOUT):
            return await self.ended


async def run_command(*words):
    """Run `ostraka` in a process of its own, which is virtual if the test is."""
    run = partial(run_in, this_thread.world) if this_thread.world else preloaded.run
    return await asyncio.to_thread(run, [sys.executable, "-P", "-m", "ostraka.cli", *map(str, words)])


async def complaint(*words):
    """The output of a command that must fail."""
    ended = await run_command(*words)
    assert ended.returncode == 1, ended.stdout + ended.stderr
    return ended.stdout + ended.stderr
