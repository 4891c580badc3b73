"""The standard streams of a command: an output that fails is never taken for another error, or for a success."""

from __future__ import annotations

import os
import sys
from io import BufferedWriter, FileIO, TextIOWrapper
from typing import Any

from ostraka.system.pipes import is_closed_output


class OutputFailed(Exception):
    """The standard output can't be written. It is no OSError, which commands report as a fault of their own files."""


class _Output(FileIO):
    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if is_closed_output(error):  # The reader wants no more, as `head` does.
                raise
            raise OutputFailed(error.strerror) from error


def guard_streams() -> None:
    """Let a failed write to the standard output raise OutputFailed. A closed input counts as an empty one."""
    if sys.stdin is None:
        sys.stdin = TextIOWrapper(open(os.devnull, "rb"), "utf-8")  # noqa: SIM115 [it is open until the end]
    old = sys.stdout
    if old is None:  # Python would discard all output. Writes to a descriptor for reading fail.
        sys.stdout = TextIOWrapper(BufferedWriter(_Output(os.open(os.devnull, os.O_RDONLY), "w")), "utf-8")
    elif isinstance(old, TextIOWrapper) and old is sys.__stdout__ and not old.isatty():
        old.flush()
        output = _Output(old.fileno(), "w", closefd=False)
        buffer = output if old.write_through else BufferedWriter(output)  # As PYTHONUNBUFFERED asks.
        sys.stdout = TextIOWrapper(buffer, old.encoding, write_through=old.write_through)


def discard_output() -> None:
    """Drop the buffered output. Otherwise Python would fail to flush it at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
