"""Errors that a signal's handler has raised. They must reach the program, whatever code they interrupt."""

from __future__ import annotations

import signal
import threading
import traceback


def is_from_signal(error: BaseException) -> bool:
    """True if Ctrl-C or a signal's handler has raised this error. Handlers run inside any code, such as a step."""
    if threading.current_thread() is not threading.main_thread():
        return False
    handlers = {getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()}
    frames = traceback.walk_tb(error.__traceback__)
    return isinstance(error, KeyboardInterrupt) or any(frame.f_code in handlers for frame, _ in frames)
