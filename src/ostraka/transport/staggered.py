"""Staggered attempts to connect: if one gets no response, the next one starts beside it.

Follows:  RFC 8305, "Happy Eyeballs", §5.
Departs:  the pauses grow, since all attempts may go to one busy server.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Final, TypeVar

ATTEMPT_DELAY: Final = 0.25  # Seconds between the first two attempts.
DELAY_FACTOR: Final = 1.5

Connection = TypeVar("Connection")


async def first_connection(
    attempts: Iterator[Coroutine[Any, Any, Connection]],
    discard: Callable[[Connection], None],
    delay: float = ATTEMPT_DELAY,
) -> Connection:
    """The first connection that is made. If all attempts fail, raises the error of the first one.

    The other attempts are cancelled. `discard` closes a connection that one of them has made nevertheless.
    """
    tasks: list[asyncio.Task[Connection]] = []
    winner = None
    try:
        while not (connected := _connected(tasks)):
            if (attempt := next(attempts, None)) is not None:
                tasks.append(asyncio.create_task(attempt))
            pending = [task for task in tasks if not task.done()]
            if not pending:
                return tasks[0].result()
            await asyncio.wait(pending, timeout=delay, return_when=asyncio.FIRST_COMPLETED)
            delay *= DELAY_FACTOR
        await _cancel(tasks)
        winner = connected[0]  # Not earlier: if this task is cancelled in the line above, nobody gets the connection.
        return winner.result()
    finally:
        for task in _connected(tasks):
            if task is not winner:
                discard(task.result())
        await _cancel(tasks)


def _connected(tasks: list[asyncio.Task[Connection]]) -> list[asyncio.Task[Connection]]:
    return [task for task in tasks if task.done() and not task.cancelled() and task.exception() is None]


async def _cancel(tasks: list[asyncio.Task[Connection]]) -> None:
    if pending := [task for task in tasks if task.cancel()]:
        await asyncio.wait(pending)
