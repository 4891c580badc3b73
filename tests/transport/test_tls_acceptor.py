"""The pace at which a port with TLS accepts connections."""

import asyncio
import socket
from contextlib import ExitStack, closing
from itertools import pairwise

from ostraka.transport.tls_acceptor import MAX_ACCEPTS_PER_TURN, TlsAcceptor

CLIENTS = 100


def test_a_burst_of_connections_is_spread_over_many_turns_of_the_loop():
    async def count_handshakes(port):
        """The clients stay silent, so the acceptor needs neither credentials nor protocols."""
        counts = [0]
        with closing(TlsAcceptor(asyncio.get_running_loop(), port, None, None, None, None)) as acceptor:
            while counts[-1] < CLIENTS:
                await asyncio.sleep(0)
                counts.append(len(acceptor.handshakes))
        await asyncio.gather(*acceptor.handshakes, return_exceptions=True)
        return counts

    with ExitStack() as stack:
        port = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=CLIENTS))
        for _ in range(CLIENTS):
            stack.enter_context(socket.create_connection(port.getsockname()))
        counts = asyncio.run(count_handshakes(port))
    assert max(after - before for before, after in pairwise(counts)) <= MAX_ACCEPTS_PER_TURN
