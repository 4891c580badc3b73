"""Single gRPC calls and streams to one node. Unlike the client, they repeat nothing, and show each error as it is."""

import socket
import time
from contextlib import contextmanager, suppress

from ostraka.transport.http2.client import ClientConnection
from tests.server.scripted import WaitingCalls
from tests.virtual.cluster import until
from tests.virtual.inside import KEYSPACE_PORT


class Connection(WaitingCalls):
    def __init__(self, node, port=2379):
        self.now = time.monotonic_ns()
        self.client = ClientConnection("test", lambda: None, self.now)
        self._socket = socket.create_connection((node.address, port))
        self._socket.setblocking(False)

    def deliver(self):
        self.now = time.monotonic_ns()
        with suppress(BlockingIOError):
            self.client.feed(self._socket.recv(1 << 20), self.now)
        self._socket.sendall(self.client.take())

    def until(self, condition, seconds=30):
        return until(lambda: self.deliver() or condition(), seconds)

    def close(self):
        self._socket.close()


class Port(Connection):
    """A connection to a node of an `InspectedCluster`.

    It uses the port of the keyspace `orders`, or the usual client port if `keyspace` is empty.
    """

    def __init__(self, cluster, number, keyspace="orders"):
        self.cluster = cluster
        self.member = cluster.nodes[number].member
        self._is_corked = False
        super().__init__(cluster.machines[number], KEYSPACE_PORT if keyspace else 2379)

    def until(self, condition, seconds=30):
        return self.cluster.until(lambda: self.deliver() or condition(), seconds)

    def step_until(self, condition):
        return self.cluster.step_until(lambda: self.deliver() or condition())

    def wait(self, seconds):
        """Let time pass, and exchange bytes meanwhile."""
        end = time.monotonic() + seconds
        self.until(lambda: time.monotonic() >= end, 2 * seconds)

    def deliver(self):
        if not self._is_corked:
            super().deliver()

    @contextmanager
    def together(self):
        """Send all calls of the `with` block in one packet, so the node reads them in one turn."""
        self._is_corked = True
        yield
        self._is_corked = False
        self.deliver()
