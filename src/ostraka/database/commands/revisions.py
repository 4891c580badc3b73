"""Commands that remove, skip, date or copy revisions, and their replies."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from ostraka.database.commands.base import Command, Reply, Unsigned

MAX_RAISED_REVISION: Final = 1 << 62
"""The highest revision to which a restore may raise a keyspace."""
assert 2 * MAX_RAISED_REVISION <= 1 << 63, "as many later revisions must fit into etcd's int64"


class Compact(Command, frozen=True, tag=8):
    """Compact the history below this revision: reads there are refused at once, and the rows are removed gradually."""

    revision: int


class CompactDone(Reply, frozen=True, tag=7):
    """The result of a `Compact`. `revision`: the store's current one."""

    revision: int


class Sweep(Command, frozen=True, tag=9):
    """Remove another part of the compacted rows, and of the hidden keys of large deletions."""


class SweepDone(Reply, frozen=True, tag=8):
    """The result of a `Sweep`. `more`: compacted rows or hidden keys remain."""

    revision: int
    more: bool


class RaiseRevision(Command, frozen=True, tag=70):
    """Continue a restored cluster at this revision, if that is higher. It exists since version 12.

    Only the first of these commands after a restore has an effect: see `state.RESTORED_KEY`.
    """

    revision: Annotated[int, msgspec.Meta(ge=0, le=MAX_RAISED_REVISION)]


class MarkTime(Command, frozen=True, tag=160):
    """Add a time mark to a keyspace's `time_map`. `time`: nanoseconds since 1970. Since version 13."""

    revision: int
    time: int


class TimeFound(Reply, frozen=True, tag=160):
    """A time mark of a `time_map`. Revision 0: all marks are later, and `time` is that of the first one."""

    revision: int
    time: int


class MirrorStep(Command, frozen=True, tag=110):
    """Execute a step of the process that copies another cluster into this one: see mirror.proto. Since version 12."""

    copier: Unsigned
    number: Unsigned
    action: bytes
    more: bool = False
