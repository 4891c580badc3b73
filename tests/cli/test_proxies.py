"""The proxies between the members of a local cluster."""

from __future__ import annotations

import asyncio
import gc
import socket
from pathlib import Path

import pytest

from ostraka.harness.cluster import HOST
from ostraka.harness.proxies import Proxied


@pytest.mark.parametrize("turns", range(6))
def test_a_connection_that_comes_at_the_end_is_closed(tmp_path: Path, turns: int) -> None:
    """`turns`: the number of turns of the event loop between the connection and the end."""
    cluster = Proxied(tmp_path, 1, "raft")

    async def connect_and_end() -> None:
        with socket.create_connection((HOST, cluster.nodes[0].address.peer)):
            for _ in range(turns):
                await asyncio.sleep(0)
            await cluster._end()

    asyncio.run_coroutine_threadsafe(connect_and_end(), cluster._loop).result()
    cluster.close()
    gc.collect()  # An open connection would cause a warning.
