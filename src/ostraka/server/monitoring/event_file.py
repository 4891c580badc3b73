"""The file with a node's own events, one JSON object a line, so that they outlast a restart.

The file is never synced, and its errors are ignored: the log has the same events, and the node must run without them.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from ostraka.api.monitoring import Event
from ostraka.server.basics.records import MAX_EVENTS
from ostraka.system.links import open_checked
from ostraka.system.users import protect_file


class EventFile:
    """The file of one node."""

    def __init__(self, data_dir: Path, run_later: Callable[[Callable[[], None]], None]) -> None:
        """`run_later` runs jobs in their order, outside the event loop."""
        self._path: Final = data_dir / "events.jsonl"
        self._run_later: Final = run_later
        self._lines_left = 0  # Lines that may be appended. 0: the next write replaces the file.

    def read(self) -> list[Event]:
        """The events in the undamaged lines."""
        events = []
        with suppress(OSError):
            data = self._path.read_bytes()
            for line in data.splitlines():
                with suppress(msgspec.DecodeError, UnicodeError):
                    events.append(msgspec.json.decode(line, type=Event))
            if len(events) == data.count(b"\n") and data.endswith(b"\n"):  # It is neither damaged nor torn.
                self._lines_left = max(2 * MAX_EVENTS - len(events), 0)
        return events

    def add(self, event: Event, kept: Collection[Event]) -> None:
        """Append an event. If the file is too long, replace it by the kept events, which include this one."""
        mode, events = ("ab", [event]) if self._lines_left else ("wb", list(kept))
        self._lines_left = self._lines_left - 1 if self._lines_left else MAX_EVENTS
        self._run_later(partial(self._write, mode, msgspec.json.Encoder().encode_lines(events)))

    def _write(self, mode: str, lines: bytes) -> None:
        with suppress(OSError), open(self._path, mode, opener=open_checked) as file:
            file.write(lines)
            protect_file(self._path, file.fileno(), os.fstat(file.fileno()))  # An earlier release has left it open.
