"""Direct attempts: a blocking call sends its first attempt from its own thread, and waits for the reply there.

An endpoint that gets many such calls has a second connection for them, which one thread borrows at a time. An interrupt
can spoil only that connection. There are no rules for retries here: unless the attempt succeeds soon, `Calls` continues
with it in the loop, as with any other first attempt.

If the attempt fails, or takes 0.25 s, the loop takes it over with its socket. Both connections must reach the same
member, so that an endpoint's serializable reads still show its writes.

Evidence: tests/client/connections/test_direct.py. Reasons: docs/decisions/0085-blocking-calls-begin-inline.md.
"""

from __future__ import annotations

import asyncio
import select
import sys
from collections import deque
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from ostraka.client.connections.endpoints import CONNECT_TIMEOUT, Endpoint
from ostraka.client.connections.outliers import STALL, Attempt, OutlierDetector
from ostraka.transport import clocks

if TYPE_CHECKING:
    from ostraka.client.connections.channel import Channel, Metadata
    from ostraka.client.connections.direct_channel import DirectChannel
    from ostraka.transport.http2.client import Outcome

MIN_CALLS = 32  # Calls to an endpoint within `IDLE_TIMEOUT` that are worth a second connection.
IDLE_TIMEOUT = 5.0  # Seconds without a call after which it is closed.
REOPEN_PAUSE = 5.0  # Seconds from a failure to open it to the next try.
MAINTENANCE_INTERVAL = 0.25  # Seconds between two reports to the outlier detector, and replies to the server's pings.
MAX_WAIT = STALL  # Seconds for which the caller's thread waits. From then on, the outlier detector must watch it.
CROWD: Final = 3  # Other pending calls from which on the loop is cheaper, since it sends them together.
CROWD_PAUSE: Final = 0.1  # Seconds without direct attempts after that.
MAX_REQUEST_BYTES: Final = 64 << 10  # Larger requests may wait for the socket, and gain little.


def uses_greenlets() -> bool:
    """True if gevent has replaced threads by greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


@dataclass(slots=True)
class DirectAttempt:
    endpoint: Endpoint
    token: Metadata
    began: float
    channel: DirectChannel
    outcome: Outcome | None  # None: it is pending, and the attempt owns the channel.

    async def finish(self, watched: Attempt, outliers: OutlierDetector) -> Outcome:
        """Await the outcome in the loop."""
        if self.outcome is not None:
            return self.outcome
        self.endpoint.own(self.channel)
        guard = asyncio.create_task(outliers.guard_direct(watched, self.channel))
        try:
            return await self.channel.finish(watched.sent)
        finally:
            guard.cancel()

    def end(self) -> None:
        if self.outcome is None:
            self.channel.discard()


class _Lender:
    """Lends one channel. It has no lock, since a signal's handler may stop the borrower for any time."""

    def __init__(self, channel: DirectChannel, shared: Channel) -> None:
        self.shared: Final = shared  # The endpoint's connection to the same server.
        self.is_closed = False
        self.successes: Final[deque[tuple[str, float, float]]] = deque()  # The path, start and end of new ones.
        self._free: Final = [channel]

    def borrow(self) -> DirectChannel | None:
        try:
            return self._free.pop()
        except IndexError:
            return None

    def give_back(self, channel: DirectChannel) -> None:
        self._free.append(channel)
        if self.is_closed:
            self.close()

    def close(self) -> None:
        """Close the channel now, or when it is given back."""
        self.is_closed = True
        if (channel := self.borrow()) is not None:
            channel.discard()


class DirectConnections:
    """The second connections of one client. Only its properties and `attempt` may be used inline."""

    def __init__(
        self, outliers: OutlierDetector, start: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]
    ) -> None:
        """`start` runs a task until the client is closed."""
        self._outliers: Final = outliers
        self._start: Final = start
        self._lenders: Final[dict[Endpoint, _Lender]] = {}
        self._tasks: Final[dict[Endpoint, asyncio.Task[None]]] = {}
        self._missed: Final[dict[Endpoint, deque[float]]] = {}  # The times of the last calls that needed the loop.
        self._crowded_until = 0.0

    @property
    def are_open(self) -> bool:
        """True if a direct attempt may be possible, and would pay."""
        return bool(self._lenders) and not self.is_crowded

    @property
    def is_crowded(self) -> bool:
        """True if the loop has recently had many calls at once."""
        now = clocks.monotonic()
        if self._outliers.pending_count >= CROWD:
            self._crowded_until = now + CROWD_PAUSE
        return now < self._crowded_until

    def attempt(
        self, endpoint: Endpoint, path: str, body: bytes, metadata: Metadata, token: Metadata, seconds: float
    ) -> DirectAttempt | None:
        """Send a request, and block for a short time. None: nothing was sent."""
        lender = self._lenders.get(endpoint)
        if lender is None or lender.shared is not endpoint.channel or (channel := lender.borrow()) is None:
            return None
        try:
            if not channel.catch_up():
                lender.close()
                channel.discard()
                return None
            began = clocks.monotonic()
            outcome = channel.exchange(path, body, [*metadata, *token], seconds, min(seconds, MAX_WAIT))
        except BaseException:  # The state of HTTP/2 may be half changed.
            lender.close()
            channel.discard()
            raise
        if outcome is None:
            lender.close()
        else:
            lender.give_back(channel)
            if not outcome.status:
                lender.successes.append((path, began, clocks.monotonic()))
        return DirectAttempt(endpoint, token, began, channel, outcome)

    def count_missed(self, endpoint: Endpoint) -> None:
        """Count a successful call that could have been direct. After many, open a connection."""
        if self.is_crowded:
            return
        if endpoint in self._tasks or self._outliers.is_stopped or uses_greenlets() or not hasattr(select, "poll"):
            return
        times = self._missed.setdefault(endpoint, deque(maxlen=MIN_CALLS))
        times.append(clocks.monotonic())
        if len(times) == MIN_CALLS and times[-1] - times[0] < IDLE_TIMEOUT:
            del self._missed[endpoint]
            self._tasks[endpoint] = self._start(self._provide(endpoint))

    def drop(self, endpoint: Endpoint) -> None:
        """Close the connection to an endpoint that has failed a call."""
        if endpoint in self._lenders:
            self._lenders[endpoint].close()

    async def _provide(self, endpoint: Endpoint) -> None:
        try:
            lender = await self._open(endpoint)
        except OSError:  # The calls use the shared connection.
            await clocks.sleep(REOPEN_PAUSE)
        else:
            self._lenders[endpoint] = lender
            try:
                await self._maintain(endpoint, lender)
            finally:
                del self._lenders[endpoint]
                lender.close()
        del self._tasks[endpoint]

    async def _open(self, endpoint: Endpoint) -> _Lender:
        """Raises OSError."""
        from ostraka.client.connections.direct_channel import connect_beside

        if (shared := endpoint.channel) is None:
            raise ConnectionError("the endpoint is not connected")
        async with asyncio.timeout(CONNECT_TIMEOUT):
            channel = await connect_beside(shared, endpoint.address)
            try:
                # Otherwise a serializable read at this endpoint could miss a write that it has acknowledged.
                if await self._outliers.member_at(channel) != await self._outliers.member_at(shared):
                    raise ConnectionError("a load balancer has chosen another server")
                await channel.leave_loop()
            except BaseException:
                channel.abandon()
                raise
        return _Lender(channel, shared)

    async def _maintain(self, endpoint: Endpoint, lender: _Lender) -> None:
        """Do the work that the borrowers leave to the loop, as long as the connection is of use."""
        used_at = clocks.monotonic()
        while lender.shared.usable and not lender.is_closed and clocks.monotonic() < used_at + IDLE_TIMEOUT:
            await clocks.sleep(MAINTENANCE_INTERVAL)
            if lender.shared.last_received < clocks.monotonic() - IDLE_TIMEOUT:
                lender.shared.probe()  # A firewall would forget an idle connection, and the next write would be lost.
            if not lender.successes and (channel := lender.borrow()) is not None:
                if not channel.catch_up():
                    lender.close()
                lender.give_back(channel)
            for _ in range(len(lender.successes)):
                path, began, used_at = lender.successes.popleft()
                self._outliers.record_success(endpoint, path, began, used_at)
