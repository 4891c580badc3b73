"""Other processes that read a node's store, and the disk space that they hold.

While a process reads a store on SQLite, each flush adds to the store's WAL. The space of the node's own backups is only
*lent*: it counts as free, so no history and no older backup is deleted for it. If puts need it, the backups are
aborted. Any other reader is reported.

Evidence: tests/server/tasks/test_long_readers.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from ostraka.api.finding_kinds import FindingKind
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.node.host import Host
from ostraka.node.host_core import Problem

READER_GRACE: Final[Duration] = 5 * SECOND
"""Time after which an unknown reader is reported. The process of a backup may end a little later than its call."""

_PROBLEM: Final = "space reader"


class RunningBackup(NamedTuple):
    name: str  # Such as "the scheduled backup".
    abort: Callable[[str], None]  # Takes the reason.


class StoreReaders:
    """The readers of one node's store."""

    def __init__(self, host: Host) -> None:
        self._host: Final = host
        self.backups: Final[dict[object, RunningBackup]] = {}  # By their calls.
        self.foreign: Problem | None = None  # A reader that this node can't abort.
        self._grace_ends: Instant = 0
        self._excused_refusals = 0

    def lent(self) -> int:
        """The bytes that return in a moment, or as soon as the backups end."""
        return 0 if self.foreign else self._host.store.held_space().size

    def check(self, free: int, needed: int, min_gain: int) -> None:
        """Abort the backups if they make space short, and report readers.

        `needed`: the free bytes that puts need. `min_gain`: the bytes that are worth an abort, unless less is free. So
        a backup also succeeds on a disk that other files have filled.
        """
        held, now = self._host.store.held_space(), self._host.clock.now()
        if self.backups or not held.refusals:
            self._grace_ends = now + READER_GRACE
        if now < self._grace_ends:
            self._excused_refusals = held.refusals
        # Time alone proves nothing: after a long backup, the store needs a while to free the space.
        self.foreign = _foreign_reader(held.process) if held.refusals > self._excused_refusals else None
        if held.refusals and free < needed and held.size > min(min_gain, free):
            for backup in list(self.backups.values()):  # Any one of them would hold all of it.
                backup.abort(
                    f"it was aborted, since it has held {held.size >> 20} MiB of the member's disk, which puts need. "
                    "That space grows with all writes while a backup runs: enlarge the disk, read the backup faster, "
                    "or wait for fewer writes, and try again"
                )
        problem = self.foreign
        if self.backups and held.refusals and held.size > max(free - needed, min_gain):
            names = " and ".join(sorted({backup.name for backup in self.backups.values()}))
            problem = Problem(
                FindingKind.SPACE,
                f"most of its free disk space is held by {names}",
                "a backup is aborted before puts fail; so that it can finish, enlarge the disk, or pause the writers",
            )
        self._host.report(_PROBLEM, problem)


def _foreign_reader(process: int) -> Problem:
    reader = f"the process {process}" if process else "another process"
    return Problem(
        FindingKind.SPACE,
        f"{reader} reads its SQLite file in a long transaction, so each write takes more disk space",
        "end that process, such as a `sqlite3` shell; the space then returns automatically",
    )
