"""Commands about the clock and the history: those of the ledger, and then those of data groups.

The *ledger* is the group with the timestamp oracle (the *clock*) and the commit records. A group's *floor* is its low
watermark: the oldest start of a transaction that it accepts. To *close* history is to compact it logically, without
removing versions yet. A *comparison* is a corruption check.
"""

from __future__ import annotations

from ostraka.database.commands import (
    Command,
)
from ostraka.model.ids import GroupId
from ostraka.sharding.commands.base import Timestamp
from ostraka.sharding.commands.leases import ExpireLeases
from ostraka.sharding.commands.ranges import EndMove


class Sweep(Command, frozen=True, tag=3):
    """Advance the clock by one, and propose a new safe point: the clock's value a minute ago. Reply: `Swept`."""


class Floored(Command, frozen=True, tag=4):
    """Record that a data group refuses transactions that began before `floor`, and has no locks of them.

    The ledger forgets the outcomes of transactions that began before the lowest floor of all groups. Reply: `Done`.
    """

    group: GroupId
    floor: Timestamp


class WithoutRevision(Command, frozen=True, tag=100):
    """Execute a command, but don't advance the clock for it. Since command version 14."""

    command: Sweep | ExpireLeases | EndMove


class RaiseClock(Command, frozen=True, tag=90):
    """Set the clock to this timestamp, if that is later. Reply: `Outcome` with the clock. Since version 12."""

    timestamp: Timestamp


class MirrorCompacted(Command, frozen=True, tag=181):
    """Record that all groups of a mirror are compacted at this revision. Reply: `Done`. Since command version 13."""

    revision: Timestamp


class FindTime(Command, frozen=True, tag=161):
    """Look a time up in the ledger's `time_map`. Reply: `TimeFound`. Since command version 13."""

    time: int


class PauseCommits(Command, frozen=True, tag=170):
    """Ask the ledger's replicas to delay their proposals: see `backup_holds`. Since command version 13."""

    id: int
    duration: int  # Nanoseconds; 0: the pause ends.


class HoldHistory(Command, frozen=True, tag=171):
    """Ask the ledger's replicas to keep the versions of a timestamp for a while, even if it is compacted.

    Since version 13.
    """

    id: int
    timestamp: Timestamp  # 0: the hold ends.


class Floor(Command, frozen=True, tag=23):
    """Refuse all transactions that began before this timestamp, and forget those that are resolved.

    Reply: `Done`; or `StillPrepared`, if such a transaction has locks. Then the floor stays as it is.
    """

    floor: Timestamp


class CompactHistory(Command, frozen=True, tag=24):
    """Refuse reads below this timestamp, and remove the versions that only such reads need, step by step.

    It raises the floor first, and its replies are those of `Floor`. Repeated, it continues the removal.
    """

    timestamp: Timestamp


class CloseHistory(CompactHistory, frozen=True, tag=40):
    """A `CompactHistory` that leaves the removal to a later one: see `ReadChanges.is_live`. Since version 12."""


class RequestComparison(Command, frozen=True, tag=43):
    """Ask the group's leader to begin a corruption check. It changes no state. Since command version 13."""

    after_compaction: bool  # Only if the group was compacted since the last check.
