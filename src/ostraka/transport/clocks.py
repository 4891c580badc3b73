"""The system's clocks, which keep running while a program's test freezes the time.

freezegun replaces `time.monotonic`, also in the variables of all modules, by the seconds since 1970. A timer that is
set meanwhile would ring decades after the test. It does not replace `clock_gettime`, or a function inside a `partial`.

Evidence: tests/embed/test_frozen_time.py.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial

monotonic: Callable[[], float] = partial(time.monotonic)
monotonic_ns: Callable[[], int] = partial(time.monotonic_ns)
time_ns: Callable[[], int] = partial(time.time_ns)

if sys.platform == "linux":  # The same clocks, even if this module is imported while the time is frozen.
    monotonic = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    monotonic_ns = partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC)
    time_ns = partial(time.clock_gettime_ns, time.CLOCK_REALTIME)
