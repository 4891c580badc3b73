"""Calls to members and data nodes that share one event loop."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from ostraka.api.services import METHODS
from ostraka.cli.serve.command import build
from ostraka.cli.serve.join import join
from ostraka.cli.serve.settings import read_settings
from ostraka.harness.cluster import free_ports
from ostraka.server.data_nodes import forwarding
from ostraka.server.joining import bootstrap
from ostraka.server.process.server import Server

from .ports import TEST_TIMEOUT


@pytest.fixture(autouse=True)
def patient_forwarding(monkeypatch):
    """All nodes share one loop. So its delay on a busy machine would look like the silence of a member."""
    monkeypatch.setattr(forwarding, "SILENT_TIMEOUTS", 1000)


async def prepare(arguments):
    settings, _ = read_settings(arguments, {}, [])
    config = build(settings, [])
    return config, await join(config, settings) if config.join and bootstrap.is_new(config) else None


def flags(directory, name, *more, scheme="http"):
    client, peer = (f"{scheme}://127.0.0.1:{port}" for port in free_ports(2))
    urls = f"--listen-client-urls={client} --advertise-client-urls={client} --listen-peer-urls={peer}"
    own = f"--name={name} {urls} --initial-advertise-peer-urls={peer} --bcrypt-cost=4"
    return [f"--data-dir={directory / name}", *own.split(), *more]


@asynccontextmanager
async def running(arguments):
    server = Server(asyncio.get_running_loop(), *await prepare(arguments))
    server.url = server.config.advertise_client_urls[0]
    ended = asyncio.create_task(server.run())
    try:
        await asyncio.wait_for(server.serves_clients.wait(), TEST_TIMEOUT)
        yield server
    finally:
        server.stop()
        await ended
        server.close()
        await asyncio.sleep(0.01)  # Sockets close in a later turn.


async def call(client, path, **fields):
    return await client.call(path, METHODS[path].request(**fields))
