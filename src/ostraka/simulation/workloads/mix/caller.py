"""A caller of the mix: the clients of one program, and the choice of its next call."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from random import Random
from typing import TYPE_CHECKING, Final, TypeVar

from ostraka.client import AsyncClient
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.model.ids import Dice, NodeId, roll

if TYPE_CHECKING:
    from ostraka.simulation.cluster.world import World

T = TypeVar("T")

Action = Callable[["Caller"], Awaitable[None]]
"""Makes a call, and records its answer. Raises the client's errors."""


def pick(dice: Dice, choices: Sequence[T]) -> T:
    """One of the choices."""
    return choices[roll(dice, len(choices))]


def draw_weights(dice: Dice, actions: Sequence[T]) -> list[T]:
    """A random subset of the actions, in which some are repeated, so that they are picked more often."""
    return [each for each in actions for _ in range(pick(dice, (0, 1, 1, 4)))] or [*actions]


class Caller(AsyncExitStack):
    """The clients with which a program makes some calls, one after the other. They are closed at the end."""

    def __init__(self, world: World, name: str, node: NodeId, timeout: float) -> None:
        """`node`: the only endpoint; 0: all members. `timeout`: seconds for each call."""
        super().__init__()
        self.name: Final = name
        self.node: Final = node
        self.dice = Random(0)  # Each call gets its own random source.
        self.number = 0  # The number of the present call, among those of all callers.
        self._world: Final = world
        self._timeout: Final = timeout
        self._clients: Final[dict[str, AsyncClient]] = {}

    def client(self, keyspace: str = "") -> AsyncClient:
        """The client of a keyspace."""
        if keyspace not in self._clients:
            endpoints = [f"n{each}:2379" for each in ([self.node] if self.node else self._world.nodes)]
            self._clients[keyspace] = AsyncClient(endpoints, timeout=self._timeout, keyspace=keyspace)
            self.push_async_callback(self._clients[keyspace].close)
        return self._clients[keyspace]

    def in_background(self, work: Awaitable[None]) -> None:
        """Let some work go on until the clients are closed. If it fails, the caller fails then."""
        task = asyncio.ensure_future(work)

        async def end() -> None:
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled():
                task.result()

        self.push_async_callback(end)

    @contextmanager
    def calling(self, kind: str, details: str, effect: str = "") -> Iterator[None]:
        """Report a call to the trace, and to the judge of effects if its `effect` has a name."""
        world = self._world
        trace_id = world.trace.called(self.name, self.node, f"{kind} {details} (call {self.number})")
        if effect:
            world.judge.effects.began(effect)
        try:
            yield
        except OstrakaError as error:
            world.counts[f"{kind}: {type(error).__name__}"] += 1
            executed = False if isinstance(error, NotExecuted) else None
            world.trace.answered(trace_id, f"{type(error).__name__}: {error}", executed)
            if effect:
                world.judge.effects.failed(effect, error)
            raise
        except asyncio.CancelledError:
            world.trace.answered(trace_id, "the program has ended", None)
            raise
        world.counts[f"{kind}: ok"] += 1
        world.trace.answered(trace_id, "done")
