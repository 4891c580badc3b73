"""Fixtures for the tests of embedded members."""

from contextlib import asynccontextmanager

import pytest

from ostraka.embed import Node, replicate
from ostraka.embed.deploying import checkpointer, code_change, deploy_context, deploys
from ostraka.model.ids import MILLISECOND, SECOND
from tests.embed.banks import load


@pytest.fixture
def quick_deploys(monkeypatch):
    """Shorter waits, since even an idle second of a simulated PBFT cluster takes much CPU time."""
    monkeypatch.setattr(checkpointer, "IDLE_TIME", 200 * MILLISECOND)
    monkeypatch.setattr(deploys, "CHECK_INTERVAL", 100 * MILLISECOND)
    for module in (code_change, deploy_context):
        monkeypatch.setattr(module, "STEP_TIMEOUT", 400 * MILLISECOND)


@pytest.fixture
def started(tmp_path, monkeypatch):
    monkeypatch.setattr(checkpointer, "IDLE_TIME", 3600 * SECOND)

    @asynccontextmanager
    async def start(cls, crashes=False, **options):
        replicated = replicate(cls, name="Bank")
        async with Node(replicated, data_dir=tmp_path, timeout=60, **options) as node:
            yield replicated
            if crashes:
                node._server.stop("a crash")

    return start


@pytest.fixture
def program(tmp_path_factory, monkeypatch):
    """Imports the class `Bank` from a new file, with these environment variables."""

    def program(text, **environment):
        for name, value in environment.items():
            monkeypatch.setenv(name, str(value))
        return load(text, tmp_path_factory.mktemp("code") / "bank.py")

    return program
