"""The states of all key ranges in a data group, and the checks of commands that change them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from ostraka.database.commands import Code, Failure
from ostraka.model.machine import Table
from ostraka.sharding.commands import Adopt, BeginCopy, Drop, Freeze, HeldRange, Holding, KeyRange, Leave, Load, NotMine
from ostraka.sharding.groups.range_copy import Removal
from ostraka.sharding.groups.range_map import RangeMap

REMOVED_VERSIONS_PER_ENTRY: Final = 100
"""Maximum number of versions of dropped ranges that each log entry removes."""

EARLIER_COPY: Final = Failure(
    Code.UNAVAILABLE,
    "ostraka: an earlier copy of the range is still being removed; repeat the command; nothing was loaded",
)

LOCKABLE: Final = (Holding.OWNED, Holding.COPIED)
"""The group gives locks on these ranges."""
MOVABLE: Final = (*LOCKABLE, Holding.FROZEN)
"""A move can copy these ranges."""
READABLE: Final = (*MOVABLE, Holding.LEFT)
"""The group answers reads of these ranges."""
_BEING_COPIED: Final = (Holding.COPIED, Holding.FROZEN, Holding.ARRIVING)

_RangeCommand = BeginCopy | Freeze | Load | Adopt | Leave | Drop


class Holdings:
    """All key ranges, in memory and in the rows `o`, which are written by `save`."""

    def __init__(self, table: Table, first: Sequence[tuple[KeyRange, int]]) -> None:
        """Load the ranges. `first`: the ranges that the group of an empty table owns, with their epochs."""
        self._table: Final = table
        self._ranges: Final = RangeMap(table, HeldRange, [HeldRange(b"", b"")])
        for (start, end), epoch in first:
            self._ranges.replace(HeldRange(start, end, epoch, Holding.OWNED))
        self._note_changes()

    def save(self) -> None:
        """Remove some versions of dropped ranges, and write the changed ranges to the table. Each entry calls this."""
        if self._dropped and self._removal.step(REMOVED_VERSIONS_PER_ENTRY):
            self._ranges.replace(replace(self._dropped, holding=Holding.NOTHING))
            self._note_changes()
        self._ranges.save()

    @property
    def is_removing(self) -> bool:
        """True while a dropped range has versions. Only later log entries remove them."""
        return self._dropped is not None

    def all(self) -> tuple[HeldRange, ...]:
        return self._ranges.all()

    def at(self, key: bytes) -> HeldRange:
        """The range that contains this key."""
        return self._ranges.at(key)

    def refusal(self, wanted: Iterable[KeyRange], holdings: tuple[Holding, ...]) -> NotMine | None:
        """The refusal of the first range with a part that is in none of these states, or None."""
        for keys in wanted:
            for held in self._ranges.overlapping(keys):
                if held.holding not in holdings:
                    return NotMine(keys, held.epoch)
        return None

    def outdated(self, command: _RangeCommand, holdings: Iterable[Holding] = Holding) -> NotMine | None:
        """The refusal if a part of the range has a higher epoch, or is in none of these states; or None."""
        for held in self._ranges.overlapping(command.range):
            if held.epoch > command.epoch or held.holding not in holdings:
                return NotMine(command.range, held.epoch)
        return None

    def arrival_error(self, command: Load | Adopt) -> NotMine | Failure | None:
        """The refusal of a command about an arriving range, or None. Starts to remove versions of an earlier move."""
        if refused := self.outdated(command):
            return refused
        arrives = True
        for held in self._ranges.overlapping(command.range):
            current = held.epoch == command.epoch
            has_left = held.holding in (Holding.FROZEN, Holding.LEFT)
            if held.holding == Holding.COPIED or (has_left if current else held.holding == Holding.OWNED):
                return NotMine(command.range, held.epoch)  # This group is the source of the move.
            arrives &= held.holding == Holding.NOTHING or (current and held.holding != Holding.DROPPED)
        if arrives:
            return None
        self.hold(command, Holding.DROPPED)
        return EARLIER_COPY

    def hold(self, command: _RangeCommand, holding: Holding) -> None:
        """Record the new state of the command's range."""
        (start, end), epoch = command.range, command.epoch
        self._ranges.replace(HeldRange(start, end, epoch, holding))
        self._note_changes()

    def _note_changes(self) -> None:
        ranges = self._ranges.all()
        self.are_copied: bool = any(held.holding in _BEING_COPIED for held in ranges)
        self._dropped = next((held for held in ranges if held.holding == Holding.DROPPED), None)
        if self._dropped:
            self._removal = Removal(self._table, KeyRange(self._dropped.start, self._dropped.end))
