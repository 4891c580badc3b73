"""Commands about alarms, corruption checks and repairs, and their replies."""

from __future__ import annotations

from ostraka.database.commands.base import Command, Reply, Unsigned


class Alarm(Command, frozen=True, tag=20):
    """Raise or clear a member's alarm that it has no disk space left. While one is raised, puts are refused."""

    member: Unsigned
    raised: bool


class SetAlarm(Command, frozen=True, tag=40):
    """Raise or clear an alarm. `kind`: see `alarms.AlarmKind`. `member` 0: the affected member is unknown.

    A member reports its full disk with `Alarm`. This command clears such an alarm, too. Error: too many alarms.
    """

    member: Unsigned
    kind: int
    raised: bool
    check: Unsigned = 0  # The log index of the comparison that found a difference; it raises only one alarm.


class AlarmSet(Reply, frozen=True, tag=40):
    """The result of a `SetAlarm`. `found`: the alarm was raised before."""

    revision: int
    found: bool


class CompareStates(Command, frozen=True, tag=41):
    """Let all members hash their state as it is after this command's entry: see `server.tasks.corruption_check`."""


class ReportHash(Command, frozen=True, tag=42):
    """Tell all members the hash of this member's state after the entry with this index."""

    member: Unsigned
    index: Unsigned
    hash: Unsigned


class ReportHashOfCopy(ReportHash, frozen=True, tag=163):
    """A `ReportHash` for a state from a snapshot, which may repeat the damage of its source. Since version 13."""


class BeginRepair(Command, frozen=True, tag=94):
    """Take the permit to repair a node's table. Since version 14. Error: another node has it."""

    node: Unsigned
    attempt: Unsigned  # A random number.


class EndRepair(Command, frozen=True, tag=95):
    """Give back the permit that this `BeginRepair` has taken. Since version 14."""

    node: Unsigned
    attempt: Unsigned
