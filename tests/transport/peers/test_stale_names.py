"""A node's name leads to its former address, while it has called from its new one."""

import asyncio
import socket
from concurrent.futures import Future
from contextlib import ExitStack
from unittest.mock import patch

import pytest
from tests.transport.peers.pairs import RecordingReceiver, hello, listening, url
from tests.virtual.coroutines import run_virtually

from ostraka.transport import resolver
from ostraka.transport.peers.network import Channel
from ostraka.transport.peers.tcp import TcpNetwork


@pytest.mark.parametrize("former", ["silent", "closed", "another node", "no record", "no name server"])
def test_a_further_connection_goes_to_the_address_of_the_link(former):
    async def scene(stack):
        loop, lookup, served = asyncio.get_running_loop(), Future(), []
        sockets = {1: listening(), 2: listening()}
        port = sockets[1].getsockname()[1]
        old = stack.enter_context(socket.create_server(("127.0.0.2", port)))
        lookup.set_running_or_notify_cancel()
        if former == "no record":
            lookup.set_exception(socket.gaierror())
        elif former != "no name server":
            lookup.set_result(["127.0.0.2"])
        if former == "closed":
            old.close()
        elif former == "another node":
            sockets[3] = old
        stack.enter_context(patch.object(resolver, "_shared_lookup", lambda host: lookup))
        networks = {node: TcpNetwork(loop, hello(node), [sock]) for node, sock in sockets.items()}
        urls = {1: f"http://moved.invalid:{port}", 2: url(sockets[2])}
        for node, network in networks.items():
            network.data_node_url = {2: urls[2]}.get
            network.serve_client = lambda hello, node=node: served.append(node) or asyncio.Protocol()
            network.start(RecordingReceiver())
            network.connect({2: ""} if node == 3 else urls)
            stack.callback(network.close)
        data_node = networks[2]
        await data_node.receiver.until(lambda: data_node.receiver.up)

        began = loop.time()
        (await data_node.open_for_client(1, "", "", asyncio.Protocol())).close()
        assert served[-1] == 1 and loop.time() - began < 0.5
        assert await data_node.peer_answers(data_node._links[1, Channel.CONSENSUS])

    async def run():
        with ExitStack() as stack:
            await scene(stack)
        await asyncio.sleep(0.1)

    run_virtually(run())
