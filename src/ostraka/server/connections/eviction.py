"""The clients' connections by address, and the choice of one to close when a node has no capacity for another.

One address may use all capacity, so a proxy needs no setting. But it loses connections to any address that has fewer,
so a program that leaks them locks nobody else out. Users play no part: a new connection has not named one yet.

Evidence: tests/server/connections/test_many_connections.py.
"""

from __future__ import annotations

from collections import OrderedDict
from enum import IntEnum, auto
from itertools import islice
from typing import Final, Protocol

from ostraka.model.certificates import ClientCertificate

IDLE_SECONDS: Final = 10  # A connection is idle after this time without a call.
SAMPLE_SIZE: Final = 16  # Connections of one list that a choice compares. The next choice takes the next ones.
MAX_SWAPS_PER_TICK: Final = 10
"""Evictions in a tick of the listener, after which only silent connections and those of the largest address go.

gRPC's clients reconnect at once, so they would replace each other in a busy loop. After a refusal, they back off.
"""


class Use(IntEnum):
    """The use of a connection. The lowest is closed first."""

    SILENT = auto()  # The client has not even chosen a protocol.
    UNUSED = auto()  # It has never made a call.
    IDLE = auto()
    RECENT = auto()  # It has no open call, and is not idle yet.
    BUSY = auto()


class Evictable(Protocol):
    """A client's connection."""

    def use(self) -> Use: ...
    def abort(self) -> None: ...


class ConnectionTable:
    """The open connections of one node."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.certificates: Final[dict[Evictable, ClientCertificate]] = {}  # The accepted certificates of clients.
        self._addresses: Final = OrderedDict[Evictable, str]()
        self._by_address: Final[dict[str, OrderedDict[Evictable, str]]] = {}
        self._swaps = 0

    def __len__(self) -> int:
        return len(self._addresses)

    def counts(self) -> dict[str, int]:
        """The number of connections of each address."""
        return {address: len(own) for address, own in self._by_address.items()}

    def add(self, connection: Evictable, address: str, certificate: ClientCertificate | None = None) -> None:
        if certificate is not None:
            self.certificates[connection] = certificate
        self._addresses[connection] = address
        self._by_address.setdefault(address, OrderedDict())[connection] = address

    def remove(self, connection: Evictable) -> None:
        self.certificates.pop(connection, None)
        address = self._addresses.pop(connection, None)
        if address is not None:
            del self._by_address[address][connection]
            if not self._by_address[address]:
                del self._by_address[address]

    def tick(self) -> None:
        self._swaps = 0

    def free_slot(self, address: str, is_urgent: bool = False) -> bool:
        """Close a connection for a new one from this address. Returns False if the new one must be refused.

        `is_urgent`: the other connections of the address don't count against it.
        """
        own = OrderedDict[Evictable, str]() if is_urgent else self._by_address.get(address, OrderedDict())
        largest = max(self._by_address.values(), key=len, default=own)
        # With a difference of one, two addresses would take the same place from each other for ever.
        candidates = _sample(largest) if len(largest) > len(own) + 1 else []
        spare = Use.IDLE if self._swaps < MAX_SWAPS_PER_TICK else Use.SILENT
        for candidate in (*_sample(own), *_sample(self._addresses)):
            if candidate.use() <= spare and len(self._by_address[self._addresses[candidate]]) >= len(own):
                candidates.append(candidate)
        if not candidates:
            return False
        victim = min(candidates, key=lambda candidate: candidate.use())
        self._swaps += 1
        self.remove(victim)
        victim.abort()
        return True


def _sample(connections: OrderedDict[Evictable, str]) -> list[Evictable]:
    """The first connections, which move to the end."""
    sample = list(islice(connections, SAMPLE_SIZE))
    for connection in sample:
        connections.move_to_end(connection)
    return sample
