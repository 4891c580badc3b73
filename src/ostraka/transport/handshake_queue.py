"""The order and the pace in which a port computes the steps of its TLS handshakes.

A step handles the input that has arrived for one handshake, which takes up to a few milliseconds. If thousands of
clients reconnect, doing all their steps at once would block the event loop for seconds, and delay heartbeats and lease
renewals. So the steps get a limited time in each turn of the loop. A handshake that waits for the network is not in the
queue, so a distant caller delays nobody.

Evidence: tests/transport/test_tls_acceptor.py, tests/transport/test_distant_callers.py, tests/soak/reconnects.py.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Final

from ostraka.transport import clocks

TIME_PER_TURN: Final = 0.01  # Seconds after which a turn of the event loop begins no further step.
OVERLOAD_TIME: Final = 1.0  # Seconds for which the newest callers come first, after a caller has given up.
BEHIND_TIME: Final = 1.0  # Seconds without an empty queue after which the port reports that it is behind.
BEHIND: Final = (
    "TLS handshakes are behind: callers connect faster than this node can serve them; let them keep their connections, "
    "or spread them over more nodes"
)

Step = Callable[[], None]


class HandshakeQueue:
    """Handshakes that have begun come first. Then the addresses of new callers take turns.

    New callers are served in the order of their arrival, until one gives up. Above the port's capacity, that order
    would begin each handshake just before its caller's timeout, and complete none. So then the newest come first. That
    is not the rule at other times, since callers that connect again and again would starve an older one.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, report: Callable[[str], None]) -> None:
        self._loop: Final = loop
        self._report: Final = report
        self._later_steps: Final[deque[Step]] = deque()
        self._first_steps: Final[OrderedDict[str, OrderedDict[Step, None]]] = OrderedDict()  # By address.
        self._overloaded_until = 0.0
        self._is_due = False  # True if `_run_steps` will be called, or is running.
        self._report_at = math.inf  # When to report that the port is behind, unless the queue gets empty.

    def add_first(self, address: str, step: Step) -> None:
        """Queue the step that begins a handshake."""
        self._first_steps.setdefault(address, OrderedDict())[step] = None
        self._schedule()

    def add_later_step(self, step: Step) -> None:
        """Queue a step of a handshake that has begun."""
        self._later_steps.append(step)
        self._schedule()

    def note_departure(self) -> None:
        """Note that a caller has given up before the end of its handshake."""
        self._overloaded_until = clocks.monotonic() + OVERLOAD_TIME

    def is_catching_up(self) -> bool:
        """True if steps wait, and their callers are patient."""
        return self._is_due and not self._is_overloaded()

    def _is_overloaded(self) -> bool:
        return clocks.monotonic() < self._overloaded_until

    def discard_first(self, address: str, step: Step) -> None:
        """Drop the step that begins a handshake, if it still waits."""
        steps = self._first_steps.get(address)
        if steps is not None:
            steps.pop(step, None)
            if not steps:
                del self._first_steps[address]

    def _schedule(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._report_at = clocks.monotonic() + BEHIND_TIME
            self._loop.call_soon(self._run_steps)

    def _run_steps(self) -> None:
        deadline = clocks.monotonic() + TIME_PER_TURN
        try:
            while (step := self._take_next()) is not None:
                step()
                if clocks.monotonic() >= deadline:
                    break
        finally:
            self._is_due = bool(self._later_steps or self._first_steps)
            if self._is_due:
                self._loop.call_soon(self._run_steps)
        if self._is_due and clocks.monotonic() >= self._report_at:
            self._report_at = math.inf
            self._report(BEHIND)

    def _take_next(self) -> Step | None:
        if self._later_steps:
            return self._later_steps.popleft()
        if not self._first_steps:
            return None
        newest_first = self._is_overloaded()
        address, steps = self._first_steps.popitem(last=newest_first)
        step, _ = steps.popitem(last=newest_first)
        if steps:  # The other addresses have their turns before this one's next.
            self._first_steps[address] = steps
            self._first_steps.move_to_end(address, last=not newest_first)
        return step
