"""The proxies between the members of a local cluster."""

from __future__ import annotations

import asyncio
import gc
import socket
from pathlib import Path

import pytest

from ostraka.harness.cluster import HOST
from ostraka.harness.proxies import Proxied
from tests.process.conftest import STEADY
from tests.process.recorder import until

pytestmark = [pytest.mark.medium, pytest.mark.real("the proxies' sockets")]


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


def test_the_port_of_a_proxy_is_closed_while_its_member_is_dead(tmp_path: Path) -> None:
    """So the others replace a dead leader without an election timeout."""

    def is_open(node) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, node.address.peer)) == 0

    with Proxied(tmp_path, 2, "raft", STEADY) as cluster:
        cluster.start()
        for node in cluster.nodes:
            node.kill()
            until(lambda node=node: not is_open(node), "the port is closed", cluster)
            cluster.launch(node)
            until(lambda: all(map(is_open, cluster.nodes)), "the port is open again", cluster)
            cluster.await_ready()
