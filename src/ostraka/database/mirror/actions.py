"""The actions that a copier sends in `MirrorStep` commands, and the state of a mirror. Both are replicated formats."""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Annotated, Final

import msgspec

from ostraka.database import layout
from ostraka.database.access.users import Role, User
from ostraka.database.commands import MAX_RAISED_REVISION, KeyValue, LeaseId, Series, Unsigned
from ostraka.model.machine import Query

MAX_ACTION_BYTES: Final = 256 << 20
"""Maximum size of an action, and so of one revision's changes. Each member decodes it at once."""

MAX_DELETED_RANGES: Final = 128

EPOCH_BITS: Final = 32
"""The low bits of the id of a switch's fence or alarm. The others are random, and name its mirror."""

FINISHED_FENCE: Final = (1 << 63) - 1
"""The id of the fence that `ostraka mirror finish` adds. It also ends a source's renewals and watches."""

MIRROR_KEY: Final[bytes] = layout.MIRROR_STATE
"""The row with the `MirrorState`."""

Number = Annotated[int, msgspec.Meta(ge=0, le=MAX_RAISED_REVISION)]


class Phase(IntEnum):
    """The phases of a mirror: see mirror.proto."""

    NONE = 0
    LOADING = 1
    FOLLOWING = 2
    SWITCHED = 3
    FINISHED = 4
    FAILED_OVER = 5


CLOSED: Final = (Phase.LOADING, Phase.FOLLOWING)
"""The phases in which only the copier can write."""
OPEN: Final = (Phase.SWITCHED, Phase.FINISHED, Phase.FAILED_OVER)


class MirrorState(msgspec.Struct, array_like=True):
    """The progress of a mirror. mirror.proto explains the fields."""

    phase: Phase = Phase.NONE
    source: int = 0
    first_copier: int = 0
    epoch: int = 0
    copier: int = 0
    number: int = 0
    last_key: bytes = b""
    source_revision: int = 0
    complete_at: int = 0
    stored_bytes: int = 0  # The size of the parts of an incomplete action.
    restores: bool = False  # True while the copier is `ostraka backup restore`, and has not finished.

    def is_last(self, copier: int, number: int) -> bool:
        """True if this step repeats the last executed one."""
        return self.epoch > 0 and (copier, number) == (self.copier, self.number)

    def is_next(self, copier: int, number: int) -> bool:
        """True if this step continues the current epoch."""
        return self.phase in CLOSED and self.is_last(copier, number - 1)


class ReadMirror(msgspec.Struct, Query[MirrorState], frozen=True, gc=False):
    """Read the mirror's progress. Result: the live `MirrorState`, which must not be changed."""


class ReadFences(msgspec.Struct, Query[list[int]], frozen=True, gc=False):
    """Read the ids of the fences. Result: the live list, which must not be changed."""


class ReadCoverage(msgspec.Struct, Query["Coverage"], frozen=True, gc=False):
    """Read the facts about data that no mirror copies, and the fences."""


class Coverage(msgspec.Struct, frozen=True):
    """The result of `ReadCoverage`. mirror.proto explains the fields."""

    not_copied: list[str]
    has_objects: bool
    fences: list[int]
    has_own_users: bool = False


class Action(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A change of a mirror."""


class Claim(Action, frozen=True, tag=1):
    """Begin the next epoch, which ends the previous copier's work. The first one makes a new cluster a mirror."""

    source: Unsigned
    epoch: Number
    restores: bool = False  # True if the source is a backup.


class ClaimSharded(Claim, frozen=True, tag=14):
    """The `Claim` of a sharded keyspace. Since version 13."""

    source_keyspace: Number = 0  # Its id in the source; 0: the default keyspace.


class Fence(Action, frozen=True, tag=15):
    """Raise or clear a fence, which stops all changes of a source. It needs no epoch. Since version 13."""

    id: Unsigned
    raised: bool


class Load(Action, frozen=True, tag=2):
    """Append whole revisions of a snapshot. Its history has gaps up to `compact_revision`."""

    pairs: list[KeyValue]
    compact_revision: Number


class Loaded(Action, frozen=True, tag=3):
    """End the load of a snapshot with these revisions, or pass revisions without changes in a sharded source."""

    revision: Number
    compact_revision: Number


class Append(Action, frozen=True, tag=4):
    """Append the next whole revisions."""

    pairs: list[KeyValue]


class SetLeases(Action, frozen=True, tag=5):
    """Create leases, or set their TTLs. Remove those ended leases that have no keys any more."""

    ttls: list[tuple[LeaseId, Number]]
    ended: list[LeaseId]


class MarkTtlLeases(Action, frozen=True, tag=23):
    """Make these leases, which a restore has created, TTL leases: see `database.lease`. Since version 17."""

    ids: list[LeaseId]


class SetUsers(Action, frozen=True, tag=6):
    """Replace all users and roles, unless these are older."""

    users: list[User]
    roles: list[Role]
    enabled: bool
    revision: Number


class CompactHistory(Action, frozen=True, tag=7):
    """Compact the history, as the source has done."""

    revision: Number


class ReportLag(Action, frozen=True, tag=8):
    """Store the lag. It also shows waiting copiers that this one is alive."""

    source_revision: Number
    complete_at: Number


class Switch(Action, frozen=True, tag=9):
    """Accept writes, if the mirror is at this revision."""

    revision: Number


class Finish(Action, frozen=True, tag=10):
    """Let all leases expire again after a switch. It needs no epoch."""


class FailOver(Action, frozen=True, tag=11):
    """Accept writes without the source, and continue at this revision as after a restore. It needs no epoch."""

    revision: Number


class ReportNotCopied(Action, frozen=True, tag=12):
    """Store the descriptions of the source's data that the mirror lacks. Since version 13."""

    parts: list[str]


class WithDeletions(Action, frozen=True, tag=13):
    """Execute an action whose last revision also deletes these ranges, in steps. Since version 13.

    Each has the `start`, `stop` and `lease` of a `Deletion`, and none of the action's keys of that revision.
    """

    action: Append | Load
    ranges: Annotated[list[tuple[bytes, bytes, LeaseId]], msgspec.Meta(max_length=MAX_DELETED_RANGES)]


class NoteSettings(Action, frozen=True, tag=16):
    """Store the settings of a sharded source as they were last copied, in JSON. Since version 15."""

    settings: str


class LoadObjects(Action, frozen=True, tag=20):
    """Store all rows of a backup's replicated objects. It is one action, since a member can't start with a part."""

    rows: list[tuple[bytes, bytes]]


class BeginSeries(Action, frozen=True, tag=22):
    """Begin a new series of scheduled backups, whose parent is the restored backup. Since version 16."""

    series: Series


class Restored(Action, frozen=True, tag=21):
    """End the restore of a backup: accept writes, and continue at this revision."""

    revision: Number


class Choice(IntEnum):
    """The ways in which an empty cluster beside backups begins."""

    NONE = 0
    EMPTY = 1  # An operator opens it without data.
    NEWEST = 2  # An operator lets the members restore their newest backup.
    AUTOMATIC = 3  # `--auto-restore` does that.
    ACKNOWLEDGED = 4  # An operator knows of the automatic restore.


class Choose(Action, frozen=True, tag=30):
    """Store a choice: see `choice`. It needs no epoch. Since version 16."""

    choice: Choice
    source: Unsigned = 0  # With `AUTOMATIC`, the backup's `Claim.source` and its description.
    description: str = ""


class ReadChoice(msgspec.Struct, Query[Choose], frozen=True, gc=False):
    """Read the last accepted `Choose`."""


decode_action: Final[Callable[[bytes], Action]] = msgspec.msgpack.Decoder(
    Claim
    | ClaimSharded
    | Fence
    | Choose
    | Load
    | Loaded
    | Append
    | SetLeases
    | MarkTtlLeases
    | SetUsers
    | CompactHistory
    | ReportLag
    | Switch
    | Finish
    | FailOver
    | ReportNotCopied
    | WithDeletions
    | NoteSettings
    | LoadObjects
    | BeginSeries
    | Restored
).decode
