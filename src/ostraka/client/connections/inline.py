"""Coroutines that begin *inline*, in the thread of a blocking call, and move to the event loop only if they need it.

Inline code runs beside the loop, and a signal's handler may pause or end it at any instruction. So it may change only
objects that its caller uses alone, and hints for which a lost update does no harm. Before it changes anything else, or
awaits anything of asyncio, it must call `await to_loop()`.

Evidence: tests/client/connections/test_inline.py. Reasons: docs/decisions/0085-blocking-calls-begin-inline.md.
"""

from __future__ import annotations

import types
from asyncio import _get_running_loop
from collections.abc import Coroutine, Generator
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

from ostraka.errors import OstrakaError
from ostraka.transport import clocks

_NOT_INLINE: Final = object()

# A flag would not do: a signal's handler inherits the context, and may run a loop of its own.
_callers_loop: Final[ContextVar[object]] = ContextVar("callers_loop", default=_NOT_INLINE)


class Move(NamedTuple):
    """A coroutine's request to continue in the loop."""

    if_closed: OstrakaError | None  # The caller's error if that loop has ended. None: nothing was executed.


def begin(coroutine: Coroutine[Any, Any, Any]) -> Move:
    """Run a coroutine until it needs the loop, in a context of its own. Raises StopIteration if it ends before."""
    _callers_loop.set(_get_running_loop())
    move = coroutine.send(None)
    assert isinstance(move, Move), "inline code calls `to_loop` before it waits"
    return move


def end() -> None:
    """Prepare the current context for a task of the loop."""
    _callers_loop.set(_NOT_INLINE)


def is_inline() -> bool:
    loop = _callers_loop.get()
    return loop is not _NOT_INLINE and loop is _get_running_loop()


@types.coroutine
def to_loop(if_closed: OstrakaError | None = None) -> Generator[Move, None, None]:
    """Continue in the client's event loop. There, this does nothing."""
    if is_inline():
        yield Move(if_closed)


def loop_time() -> float:
    """The time by the clock of the client's loop. That of a blocking client is the monotonic one."""
    loop = _get_running_loop()
    return clocks.monotonic() if loop is None or _callers_loop.get() is loop else loop.time()
