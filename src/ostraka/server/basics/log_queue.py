"""The log of a server with an audit log. A thread for each output writes it, so that a hung output stops no member.

The two logs may share a pipe, a socket or a disk. If its reader stops, the audit log fills it within seconds, and the
next message would block the event loop. Without an audit log, messages are written at once, so a crash loses none.

`logging.handlers.QueueListener` does not fit: its thread would hang with the locks of a handler and of its stream,
which Python needs at its exit.

Evidence: tests/server/basics/test_logs.py, tests/server/audit/test_manual.py.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from queue import SimpleQueue
from typing import Final, TextIO

from ostraka.server.basics.log_rotation import RotatingFile
from ostraka.text import escaping_logger

MAX_QUEUED_MESSAGES: Final = 10_000  # Further ones are dropped.
MAX_WAIT: Final = 2.0  # Seconds for which the stop waits for an output.

log = escaping_logger("ostraka.server")


@contextmanager
def queued_log() -> Iterator[None]:
    """Put a queue before each output of `logs.start`."""
    with ExitStack() as stack:
        for handler in logging.root.handlers:
            if isinstance(handler, logging.StreamHandler):
                queued = stack.enter_context(closing(_QueuedStream(handler.stream)))
                stack.callback(handler.setStream, handler.setStream(queued))
        yield


class _QueuedStream:
    """The stream of a handler. It never waits for its output."""

    def __init__(self, output: TextIO) -> None:
        file = getattr(output, "buffer", None)
        self._write: Final = file.write if isinstance(file, RotatingFile) else partial(os.write, output.fileno())
        self._encoding: Final = output.encoding
        self._queue: Final[SimpleQueue[bytes | None]] = SimpleQueue()  # None: the end.
        self._dropped = 0  # Messages since the start.
        # A daemon, so that a hung output does not keep the process alive.
        self._thread: Final = threading.Thread(target=self._run, name="ostraka-log", daemon=True)
        self._thread.start()

    def write(self, message: str) -> None:
        """The handler calls it with its lock, once for each message."""
        if self._queue.qsize() < MAX_QUEUED_MESSAGES:
            self._queue.put(message.encode(self._encoding, "backslashreplace"))
        else:
            self._dropped += 1

    def flush(self) -> None:
        """Do nothing: the handler calls it after each message."""

    def close(self) -> None:
        """Write the queued messages, unless that takes longer than `MAX_WAIT`."""
        self._queue.put(None)
        self._thread.join(MAX_WAIT)

    def _run(self) -> None:
        reported = 0
        while (message := self._queue.get()) is not None:
            with suppress(OSError):  # As in `logging`, a broken output loses the message.
                while message:
                    message = message[self._write(message) :]
            if self._queue.empty() and (count := self._dropped - reported):
                reported += count
                log.warning("%d messages were dropped, since an output of this log hung", count)
