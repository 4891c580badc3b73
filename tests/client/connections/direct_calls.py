"""Helpers for tests of blocking calls that need no event loop."""

import itertools
import sys
import time
from contextlib import contextmanager
from unittest import mock

from ostraka.client import threads
from ostraka.client.connections import direct


@contextmanager
def eager_connections():
    """Open direct connections after one call, and keep them on a slow machine."""
    with mock.patch.multiple(direct, MIN_CALLS=1, REOPEN_PAUSE=0.01, IDLE_TIMEOUT=600, MAX_WAIT=600):
        yield


def switches(function):
    """The number of times that a function waits for the loop's thread."""
    with mock.patch.object(threads, "_Job", side_effect=threads._Job) as job:
        function()
    return job.call_count


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.002)


def until_direct(function):
    """Repeat a function until it needs no thread switch."""
    until(lambda: not switches(function))


def with_handler_at(position, handler, function):
    """Call a function, and a handler before one of the client's instructions. Returns False if there are fewer."""
    count = itertools.count()

    def trace(frame, event, _):
        if not frame.f_globals.get("__name__", "").startswith("ostraka."):
            return None
        frame.f_trace_opcodes = True
        if event == "opcode" and next(count) == position:
            sys.settrace(None)
            handler()
        return trace

    before = sys.gettrace()
    sys._getframe().f_trace_opcodes = True  # Otherwise Python 3.12 reports no instructions.
    sys.settrace(trace)
    try:
        # A generator has its own `sys.exception()`, which an error in the cleanup of an `except` would leave set.
        next(function() for _ in range(1))
    finally:
        sys.settrace(before)
    return next(count) > position
