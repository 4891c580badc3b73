"""The checkpoint of all replicated objects, and the state that a clean stop leaves for other code."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

import msgspec

from ostraka.database.call_journal import CHECKPOINT, OWN_ROWS
from ostraka.embed.definition import Definition, encode
from ostraka.embed.fields import Renamed, refuse_renaming
from ostraka.embed.results import Results
from ostraka.embed.state import Snapshot
from ostraka.errors import ConfigurationError
from ostraka.model.machine import Table

_HEADER: Final = ""  # The header is stored like an object with this name.
NO_POSITION: Final = -1
"""The position of a stop without an active code. Later calls may be uncounted, so its state is never handed over."""

log = logging.getLogger("ostraka.server")


class Header(msgspec.Struct, array_like=True):
    """The part of a checkpoint that belongs to no object. It exists since command version 15."""

    code: str
    checksum: int
    attributes: dict[str, list[str]]  # The attributes of a new object of each class in this code.
    results: list[tuple[int, int, Results]]
    fields: dict[str, dict[str, list[str]]] = {}  # For each object: see `StateFormat.tagged_fields`.


class Stop(msgspec.Struct, array_like=True):
    """The last clean stop of a member that has executed the calls."""

    runs: tuple[int, ...] = ()  # Also those before it, since the log may not know the last ones.
    position: int = 0
    checksum: int = 0
    is_unstorable: bool = False
    rows: int = 0  # The number of rows in the journal.
    rows_checksum: int = 0  # Of the checkpoint and these rows. Their keys change in a restore.
    journal_checksum: int = 0  # Of the replies to these rows.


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

    def snapshots_for(
        self, definitions: Sequence[Definition], code: str, byzantine: bool, is_edited: bool
    ) -> list[Snapshot]:
        """The state of each object for this code. Raises Renamed, and what the class's conversion raises.

        `is_edited`: this member is known to have run other code last.
        """
        names = {each.name for each in definitions}
        if self.header is not None:
            removed = self.header.attributes.keys() - names
            advice = f'pass name="{min(removed, default="")}" to replicate'
            refuse_renaming("this program", removed, names - self.snapshots.keys(), advice)
        for name in sorted(self.snapshots.keys() - names):
            log.warning('the object %s is kept unused; a renamed class needs replicate(…, name="%s")', name, name)
        return [self._snapshot_for(each, code, byzantine, is_edited) for each in definitions]

    def _snapshot_for(self, definition: Definition, code: str, byzantine: bool, is_edited: bool) -> Snapshot:
        saved = self.snapshots.get(definition.name)
        if saved is None:
            return definition.initial
        if self.header is None:
            return _of_unknown_code(definition, saved, byzantine, is_edited)
        return saved if self.header.code == code else _of_other_code(definition, saved, self.header)


def _of_other_code(definition: Definition, saved: Snapshot, header: Header) -> Snapshot:
    """The state with the initial values of the attributes that this code has added."""
    known = set(header.attributes.get(definition.name, ()))  # If one of these is missing, a method has deleted it.
    removed = known - set(definition.initial_attributes)
    value = definition.restore(saved, foreign=removed)
    attributes = getattr(value, "__dict__", {})
    initial = getattr(definition.restore(definition.initial), "__dict__", {})
    added = {name: each for name, each in initial.items() if name not in known and name not in attributes}
    attributes.update(added)
    if saved.version == definition.version:
        refuse_renaming(definition.name, removed & attributes.keys(), added)
        for owner, fields in definition.tagged_fields(value, saved).items():
            before = set(header.fields.get(definition.name, {}).get(owner, ()))
            refuse_renaming(owner, before - set(fields), set(fields) - before)
    return definition.snapshot(value)


def _of_unknown_code(definition: Definition, saved: Snapshot, byzantine: bool, is_edited: bool) -> Snapshot:
    """The state with the fields that this code lacks, where possible. Earlier releases drop them, so this may, too."""
    if saved.version != definition.version:
        return saved
    try:
        value = definition.restore(saved, foreign=())
        return saved if byzantine else definition.snapshot(value)
    except (TypeError, ConfigurationError) as error:
        if is_edited and isinstance(error, Renamed):  # Otherwise an earlier release may have accepted it long ago.
            raise
        log.warning("the class of %s does not fit its stored state: %s", definition.name, error)
        return saved


def stored_checkpoint(table: Table) -> bytes:
    return b"".join([row for _, row in table.scan(CHECKPOINT, CHECKPOINT + b"\xff")])


class StopRows:
    """The rows of the last `Stop`, and of its checkpoint. Each member has its own."""

    def __init__(self, table: Table, byzantine: bool) -> None:
        self._table: Final = table
        # PBFT's backups must have only certified rows.
        self._key: Final = OWN_ROWS[0] + b"stop" if byzantine else b"\0ws"

    def last(self) -> Stop:
        row = self._table.get(self._key)
        return Stop() if row is None else msgspec.msgpack.decode(row, type=Stop)

    def checkpoint(self) -> bytes:
        return b"".join([row for _, row in self._table.scan(self._key + b"\0", self._key + b"\xff")])

    def write(self, stop: Stop, parts: Sequence[bytes]) -> None:
        """It does not replace the journal: restoring changes the order of sets, which all members must do together."""
        self.delete()
        self._table.put(self._key, encode(stop))
        for number, part in enumerate(parts):
            self._table.put(self._key + number.to_bytes(4, "big"), part)

    def delete(self) -> None:
        if self._table.get(self._key) is not None:
            for key in [key for key, _ in self._table.scan(self._key, self._key + b"\xff")]:
                self._table.delete(key)
