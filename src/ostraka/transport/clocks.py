"""The system's clocks and asyncio's `sleep`, which keep working while a program's test replaces them.

freezegun replaces `time.monotonic`, also in the variables of all modules, by the seconds since 1970. A timer that is
set meanwhile would ring decades after the test. A mock of `asyncio.sleep` returns without letting other tasks run, so
a periodic task would block its event loop for ever. This module may be imported while either is in effect.

Evidence: tests/embed/test_frozen_time.py.
"""

from __future__ import annotations

import sys
import time
from asyncio.tasks import sleep
from collections.abc import Callable
from functools import partial
from importlib.machinery import BuiltinImporter

__all__ = ["monotonic", "monotonic_ns", "sleep", "time_ns"]

monotonic: Callable[[], float]
monotonic_ns: Callable[[], int]
time_ns: Callable[[], int]

if sys.platform == "linux":  # freezegun does not replace `clock_gettime`.
    monotonic = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    monotonic_ns = partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC)
    time_ns = partial(time.clock_gettime_ns, time.CLOCK_REALTIME)
else:  # Other systems lack it, or use another clock for `monotonic`. A new copy of the module has the real functions.
    assert time.__spec__ is not None
    _real_time = BuiltinImporter.create_module(time.__spec__)
    assert _real_time is not None
    monotonic = _real_time.monotonic
    monotonic_ns = _real_time.monotonic_ns
    time_ns = _real_time.time_ns
