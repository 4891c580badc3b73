"""The record of a cluster's scheduled backups. Manifests have it, too. (docs/decisions/0081)"""

from __future__ import annotations

from typing import Literal

import msgspec

from ostraka.database.commands.base import Command, Unsigned


class SeriesParent(msgspec.Struct, frozen=True):
    """The backup at which a series has branched off, and the reason."""

    series: str  # "": the backup is in no series.
    backup: str
    cause: Literal["restored", "recovered", "copied", "diverged"]


class Series(msgspec.Struct, frozen=True, omit_defaults=True):
    """A series of scheduled backups, as it was when its last save began.

    A *writer* is a member's process, with a random id. Disks can be copied, with this record, but processes can't. So a
    writer and a number name one backup in all clusters, as a term and an index name one entry in Raft.
    """

    id: str = ""  # "": the next save draws one.
    parent: SeriesParent | None = None
    newest: str = ""  # The name of the last complete backup that is recorded. In a manifest, that is an earlier one.
    writers: dict[str, Unsigned] = {}  # The cluster's past, as a version vector: the last number of each writer.
    earlier: tuple[str, ...] = ()  # The names of the backups in that past that are older than series.

    # The following fields describe the last save.
    number: Unsigned = 0  # It rises with each attempt, and continues that of the parent.
    writer: str = ""
    member: Unsigned = 0
    inodes: dict[Unsigned, Unsigned] = {}  # Of a file in each member's data directory. A copy of it has another one.
    keep: Unsigned = 0
    interval: Unsigned = 0  # Seconds.
    is_private: bool = False  # True with PBFT, where each member has its own series.

    def origin(self) -> str:
        """Its parent, as a text for users; "" without one."""
        return f"{self.parent.cause} from {self.parent.series or self.parent.backup}" if self.parent else ""

    def title(self) -> str:
        return f"series {self.id}, {self.origin()}" if self.parent else f"series {self.id}"

    def includes(self, other: Series) -> bool:
        """True if the last save of the other record is in this one's past, or is its own last save."""
        return other.number <= self.writers.get(other.writer, -1)


class SetSeries(Command, frozen=True, tag=230):
    """Replace the record if it still has this number. Error: another save or a restore has begun."""

    expected: Unsigned
    series: Series
