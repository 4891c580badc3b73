"""Calls to members and data nodes that share one event loop."""

from __future__ import annotations

import pytest

from ostraka.api.services import METHODS
from ostraka.cli.serve.command import build
from ostraka.cli.serve.join import join
from ostraka.cli.serve.settings import read_settings
from ostraka.server.data_nodes import forwarding
from ostraka.server.process.membership import bootstrap


@pytest.fixture(autouse=True)
def patient_forwarding(monkeypatch):
    """All nodes share one loop. So its delay on a busy machine would look like the silence of a member."""
    monkeypatch.setattr(forwarding, "SILENT_TIMEOUTS", 1000)


async def prepare(arguments):
    settings, _ = read_settings(arguments, {}, [])
    config = build(settings, [])
    return config, await join(config, settings) if config.join and bootstrap.is_new(config) else None


async def call(client, path, **fields):
    return await client.call(path, METHODS[path].request(**fields))
