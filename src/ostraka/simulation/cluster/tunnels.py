"""The connections over which a simulated data node forwards its clients' calls to a member."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.model.ids import MILLISECOND, Duration, NodeId
from ostraka.simulation.cluster.base import BaseCluster
from ostraka.simulation.cluster.client_process import Service

RESEND_PAUSE: Final[Duration] = 50 * MILLISECOND  # The time between two attempts to send data over a cut link.


class Tunnels:
    """The connections that one process has opened."""

    def __init__(self, world: BaseCluster, node: NodeId, port_of: Callable[[NodeId], Service | None]) -> None:
        self._world: Final = world
        self._node: Final = node
        self._port_of: Final = port_of
        self._opened: Final[list[Tunnel]] = []

    def open(self, member: NodeId, protocol: asyncio.Protocol) -> Tunnel | OSError:
        port = self._port_of(member)
        if port is None or self._world.network.is_cut(self._node, member):
            return ConnectionRefusedError(f"n{member} can't be reached")
        self._world.counts["a connection for forwarded calls"] += 1
        self._opened.append(Tunnel(self._world, self._node, member, port, protocol))
        return self._opened[-1]

    def end(self) -> None:
        """Break all connections: the process has died."""
        for tunnel in self._opened:
            tunnel.abort()


class Tunnel(asyncio.Transport):
    """One connection. As with TCP, its data keep their order, and wait while the link is cut."""

    def __init__(
        self, world: BaseCluster, node: NodeId, member: NodeId, port: Service, protocol: asyncio.Protocol
    ) -> None:
        super().__init__()
        self._world: Final = world
        self._ends: Final = node, member
        self._port: Final = port
        self._protocol: Final = protocol
        self._in_flight: Final[deque[Callable[[], None]]] = deque()
        self._is_closed = False
        self._send(partial(port.opened, self))

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if data:
            self._send(partial(self._port.received, self, bytes(data)))

    def is_closing(self) -> bool:
        return self._is_closed

    def abort(self) -> None:
        self._send(partial(self._port.lost, self))
        self._is_closed = True

    def receive(self, data: bytes) -> None:
        self._send_back(partial(self._protocol.data_received, data))

    def closed_by_member(self, reason: str) -> None:
        self._send_back(partial(self._protocol.connection_lost, ConnectionResetError(reason)))

    def _send_back(self, deliver: Callable[[], None]) -> None:
        self._send(partial(self._world.members[self._ends[0]].post, lambda: None if self._is_closed else deliver()))

    def _send(self, deliver: Callable[[], None]) -> None:
        if not self._is_closed:
            self._in_flight.append(deliver)
            if len(self._in_flight) == 1:
                self._world.at(self._world.now + self._world.network.faults.delay, self._arrive)

    def _arrive(self) -> None:
        if self._world.network.is_cut(*self._ends):
            self._world.at(self._world.now + RESEND_PAUSE, self._arrive)
            return
        while self._in_flight:
            self._in_flight.popleft()()
