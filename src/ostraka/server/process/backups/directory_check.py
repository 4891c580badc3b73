"""The check of the directory of scheduled backups. Otherwise a member would notice a problem only when it must save."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from typing import Final

from ostraka.api.finding_kinds import FindingKind
from ostraka.errors import NotExecuted
from ostraka.model.ids import SECOND, Duration
from ostraka.node.host_core import HostCore, Problem
from ostraka.node.tasks.steps import Wait, Waits
from ostraka.server.process.backups.surveys import call_in_thread
from ostraka.system.files import require_writable

DIRECTORY_CHECK_INTERVAL: Final[Duration] = 5 * SECOND


def check_directory(host: HostCore, loop: asyncio.AbstractEventLoop, directory: Path) -> Waits[None]:
    """Report a directory in which this member can't write. It uses a thread, since a network share may hang."""
    problem = None
    try:
        yield Wait(partial(call_in_thread, loop, partial(require_writable, directory)))
    except NotExecuted as error:
        if "backup_failed" not in host.problems:
            problem = Problem(
                FindingKind.SETTINGS,
                f"its --backup-dir can't be used: {error}",
                "mount it, or let the member write there",
            )
    host.report("settings backup-dir", problem)
