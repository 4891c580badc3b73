"""The revision at which a restored keyspace continues: see docs/decisions/0025-a-restore-continues-at-the-time.md."""

from __future__ import annotations

import time


def revision_by_clock() -> int:
    """The microseconds since 1970.

    No keyspace has a million revisions per second. So this is above the revisions of each earlier restore, too.
    """
    return time.time_ns() // 1000
