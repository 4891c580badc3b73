"""Reads the location of scheduled backups in a thread. If it hangs, it delays no request, and not the member's exit."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeVar

from ostraka.backup.complete.locations import Location, location_of
from ostraka.backup.complete.manifest import Manifest
from ostraka.backup.complete.survey import Survey, survey
from ostraka.errors import NotExecuted

_Result = TypeVar("_Result")


def call_in_thread(
    loop: asyncio.AbstractEventLoop, work: Callable[[], _Result], done: Callable[[_Result | NotExecuted], None]
) -> None:
    """Run `work` in a daemon thread, and pass its result to `done` on the event loop."""

    def run() -> None:
        result: _Result | NotExecuted
        try:
            result = work()
        except OSError as error:
            result = NotExecuted(str(error))
        with suppress(RuntimeError):  # The member has stopped.
            loop.call_soon_threadsafe(done, result)

    try:
        threading.Thread(target=run, name="ostraka-backups", daemon=True).start()
    except RuntimeError as error:
        done(NotExecuted(str(error)))


class Surveyor:
    """Runs one survey at a time, and reads each manifest once."""

    def __init__(self, text: str, loop: asyncio.AbstractEventLoop) -> None:
        self._text: Final = text
        self._loop: Final = loop
        self._location: Location | None = None
        self._last: Survey | None = None
        # A save, a look and a review may wait together. Older callers have timed out.
        self._waiting: Final[deque[Callable[[Survey | NotExecuted], None]]] = deque(maxlen=3)

    def manifests(self) -> dict[str, Manifest]:
        """The manifests of the last survey."""
        return self._last.manifests if self._last else {}

    def survey(self, done: Callable[[Survey | NotExecuted], None]) -> None:
        self._waiting.append(done)
        if len(self._waiting) == 1:
            call_in_thread(self._loop, self._read, self._answer)

    def _read(self) -> Survey | NotExecuted:
        try:
            self._location = self._location or location_of(self._text)
            self._last = survey(self._location, self._last)
        except Exception as error:  # noqa: BLE001 - Without a reply, this member would never save again.
            self._location = None  # The next attempt reads the credentials again.
            return NotExecuted(str(error))
        return self._last

    def _answer(self, result: Survey | NotExecuted) -> None:
        waiting = list(self._waiting)
        self._waiting.clear()
        for done in waiting:
            done(result)
