"""Exceptions of signal handlers. Python raises them in any code that runs in the main thread, also in a method."""

from __future__ import annotations

import dis
import inspect
import signal
import threading
from itertools import pairwise
from types import FrameType


def is_from_signal(error: BaseException) -> bool:
    """True if a signal's handler has raised this exception, and not the code that it has interrupted."""
    if threading.current_thread() is not threading.main_thread():
        return False
    trace, caller = error.__traceback__, None
    # The lookup is slow, so it is made only for exceptions that end a program.
    numbers = () if isinstance(error, Exception) else signal.valid_signals()
    handlers = {getattr(signal.getsignal(number), "__code__", None) for number in numbers}
    while trace is not None:
        frame = trace.tb_frame
        if caller is not None and (frame.f_code in handlers or _is_called_as_handler(frame, caller)):
            return True
        if trace.tb_next is None and isinstance(error, KeyboardInterrupt):  # Python's own handler has no frame.
            return frame.f_code.co_code[trace.tb_lasti] != dis.opmap["RAISE_VARARGS"]
        trace, caller = trace.tb_next, frame
    return False


def _is_called_as_handler(frame: FrameType, caller: FrameType) -> bool:
    """True if a function got a number and its caller's frame. This also finds handlers that are wrapped, or removed."""
    names, rest, _, values = inspect.getargvalues(frame)
    more = values.get(rest or "")
    arguments = [*map(values.get, names), *(more if isinstance(more, tuple) else ())]
    return any(type(number) is int and second is caller for number, second in pairwise(arguments))
