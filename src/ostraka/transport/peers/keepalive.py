"""Detection of a connection between nodes that was dropped without notice.

TCP's own checks end at the next proxy, which may acknowledge bytes that it never delivers. So both nodes regularly send
an empty frame. Silence alone proves nothing: the peer may be busy or paused, and a new connection would only lose the
frames that wait for it. So a connection is given up only if it stays silent after the peer has answered on another one.

Time is counted in ticks, so that a stall of this process does not count as silence of its peer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

TICK: Final = 1.0  # Seconds between two empty frames.
PROBE_AFTER_TICKS: Final = 3  # Ticks without a received byte, after which the peer is probed.
GRACE_TICKS: Final = 3  # Extra ticks after its response. The bytes of a peer that has just resumed may still travel.


class Keepalive:
    """Sends the empty frames of one connection, and aborts it if it is dead."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        send: Callable[[], None],
        peer_answers: Callable[[], Awaitable[bool]],
        abort: Callable[[], None],
    ) -> None:
        self.silent_ticks = 0  # The connection resets this whenever it receives bytes.
        self._loop: Final = loop
        self._send: Final = send
        self._peer_answers: Final = peer_answers
        self._abort: Final = abort
        self._probe: asyncio.Task[None] | None = None
        self._abort_at: int | None = None  # In silent ticks. None until the peer has answered a probe.
        self._timer = loop.call_later(TICK, self._tick)

    def stop(self) -> None:
        self._timer.cancel()
        self._forget_probe()

    def _tick(self) -> None:
        self._timer = self._loop.call_later(TICK, self._tick)
        self._send()
        self.silent_ticks += 1
        if self.silent_ticks < PROBE_AFTER_TICKS:
            self._forget_probe()
        elif self._abort_at is None:
            if self._probe is None or self._probe.done():
                self._probe = self._loop.create_task(self._probe_peer())
        elif self.silent_ticks >= self._abort_at:
            self.stop()
            self._abort()

    async def _probe_peer(self) -> None:
        if await self._peer_answers():
            self._abort_at = self.silent_ticks + GRACE_TICKS

    def _forget_probe(self) -> None:
        if self._probe is not None:
            self._probe.cancel()
        self._probe = self._abort_at = None
