"""The checkpoint of all replicated objects, and the state that a clean stop leaves for other code."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from ostraka.database.call_journal import CHECKPOINT
from ostraka.embed.definition import Definition, encode
from ostraka.embed.results import Results
from ostraka.embed.state import Snapshot
from ostraka.model.machine import Table

_HEADER: Final = ""  # The header is stored like an object with this name.
_STOP: Final = b"\0ws"  # The key of the `Stop`. With a number, that of a part of its checkpoint.
_STOP_END: Final = b"\0wt"


class Header(msgspec.Struct, array_like=True):
    """The part of a checkpoint that belongs to no object. It exists since command version 15."""

    code: str
    checksum: int
    attributes: dict[str, list[str]]  # The attributes of a new object of each class in this code.
    results: list[tuple[int, int, Results]]


class Stop(msgspec.Struct, array_like=True):
    """The last clean stop of a member with the active code."""

    runs: tuple[int, ...] = ()  # Also those before it, since the log may not know the last ones.
    position: int = 0
    checksum: int = 0
    is_unstorable: bool = False


class Checkpoint(msgspec.Struct):
    snapshots: dict[str, Snapshot]
    header: Header | None

    @classmethod
    def decode(cls, stored: bytes) -> Checkpoint:
        snapshots = msgspec.msgpack.decode(stored, type=dict[str, Snapshot]) if stored else {}
        header = snapshots.pop(_HEADER, None)
        return cls(snapshots, None if header is None else msgspec.msgpack.decode(header.state, type=Header))

    def encode(self) -> bytes:
        header = {} if self.header is None else {_HEADER: Snapshot(0, msgspec.Raw(encode(self.header)))}
        return encode(self.snapshots | header)

    def size(self) -> int:
        """The encoded size without the header, whose results differ between members."""
        return len(encode(self.snapshots)) if self.snapshots else 0

    def snapshot_for(self, definition: Definition, code: str) -> Snapshot:
        """The state of an object, with the initial values of attributes that this code has added."""
        saved = self.snapshots.get(definition.name)
        if saved is None:
            return definition.initial
        if self.header is None or self.header.code == code:
            return saved
        known = self.header.attributes.get(definition.name, ())  # If one of these is missing, a method has deleted it.
        value = definition.restore(saved, foreign=set(known) - set(definition.initial_attributes))
        for name, initial in getattr(definition.restore(definition.initial), "__dict__", {}).items():
            if name not in known:
                vars(value).setdefault(name, initial)
        return definition.snapshot(value)


def stored_checkpoint(table: Table) -> bytes:
    return b"".join([row for _, row in table.scan(CHECKPOINT, CHECKPOINT + b"\xff")])


def last_stop(table: Table) -> Stop:
    row = table.get(_STOP)
    return Stop() if row is None else msgspec.msgpack.decode(row, type=Stop)


def checkpoint_at_stop(table: Table) -> bytes:
    return b"".join([row for _, row in table.scan(_STOP + b"\0", _STOP_END)])


def write_stop(table: Table, stop: Stop, parts: Sequence[bytes]) -> None:
    """It does not replace the journal: restoring changes the order of sets, which all members must do together."""
    delete_stop(table)
    table.put(_STOP, encode(stop))
    for number, part in enumerate(parts):
        table.put(_STOP + number.to_bytes(4, "big"), part)


def delete_stop(table: Table) -> None:
    if table.get(_STOP) is not None:
        for key in [key for key, _ in table.scan(_STOP, _STOP_END)]:
            table.delete(key)
