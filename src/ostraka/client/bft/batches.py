"""Concurrent commands of a client share one signed request, and so one signature of each member.

Evidence: tests/simulation/workloads/test_verifying.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final, NamedTuple

from ostraka.client.connections.calls import Calls
from ostraka.database import error_messages
from ostraka.database.access.signed_commands import MAX_BATCH_COMMANDS, CommandBatch
from ostraka.database.commands import (
    BatchDone,
    Failure,
    Reply,
    decode_reply,
    encode,
)
from ostraka.errors import OstrakaError, OutcomeUnknown
from ostraka.transport.http2.client import Outcome

MAX_COMMAND_BYTES: Final = 16 << 10  # A larger command is sent alone.
MAX_BATCH_BYTES: Final = 256 << 10
LINGER: Final = 0.02  # Maximum seconds for which commands wait for the previous batch.

Execute = Callable[[bytes, float], Awaitable[Reply | Outcome]]
"""A function that executes an encoded command until a deadline."""


class _Waiting(NamedTuple):
    payload: bytes
    deadline: float
    reply: asyncio.Future[Reply | None]


class Batches:
    """Collects commands of one kind while the previous batch is under way."""

    def __init__(self, calls: Calls, execute: Execute) -> None:
        self._calls: Final = calls
        self._execute: Final = execute
        self._waiting: list[_Waiting] = []
        self._size = 0
        self._under_way: Final[set[asyncio.Task[None]]] = set()
        self._outliving: Final[set[asyncio.Task[None]]] = set()  # They may have a command whose caller has left.
        self._timer: asyncio.Handle | None = None

    async def execute(self, payload: bytes, deadline: float) -> Reply | None:
        """The reply to a command. None: it was not executed, and must be sent alone. Raises OstrakaError."""
        if len(payload) > MAX_COMMAND_BYTES:
            return None
        loop = self._calls.loop
        waiting = _Waiting(payload, deadline, loop.create_future())
        self._waiting.append(waiting)
        self._size += len(payload)
        if self._size >= MAX_BATCH_BYTES or len(self._waiting) == MAX_BATCH_COMMANDS:
            self._send()
        elif self._timer is None:
            self._timer = loop.call_later(LINGER, self._send) if self._under_way else loop.call_soon(self._send)
        try:
            async with asyncio.timeout_at(deadline + LINGER):  # The batch's own error has the reasons.
                return await waiting.reply
        except TimeoutError:
            raise OutcomeUnknown("too few members have answered in time") from None
        finally:
            if waiting.reply.cancelled():
                self._outliving.update(self._under_way)

    @property
    def has_given_up(self) -> bool:
        """True while a batch is under way that may have a command whose caller has left."""
        return bool(self._outliving)

    async def wait_for_given_up(self) -> None:
        while self._outliving:
            await asyncio.wait(self._outliving)

    def _send(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        batch = [queued for queued in self._waiting if not queued.reply.done()]
        self._waiting, self._size, self._timer = [], 0, None
        if self._calls.endpoints.closed:
            _answer(batch, [None] * len(batch))
        elif batch:
            task = self._calls.in_background(self._run(batch))
            self._under_way.add(task)
            task.add_done_callback(partial(self._ended, batch))

    async def _run(self, batch: list[_Waiting]) -> None:
        command = CommandBatch(tuple([queued.payload for queued in batch]))
        try:
            done = await self._execute(encode(command), max([queued.deadline for queued in batch]))
        except OstrakaError as error:
            _fail(batch, error)
            return
        if isinstance(done, BatchDone):
            replies = map(decode_reply, done.replies)
            _answer(batch, [None if reply == error_messages.TOO_MANY_REQUESTS else reply for reply in replies])
        else:  # A refusal may concern only one of the commands.
            _answer(batch, [done if isinstance(done, Failure) and done.outcome_unknown else None] * len(batch))

    def _ended(self, batch: list[_Waiting], task: asyncio.Task[None]) -> None:
        """Send the next batch. The callers of this one have run before, so it has their next commands, too."""
        _fail(batch, OutcomeUnknown("this client was closed"))
        self._under_way.discard(task)
        self._outliving.discard(task)
        self._send()


def _answer(batch: list[_Waiting], replies: Iterable[Reply | None]) -> None:
    for queued, reply in zip(batch, replies, strict=True):
        if not queued.reply.done():
            queued.reply.set_result(reply)


def _fail(batch: list[_Waiting], error: OstrakaError) -> None:
    for queued in batch:
        if not queued.reply.done():
            queued.reply.set_exception(type(error)(str(error)))
