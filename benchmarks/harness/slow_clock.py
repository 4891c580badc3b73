"""The command `ostraka`, with a clock that can run slower: `python -P slow_clock.py FACTOR serve ...`.

SIGUSR2 switches between the true and the slow clock. A node with a sixth of a core and a clock that is six times slower
does as much work between two timers as a node with its own core. (Gupta et al., "DieCast", NSDI '08)
"""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from time import clock_gettime_ns
from typing import Any

import uvloop


def main() -> None:
    factor, other, offset = 1, int(sys.argv.pop(1)), 0

    def switch() -> None:
        nonlocal factor, other, offset
        now = clock_gettime_ns(time.CLOCK_BOOTTIME)
        factor, other, offset = other, factor, offset + now // factor - now // other

    class SlowLoop(uvloop.Loop):
        def __init__(self) -> None:
            self.call_soon(self.add_signal_handler, signal.SIGUSR2, switch)

        def call_later(self, delay: float, callback: Any, *arguments: Any, context: Any = None) -> asyncio.TimerHandle:
            return super().call_later(delay * factor, callback, *arguments, context=context)

    vars(time).update(clock_gettime_ns=lambda clock: clock_gettime_ns(clock) // factor + offset)
    vars(uvloop).update(new_event_loop=SlowLoop)
    from ostraka.cli.__main__ import main as ostraka  # Only now, since it keeps the clock that it finds.

    sys.exit(ostraka())


if __name__ == "__main__":
    main()
