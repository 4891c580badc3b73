"""The revision at which a restored keyspace continues: see docs/decisions/0025-a-restore-continues-at-the-time.md."""

from __future__ import annotations

import time
from typing import Final

from ostraka.database.commands import MAX_RAISED_REVISION
from ostraka.text import escaping_logger

DEFAULT_BUMP: Final = 1_000_000_000
"""The step by which a revision is raised without a clock: more than the changes of a week at 1,500 per second."""

MIN_CLOCK_REVISION: Final = 10**15
"""Revisions from here on come from the clock of an earlier restore: this is a time in 2001."""

log = escaping_logger("ostraka.server")


def first_bump(revision: int) -> int:
    """The step by which a restore raises this revision of a backup, before the new cluster reads its clock.

    A large step would take a revision from the clock into the future. Until then, all restores would begin there.
    """
    return DEFAULT_BUMP if revision < MIN_CLOCK_REVISION else 1


def next_revision(revision: int) -> int:
    """The revision at which a restored keyspace continues: the microseconds since 1970, if that is higher.

    No keyspace has a million revisions per second. So this is above the revisions of each earlier restore, too.
    """
    by_clock = time.time_ns() // 1000
    if by_clock > revision:
        return by_clock
    log.warning(
        "the restored revision %d is ahead of this machine's clock, in microseconds since 1970: if this backup was "
        "restored before, revisions may repeat, so restart the clients",
        revision,
    )
    return min(revision + DEFAULT_BUMP, MAX_RAISED_REVISION)
