"""Prunes backups to free space for the member. It uses a thread, so that a slow directory delays no request."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from ostraka.backup.chains.checks import ChainChecks, CheckedFile
from ostraka.backup.complete.locations import Directory
from ostraka.backup.complete.schedule import SeenBackups
from ostraka.backup.complete.survey import Survey
from ostraka.backup.keeping.retention import Retention
from ostraka.backup.keeping.rules import Rule
from ostraka.backup.keeping.space import BackupSpace, reports_same_space
from ostraka.database.commands import Series
from ostraka.errors import NotExecuted
from ostraka.model.ids import SECOND
from ostraka.server.backup.pruning import OnPruned, Pruned
from ostraka.server.basics.config import BackupSettings
from ostraka.server.process.backups.saver import ScheduledBackups
from ostraka.server.process.backups.surveys import call_in_thread

_Result = TypeVar("_Result")


class DirectoryPruner:
    """Implements `BackupPruner`."""

    def __init__(self, settings: BackupSettings, backups: ScheduledBackups, loop: asyncio.AbstractEventLoop) -> None:
        self._location: Final = Directory(Path(str(settings.directory)))
        self._rule: Final = Rule(settings.keep, settings.period // SECOND)
        self._backups: Final = backups
        self._loop: Final = loop
        self._checked: dict[str, CheckedFile] = {}
        self._busy: Final = threading.Lock()

    def compare_space(self, done: Callable[[bool | NotExecuted], None]) -> None:
        self._in_thread(partial(reports_same_space, self._location.path, self._backups.space(0)), done)

    def prune(self, needed: int, series: Series, survey: Survey, seen: SeenBackups | None, done: OnPruned) -> None:
        space = self._backups.space(needed)

        def delete() -> Pruned:
            checks = ChainChecks(self._location, self._location.stamps(), self._checked | self._backups.checked_files())
            self._checked = checks.files
            retention = Retention(self._location, series, "", survey, self._rule)
            before = retention.coverage(seen).seen()
            BackupSpace(self._location.path, space, retention, checks.is_restorable).yield_to_member()
            return Pruned(retention.evicted, retention.coverage(before).shortfall(), before)

        self._in_thread(delete, done)

    def _in_thread(self, work: Callable[[], _Result], done: Callable[[_Result | NotExecuted], None]) -> None:
        def run() -> _Result:
            with self._busy:
                return work()

        if self._busy.locked():
            done(NotExecuted(f"{self._location.path} has not answered yet"))
        else:
            call_in_thread(self._loop, run, done)  # The next save reports a location that fails.
