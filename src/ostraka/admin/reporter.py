"""The messages and the progress of a long operation."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Literal

from ostraka.text import escaping_logger

WAIT_REPORT_INTERVAL = 10.0  # Seconds.

log = escaping_logger("ostraka.admin")


class Reporter:
    """A receiver of an operation's messages and progress. This base class logs the messages to `ostraka.admin`."""

    def say(self, text: str) -> None:
        """Report a step, or a choice."""
        log.info("%s", text)

    def warn(self, text: str) -> None:
        """Report a result that is less than the caller may expect."""
        log.warning("%s", text)

    def progress(self, title: str, total: int, unit: Literal["bytes", "keys"]) -> Callable[[int], None]:
        """Begin a step; `total` is 0 if it is not known. Any thread calls the result with each additional amount."""
        return lambda amount: None


LOG: Final = Reporter()


@contextmanager
def repeated(interval: float, report: Callable[[int], None]) -> Iterator[None]:
    """Call `report` with the elapsed seconds, in a thread, while the block runs."""
    began, ended = time.monotonic(), threading.Event()

    def repeat() -> None:
        while not ended.wait(interval):
            report(round(time.monotonic() - began))

    thread = threading.Thread(target=repeat, name="ostraka-progress")
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


@contextmanager
def receiving(reporter: Reporter) -> Iterator[Callable[[int, int], None]]:
    """Report the download of a snapshot. Gives a function for the size of each chunk, and the remaining size."""
    advance: Callable[[int], None] | None = None

    def on_data(size: int, remaining: int) -> None:
        nonlocal advance
        advance = advance or reporter.progress("received", size + remaining, "bytes")
        advance(size)

    def report_wait(seconds: int) -> None:
        if advance is None:
            reporter.say(f"waiting for the member, which first reads all keys to find the file's size: {seconds} s")

    with repeated(WAIT_REPORT_INTERVAL, report_wait):
        yield on_data
