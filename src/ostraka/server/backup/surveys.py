"""Reads the location of regular backups in a thread. If it hangs, it delays no request, and not the member's exit."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ostraka.backup.whole.locations import Location, location_of
from ostraka.backup.whole.manifest import Manifest
from ostraka.backup.whole.survey import Survey, survey
from ostraka.errors import NotExecuted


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
            try:
                threading.Thread(target=self._read, name="ostraka-backups", daemon=True).start()
            except RuntimeError as error:
                self._answer(NotExecuted(str(error)))

    def _read(self) -> None:
        result: Survey | NotExecuted
        try:
            self._location = self._location or location_of(self._text)
            result = self._last = survey(self._location, self._last)
        except Exception as error:  # noqa: BLE001 - Without an answer, this member would never save again.
            self._location = None  # The next attempt reads the credentials again.
            result = NotExecuted(str(error))
        with suppress(RuntimeError):  # The member has stopped.
            self._loop.call_soon_threadsafe(self._answer, result)

    def _answer(self, result: Survey | NotExecuted) -> None:
        waiting = list(self._waiting)
        self._waiting.clear()
        for done in waiting:
            done(result)
