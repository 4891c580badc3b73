"""Spare connections of a client with one address, which may lead to several servers, as a Kubernetes Service does.

Such a client has no other endpoints for a probe round. So if its connection fails a check, it opens more to the same
address. The first one that passes the check replaces it. Until then, they carry no user's call.

A sole server that pauses looks like a failed one, and each spare costs it a handshake. So the intervals between spares
grow, and after a false alarm a client waits four times as long. While no server can serve, the client searches less and
less often.

Evidence: tests/client/connections/test_one_address.py. Reasons: docs/decisions/0077-one-address-is-enough.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ostraka.client.connections.endpoints import Check, Endpoint
from ostraka.transport import clocks
from ostraka.transport.staggered import ATTEMPT_DELAY

if TYPE_CHECKING:
    from ostraka.client.connections.channel import Channel

HEAD_START: Final = 0.1  # Seconds by which a spare must win. After a pause, a server answers on all its connections.
LONG_DELAY: Final = 1.0  # Seconds in place of `ATTEMPT_DELAY` after a false alarm. Handshakes burden a busy server.
FALSE_ALARM_PERIOD: Final = 30.0  # Seconds for which this holds.


class Spares:
    """Replaces the connection of a client's only endpoint."""

    def __init__(self, move_calls: Callable[[Endpoint], None]) -> None:
        """`move_calls`: gives up the calls that can continue on the new connection."""
        self._move_calls: Final = move_calls
        self._false_alarm_at = float("-inf")

    async def challenge(self, endpoint: Endpoint, check: Check) -> bool:
        """Replace the connection if a spare passes a check before it. Returns True if the old one has passed."""
        loop, channel = asyncio.get_running_loop(), endpoint.channel
        if channel is None or not channel.usable:
            return False
        delay = LONG_DELAY if loop.time() < self._false_alarm_at + FALSE_ALARM_PERIOD else ATTEMPT_DELAY
        own = loop.create_task(check(channel))
        tasks: list[asyncio.Task[object]] = [own]
        try:
            await asyncio.wait(tasks, timeout=delay)
            if not _has_passed(own) and channel.usable:
                tasks.append(replacement := loop.create_task(self._replace(endpoint, channel, check, delay)))
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                if _has_passed(own) and endpoint.channel is channel:
                    self._false_alarm_at = loop.time()
                else:
                    await replacement
            return _has_passed(own) and endpoint.channel is channel
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def _replace(self, endpoint: Endpoint, old: Channel, check: Check, delay: float) -> None:
        """Replace a connection by the first spare that passes the check."""
        try:
            spare = await endpoint.race_connections(check, delay)
        except (OSError, UnicodeError) as error:
            if isinstance(error, TimeoutError):  # The spares were no better.
                self._false_alarm_at = asyncio.get_running_loop().time()
            return
        try:
            await clocks.sleep(HEAD_START)
            if endpoint.channel is old and endpoint.connecting is None:  # Otherwise the old one has ended meanwhile.
                self._move_calls(endpoint)
                endpoint.adopt(spare)
        finally:
            if endpoint.channel is not spare:
                spare.abandon()


async def answers(channel: Channel) -> bool:
    """A `Check` that the server sends anything. The reply to the probe itself may wait behind a large reply."""
    heard, probe = channel.last_received, channel.probe()
    while not probe.done() and channel.last_received == heard:
        await asyncio.wait([probe], timeout=HEAD_START)
    return not channel.http2.closed


def _has_passed(check: asyncio.Task[bool]) -> bool:
    return check.done() and check.result()
