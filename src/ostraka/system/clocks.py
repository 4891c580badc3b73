"""Clocks that freezegun does not replace, one that also advances while the machine is suspended, and the boot's id."""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib.machinery import BuiltinImporter
from pathlib import Path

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

boot_time: Callable[[], float] | None = None
"""None if the system has none besides `time.monotonic`."""
boot_time_ns: Callable[[], int] | None = None

_BOOT_CLOCK = {"linux": "CLOCK_BOOTTIME", "darwin": "CLOCK_MONOTONIC_RAW"}.get(sys.platform, "")

if sys.platform != "win32" and hasattr(time, _BOOT_CLOCK):
    boot_time = partial(time.clock_gettime, getattr(time, _BOOT_CLOCK))
    boot_time_ns = partial(time.clock_gettime_ns, getattr(time, _BOOT_CLOCK))


def boot_id() -> bytes:
    """An id of this boot. If two readings of `boot_time` have the same id, at least their difference has passed.

    Only Linux names its boots. Elsewhere, the machine's name serves: a reboot in between only makes the difference
    smaller.
    """
    name = socket.gethostname().encode(errors="replace")
    with suppress(OSError):
        name = Path("/proc/sys/kernel/random/boot_id").read_bytes()
        name += Path("/proc/self/timens_offsets").read_bytes()  # A container may have a shifted clock.
    return b" ".join(name.split())
