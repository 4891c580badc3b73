"""Progress of a long command, on standard error: one line that changes on a terminal, and few lines in a log."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from typing import Final, Literal

from rich.filesize import decimal

from ostraka.admin.reporter import Reporter
from ostraka.text import printable

TERMINAL_INTERVAL: Final = 0.2  # Seconds between two updates.
LOG_INTERVAL: Final = 5.0


def in_keys(count: int) -> str:
    return f"{count:,} keys"


def clear() -> None:
    """Remove the line with the progress from a terminal."""
    if sys.stderr.isatty():
        print("\r\x1b[K", end="", file=sys.stderr, flush=True)


class Progress:
    """The progress of one step. Any thread may advance it."""

    def __init__(self, title: str, total: int, unit: Callable[[int], str]) -> None:
        """`total`: 0 if it is not known. `unit`: formats an amount."""
        self._total: Final = total
        self._title: Final = title
        self._unit: Final = unit
        self._done = 0
        self._is_terminal: Final = sys.stderr.isatty()
        self._shown_at = time.monotonic()
        self._lock: Final = threading.Lock()

    def advance(self, amount: int) -> None:
        with self._lock:
            self._done += amount
            if time.monotonic() - self._shown_at >= (TERMINAL_INTERVAL if self._is_terminal else LOG_INTERVAL):
                self._shown_at = time.monotonic()
                share = f" of {self._unit(self._total)}, {100 * self._done // self._total} %" if self._total else ""
                clear()
                line = f"  {self._title} {self._unit(self._done)}{share}"
                print(line, end="" if self._is_terminal else "\n", file=sys.stderr, flush=True)


class _Terminal(Reporter):
    def say(self, text: str) -> None:
        clear()
        print(printable(text), file=sys.stderr)

    def warn(self, text: str) -> None:
        self.say(f"warning: {text}")

    def progress(self, title: str, total: int, unit: Literal["bytes", "keys"]) -> Callable[[int], None]:
        return Progress(title, total, in_keys if unit == "keys" else decimal).advance


TERMINAL: Final[Reporter] = _Terminal()
