"""Commands that split, merge and move ranges: those of the ledger, and then those of data groups."""

from __future__ import annotations

from enum import IntEnum

import msgspec

from ostraka.database.commands import (
    Command,
    KeyValue,
)
from ostraka.model.ids import GroupId, Index
from ostraka.sharding.commands.base import KeyRange, Sub, Timestamp


class OwnedRange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A range of the range map. `owners`: (timestamp, group) of each ownership, the newest last."""

    start: bytes
    end: bytes
    epoch: int
    owners: tuple[tuple[Timestamp, GroupId], ...]
    moving_to: GroupId = 0  # 0: the range is not moving.

    def names(self, group: GroupId) -> bool:
        """True for the range's current, recent and next owners."""
        return group == self.moving_to or any(group == owner for _, owner in self.owners)


class AddGroup(Command, frozen=True, tag=14):
    """Add a data group without ranges, which has this floor. Since command version 12.

    Reply: `Done`; `Forgotten` if the floor is lower than that of all other groups; `GROUP_RETIRED`.
    """

    group: GroupId
    floor: Timestamp


class RetireGroup(Command, frozen=True, tag=162):
    """Forget a data group for good, unless a range names it: see `retirement`. Since command version 13."""

    group: GroupId


class Split(Command, frozen=True, tag=5):
    """Split the range that contains this key in two: the second one begins with the key. Reply: `RangeChanged`.

    Error: the range is moving.
    """

    key: bytes


class Merge(Command, frozen=True, tag=6):
    """Merge the range that begins with this key into the one before it, if one group owns both. Reply as for `Split`.

    Errors: the ranges have different owners, or had them until recently; one of the ranges is moving.
    """

    key: bytes


class BeginMove(Command, frozen=True, tag=7):
    """Record that the range that begins with `start` is moving to another group. Reply: `RangeChanged`.

    Errors: the range has changed; the target has owned it until recently, so old snapshots still read it there.
    """

    start: bytes
    epoch: int  # The range's epoch: an outdated one is refused.
    to: GroupId


class EndMove(Command, frozen=True, tag=8):
    """End a move: from the reply's timestamp on, the target owns the range. `cancel`: the source keeps it instead.

    Reply: `RangeChanged`. Its epoch is the one for `Drop`, and for `Freeze` with `undo`. Error: the move was ended
    before, with another value of `cancel`.
    """

    start: bytes
    epoch: int
    cancel: bool = False
    loaded: Index = 0  # A `Load` of this move. Replicas of the target answer reads once they have executed it.


class Holding(IntEnum):
    """The state of a key range in a data group."""

    NOTHING = 0
    OWNED = 1
    FROZEN = 2  # It is about to leave, or has left: the group answers reads, and gives no locks.
    ARRIVING = 3  # Its versions are being loaded.
    DROPPED = 4  # Its versions are being removed.
    COPIED = 5  # It is owned, and its versions are being copied to another group.
    LEFT = 6  # As `FROZEN`, but no copy reads it any more. Since command version 14.


class HeldRange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key range, and its state in a data group. `epoch`: the one of the last command about this range.

    The epoch never decreases, so late repetitions of older commands are recognised.
    """

    start: bytes
    end: bytes
    epoch: int = 0
    holding: Holding = Holding.NOTHING


class BeginCopy(Command, frozen=True, tag=29):
    """Restrict the removal of versions, since a range is about to be copied. Reply: `Done` or `NotMine`."""

    range: KeyRange
    epoch: int


class SweepCopies(Command, frozen=True, tag=108):
    """From now on, remove compacted versions, except deletions, while a range is copied. Since command version 14."""


class NarrowSweeps(SweepCopies, frozen=True, tag=109):
    """The same, and an arriving range does not sweep the whole history again. Since command version 15."""


class Freeze(Command, frozen=True, tag=25):
    """Refuse new locks on a range that is about to leave. Reads are still answered. `undo`: accept locks again.

    Repeat it until the range has no locks. Reply: `Frozen`, or `NotMine` with the range's epoch if this one is
    outdated.
    """

    range: KeyRange
    epoch: int
    undo: bool = False


class Load(Command, frozen=True, tag=26):
    """Store copied versions of a range that is about to arrive, in the order of each key's versions.

    Versions that were loaded before are skipped. No effect once the range was adopted. Reply: `Loaded`, or `NotMine` if
    the epoch is outdated. Error: an earlier copy of the range is still being removed; repeat the command later.
    """

    range: KeyRange
    epoch: int
    versions: tuple[KeyValue, ...]  # As in `mvcc.append_change`: version 0 means a deletion.
    subs: tuple[Sub, ...]  # The `sub` of each version.


class Adopt(Command, frozen=True, tag=27):
    """Become the owner of a range whose versions were all loaded. `floor` and `compacted`: the former owner's limits.

    Reply: `Done`, or as for `Load`. Repeated, it has no effect.
    """

    range: KeyRange
    epoch: int
    floor: Timestamp
    compacted: Timestamp


class Leave(Command, frozen=True, tag=107):
    """Tell the source of a frozen range that the target has adopted it. Since command version 14.

    `epoch`: that of the `Freeze`. Reply: `Done`, or `NotMine` if the range is not frozen, or has a higher epoch.
    """

    range: KeyRange
    epoch: int


class Drop(Command, frozen=True, tag=28):
    """Delete the versions of a range that has left, or whose arrival was cancelled, step by step.

    The range map must not list this group as an owner of the range, since snapshots may read the versions until then.
    Reply: `Done`, or `NotMine` if this group owns the range or the epoch is outdated.
    """

    range: KeyRange
    epoch: int
