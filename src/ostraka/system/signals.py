"""Errors that a signal's handler has raised. They must reach the program, whatever code they interrupt."""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]
import signal
import threading
import traceback
from typing import Final

_NUMBERS: Final = tuple(map(int, signal.valid_signals()))


def may_run_handler() -> bool:
    """True if a handler of the program can interrupt this thread. Python's own raises only KeyboardInterrupt."""
    if threading.get_ident() != threading.main_thread().ident:  # `current_thread` would hide a handler's KeyError.
        return False
    handlers = filter(callable, map(_signal.getsignal, _NUMBERS))  # `signal` would convert each to an enum, slowly.
    return any(handler is not signal.default_int_handler for handler in handlers)


def is_from_signal(error: BaseException) -> bool:
    """True if Ctrl-C or a signal's handler has raised this error. Handlers run inside any code, such as a step."""
    if threading.current_thread() is not threading.main_thread():
        return False
    handlers = {getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()}
    frames = traceback.walk_tb(error.__traceback__)
    return isinstance(error, KeyboardInterrupt) or any(frame.f_code in handlers for frame, _ in frames)
