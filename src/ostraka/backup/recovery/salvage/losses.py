"""The losses of one group's salvaged table. Each key is right, unless it lies in one of their ranges."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from ostraka.database import mvcc
from ostraka.database.commands import Add, CommitTransaction, DeleteRange, MirrorStep, Put, Txn
from ostraka.database.machine import UNDECODABLE
from ostraka.model.requests import Entry, unpack
from ostraka.sharding.commands import ALL_KEYS, DeletedRange, KeyRange, Write

_CONDITIONAL: Final = (Txn, CommitTransaction, Write, DeletedRange)


class Losses(msgspec.Struct):
    """The data that a table's damage has cost. By default, nothing is lost."""

    keys: list[KeyRange] = []  # These keys may be missing or outdated, or be back after their deletion.
    history: bool = False  # Earlier versions of keys are missing.
    settings: bool = False  # The rows beside the keys are in doubt: leases, users, locks of transactions, and so on.
    users: bool = False  # The rows in doubt include those of users and roles, or the one that enables them.
    position: bool = False  # The log position is unknown, so the log can't continue this table.

    @property
    def is_partial(self) -> bool:
        """True if more than the history is lost."""
        return bool(self.keys) or self.settings

    @property
    def rank(self) -> tuple[bool, ...]:
        """Higher for smaller losses."""
        return not self.position, not self.is_partial, not self.history

    def doubt_key(self, key: bytes) -> None:
        self.keys.append(KeyRange(key, key + b"\0"))

    def doubt_all_keys(self) -> None:
        self.keys += ALL_KEYS

    def doubt_writes(self, entries: Iterable[Entry], decode: Callable[[bytes], object]) -> None:
        """Add the keys whose writes in these entries may have another outcome on the salvaged table.

        A transaction may depend on any lost key or version. A plain write depends only on leases, users and sessions.
        """
        if self.is_partial or self.history:
            for command in commands_in(entries, decode):
                self.keys += _written(command, self.settings)

    def ranges(self) -> list[KeyRange]:
        """The ranges in order, without overlaps."""
        joined: list[KeyRange] = []
        for start, end in sorted(self.keys):
            if not joined or b"" < joined[-1].end < start:
                joined.append(KeyRange(start, end))
            elif joined[-1].end and (not end or end > joined[-1].end):
                joined[-1] = KeyRange(joined[-1].start, end)
        return joined


def commands_in(entries: Iterable[Entry], decode: Callable[[bytes], object]) -> Iterator[object]:
    """The commands of these entries."""
    for batch in [batch for entry in entries for batch in entry.batches]:
        with suppress(*UNDECODABLE):  # Such a batch did nothing.
            for request in unpack(batch.requests):
                with suppress(*UNDECODABLE):
                    yield decode(request.payload)


def _written(part: object, is_in_doubt: bool) -> Iterator[KeyRange]:
    """The keys that this part of a command may write under a condition, or at all if it `is_in_doubt`."""
    is_in_doubt = is_in_doubt or isinstance(part, _CONDITIONAL)
    match part:
        case MirrorStep():
            yield from ALL_KEYS
        case DeletedRange(keys):
            yield keys
        case DeleteRange(key=key, range_end=end) if is_in_doubt:
            yield KeyRange(key, b"" if end == mvcc.OPEN_END else max(end, key + b"\0"))
        case Put(key=key) | Add(key=key) | Write(key=key) if is_in_doubt:
            yield KeyRange(key, key + b"\0")
        case msgspec.Struct():
            yield from _written(msgspec.structs.astuple(part), is_in_doubt)
        case tuple() | list():
            for item in part:
                yield from _written(item, is_in_doubt)
