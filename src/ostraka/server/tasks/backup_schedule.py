"""The schedule of regular backups: each begins only while this node's data is current, and is repeated if it fails."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.database.mirror.actions import Phase, ReadMirror
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.node.host_core import Problem
from ostraka.server.rpc.member import Member

MAX_RETRY_INTERVAL: Final[Duration] = 600 * SECOND
"""Maximum time before a failed backup is repeated. The usual time is a tenth of the interval."""
READ_RETRY_INTERVAL: Final[Duration] = 100 * MILLISECOND  # Time between two attempts to get a read index.
USUAL_MIRROR_LAG: Final[Duration] = 60 * SECOND  # A mirror with this lag is current, even for a shorter interval.

BackupEnded = Callable[[Duration, bool], None]
"""Gets the time until the next backup is due, and True if any part of this one has failed."""

log = logging.getLogger("ostraka.server")


class BackupSchedule:
    """Decides when a node saves backups. It knows nothing of their contents."""

    def __init__(
        self, member: Member, interval: Duration, wall_clock: Callable[[], int], save: Callable[[BackupEnded], None]
    ) -> None:
        self._member: Final = member
        self._interval: Final = interval
        self._wall_clock: Final = wall_clock
        self._save: Final = save
        self._confirming: Instant | None = None  # The deadline of the present wait for a read index.

    def start(self) -> None:
        """Save a backup if one is due, and repeat this at each interval until the host stops."""
        host = self._member.host
        self._confirming = deadline = host.clock.now() + self._member.request_timeout

        def ask() -> None:
            if self._confirming == deadline and not host.stopped:
                self._member.group.read_index(answered)

        def answered(error: OstrakaError | None) -> None:
            if error is None:
                end("")
            else:  # An election may be under way.
                host.clock.call_at(host.clock.now() + READ_RETRY_INTERVAL, ask)

        def end(failure: str) -> None:
            if self._confirming == deadline and not host.stopped:
                self._confirming = None
                host.clock.call_soon(partial(host.attempt, partial(self._begin, failure)))

        ask()
        if self._confirming == deadline:
            host.clock.call_at(deadline, partial(end, "this member can't reach a majority, so its data may be stale"))

    def _begin(self, failure: str) -> None:
        """Begin a round, unless its backups could be worse than those that they would replace."""
        mirror = self._member.group.query(ReadMirror())
        lag = self._wall_clock() - mirror.complete_at * MILLISECOND
        if self._member.fence.alarms:
            failure = "the alarm CORRUPT is active, so this member's data may be wrong or stale"
        elif mirror.phase is Phase.FOLLOWING and lag > max(self._interval, USUAL_MIRROR_LAG):
            failure = failure or "this mirror lags behind its source: see `ostraka mirror status`"
        if failure:
            advice = "the earlier backups stay, and `ostraka snapshot save` saves the data as it is"
            report_failure(self._member, "the regular backup", f"{failure}; {advice}")
            self._ended(self._interval, True)
        else:
            self._save(self._ended)

    def _ended(self, pause: Duration, has_failed: bool) -> None:
        if has_failed:
            pause = min(pause, self._interval // 10, MAX_RETRY_INTERVAL)
        advice = "read the reason in its log; until that is solved, run `ostraka backup save`"
        self._member.host.report("backup_failed", Problem("its regular backup fails", advice) if has_failed else None)
        clock = self._member.host.clock
        clock.call_at(clock.now() + pause, self.start)


def report_failure(member: Member, what: str, failure: str) -> None:
    """Count and log a failed backup."""
    member.host.metrics.backups_failed += 1
    log.error("%s failed: %s", what, failure)
    record_event(member, "could not save a regular backup: its log has the reason", warning=True)


def record_event(member: Member, text: str, warning: bool = False) -> None:
    timeline = member.host.timeline
    timeline.record("backup", f"{timeline.name(member.id)} {text}", warning)
