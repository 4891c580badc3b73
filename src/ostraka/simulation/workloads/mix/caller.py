"""The callers of the mix, their clients, and the random choice of their calls."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from random import Random
from typing import Final, TypeVar

from ostraka.client import AsyncClient
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.model.ids import NodeId, Rng, roll
from ostraka.simulation.simulation import Simulation

T = TypeVar("T")

PASSWORD: Final = "simulated"  # Of all users.

Action = Callable[["Caller"], Awaitable[None]]
"""Makes a call, and records its reply. Raises the client's errors."""


def pick(rng: Rng, choices: Sequence[T]) -> T:
    """One of the choices."""
    return choices[roll(rng, len(choices))]


def draw_weights(rng: Rng, actions: Sequence[T]) -> list[T]:
    """A random subset of the actions, in which some are repeated, so that they are picked more often."""
    one_in = pick(rng, (1, 2, 2, 4))
    chosen = [action for action in actions if roll(rng, one_in) == 0] or [pick(rng, actions)]
    return [action for action in chosen for _ in range(pick(rng, (1, 1, 4)))]


class Clients(AsyncExitStack):
    """The clients of one process, which its callers share. They are created when needed, and closed at the end."""

    def __init__(self, timeout: float, user: str) -> None:
        """`timeout`: seconds for each call. `user`: "" in a run without users."""
        super().__init__()
        self._user: Final = user
        self._timeout: Final = timeout
        self._clients: Final[dict[tuple[str, tuple[NodeId, ...]], AsyncClient]] = {}

    def get(self, keyspace: str, nodes: tuple[NodeId, ...]) -> AsyncClient:
        """The client of a keyspace, with these members as its endpoints."""
        if (keyspace, nodes) not in self._clients:
            endpoints, password = [f"n{node}:2379" for node in nodes], self._user and PASSWORD
            client = AsyncClient(
                endpoints, timeout=self._timeout, keyspace=keyspace, user=self._user, password=password
            )
            self._clients[keyspace, nodes] = client
            self.push_async_callback(client.close)
        return self._clients[keyspace, nodes]


class Caller:
    """A part of a program that makes one call after the other."""

    def __init__(self, world: Simulation, name: str, clients: Clients, node: NodeId) -> None:
        """`node`: its only endpoint. 0: all nodes, so that retries go to other ones."""
        self.name: Final = name
        self.node: Final = node
        self.number = 0  # The number of the current call, among those of all callers.
        self.rng = Random(0)  # Each call gets its own random source.
        self._world: Final = world
        self._clients: Final = clients

    def client(self, keyspace: str = "", node: NodeId = 0) -> AsyncClient:
        """The client of a keyspace. `node`: its only endpoint, unless the caller has one."""
        node = self.node or node
        return self._clients.get(keyspace, (node,) if node else tuple(self._world.all_nodes))

    @contextmanager
    def calling(self, kind: str, details: str, effect: str = "") -> Iterator[None]:
        """Report a call to the trace, and to the oracle of effects if its `effect` has a name."""
        world = self._world
        trace_id = world.trace.called(self.name, self.node, f"{kind} {details} (call {self.number})")
        if effect:
            world.oracle.effects.began(effect)
        try:
            yield
        except OstrakaError as error:
            world.counts[f"{kind}: {type(error).__name__}"] += 1
            executed = False if isinstance(error, NotExecuted) else None
            world.trace.answered(trace_id, f"{type(error).__name__}: {error}", executed)
            if effect:
                world.oracle.effects.failed(effect, error)
            raise
        except asyncio.CancelledError:
            world.trace.answered(trace_id, "the program has ended", None)
            raise
        world.counts[f"{kind}: ok"] += 1
        world.trace.answered(trace_id, "done")
