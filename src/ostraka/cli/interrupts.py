"""Ctrl-C for a command that has processes to stop, and files to delete."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from ostraka.system.processes import HANGUP, STOP_SIGNALS


@contextmanager
def interrupted_once() -> Iterator[None]:
    """The first request to stop raises KeyboardInterrupt. Later ones do nothing, so that the cleanup is complete.

    A closed terminal and `kill` are such requests, too.
    """
    is_stopping = False

    def interrupt(number: int, frame: object) -> None:
        nonlocal is_stopping
        if not is_stopping:
            is_stopping = True
            raise KeyboardInterrupt

    with ExitStack() as stack:
        for number in STOP_SIGNALS:
            if number != HANGUP or signal.getsignal(number) != signal.SIG_IGN:  # As under nohup.
                stack.callback(signal.signal, number, signal.signal(number, interrupt))
        yield
