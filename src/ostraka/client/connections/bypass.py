"""The bypass: additional connections, so that lease renewals avoid head-of-line blocking by a client's own calls.

A priority within one connection would not do. A renewal also waits for a free stream, in the buffers of both kernels
and of any proxy, behind large replies, and while a server does not read from a client that sends too much.

The bypass opens only while the client's own traffic is in flight. Otherwise an outage, which makes all renewals late,
would double the connections and handshakes of a whole fleet.

Evidence: tests/client/leases/test_renewals_under_load.py.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ostraka.client.handles import to_the_end
from ostraka.transport import clocks

if TYPE_CHECKING:
    from ostraka.client.connections.calls import Calls


class Bypass:
    """Opens and closes the bypass of one client."""

    def __init__(self, usual: Calls) -> None:
        self._usual: Final = usual
        self._calls: Calls | None = None  # None: it is closed.
        self._needed_until = 0.0

    def for_late_renewal(self, ttl: int, waited: float) -> Calls | None:
        """The calls for a lease whose renewal has waited these seconds. None: the client's load is not the cause."""
        usual = self._usual
        now = usual.loop.time()
        # An open bypass is used in any case. A connection that the server does not read may show no further load.
        if self._calls is None:
            channels = (endpoint.channel for endpoint in usual.endpoints.each)
            if not any(channel is not None and channel.may_delay(sent=now - waited) for channel in channels):
                return None
            self._calls = usual.with_new_connections()
            usual.in_background(self._close_when_unused())
        self._needed_until = max(self._needed_until, now + ttl)
        return self._calls

    async def _close_when_unused(self) -> None:
        while (left := self._needed_until - self._usual.loop.time()) > 0:
            await clocks.sleep(left)
        await self.close()

    async def close(self) -> None:
        """Close its connections. A late renewal may open new ones."""
        calls, self._calls = self._calls, None
        if calls is not None:
            await to_the_end(calls.close())  # The client may be closed meanwhile, and no longer knows them.
