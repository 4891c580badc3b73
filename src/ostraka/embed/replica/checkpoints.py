"""The checkpoint of all replicated objects: its format, and its conversion for other code."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from ostraka.database.objects.transfer import hash_of
from ostraka.embed.classes.definition import Definition, encode
from ostraka.embed.replica.outcome_record import OutcomeRecord
from ostraka.embed.replica.results import Results
from ostraka.embed.state.fields import LostFields, Renamed, refuse_foreign_fields, refuse_renaming, require_whole_tuples
from ostraka.embed.state.layouts import Layout
from ostraka.embed.state.snapshots import Snapshot
from ostraka.errors import ConfigurationError
from ostraka.text import escaping_logger

_HEADER: Final = ""  # The header is stored like an object with this name.
ROW_BYTES: Final = 256 << 10  # Maximum size of a row of a checkpoint.

log = escaping_logger("ostraka.server")


class Header(msgspec.Struct, array_like=True):
    """The part of a checkpoint that belongs to no object. It exists since command version 15."""

    code: str
    checksum: int
    attributes: dict[str, list[str]]  # The attributes of a new object of each class in this code.
    results: list[tuple[int, int, Results]]
    layouts: dict[str, Layout] = {}
    methods: dict[str, list[str]] = {}  # Only earlier releases read it. With PBFT, all must write the same header.
    unchanged: dict[str, list[str]] = {}  # The attributes that hold no effect of any call.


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

    def outcome(self) -> bytes:
        """A hash of the states and of all replies. It does not depend on the code that has produced them."""
        return hash_of(encode((sorted(self.snapshots.items()), self.header and self.header.checksum)))

    def snapshots_for(
        self, definitions: Sequence[Definition], code: str, byzantine: bool, outcome_record: OutcomeRecord | None
    ) -> list[Snapshot]:
        """The state of each object for this code. Raises ConfigurationError, and what the class's conversion raises."""
        unused = sorted(self.snapshots.keys() - {definition.name for definition in definitions})
        self._refuse_renamed_class(unused, definitions)
        for name in unused:
            log.warning('the object %s is kept unused; a renamed class needs replicate(…, name="%s")', name, name)
        return [self._snapshot_for(definition, code, byzantine, outcome_record) for definition in definitions]

    def _refuse_renamed_class(self, unused: Sequence[str], definitions: Sequence[Definition]) -> None:
        """If one edit removes an object and adds another, only the program can say whether they are the same."""
        removed = [name for name in unused if self.header is not None and name in self.header.attributes]
        added = [new.name for new in definitions if new.name not in self.snapshots and not new.has_own_name]
        if removed and added:
            keeping = " or ".join(f'name="{name}"' for name in removed)
            raise Renamed(
                f"the object {added[0]} is new, and the stored {', '.join(removed)} is no longer used: pass {keeping} "
                f'to replicate to keep that state, or name="{added[0]}" to begin with a new object'
            )

    def _snapshot_for(
        self, definition: Definition, code: str, byzantine: bool, outcome_record: OutcomeRecord | None
    ) -> Snapshot:
        saved = self.snapshots.get(definition.name)
        if saved is None:
            return definition.initial if outcome_record is None else outcome_record.initial_state(definition)
        if self.header is None:
            return with_foreign_fields(definition, saved, byzantine, outcome_record)
        return saved if self.header.code == code else _of_other_code(definition, saved, self.header)


def _of_other_code(definition: Definition, saved: Snapshot, header: Header) -> Snapshot:
    """The state with the initial values of the attributes that this code has added."""
    known = set(header.attributes.get(definition.name, ()))  # If one of these is missing, a method has deleted it.
    removed = known - set(definition.initial_attributes)
    value = definition.restore(saved, foreign=removed, is_exact=True)
    attributes = getattr(value, "__dict__", {})
    initial = getattr(definition.restore(definition.initial), "__dict__", {})
    added = {name: value for name, value in initial.items() if name not in known and name not in attributes}
    attributes.update(added)
    if saved.version == definition.version:
        changed = attributes.keys() - set(header.unchanged.get(definition.name, ()))
        refuse_renaming(definition.name, removed & changed, added)
        layout = header.layouts.get(definition.name, Layout())
        layout.require_same_meaning(definition.layout(value, saved), definition.name, attributes.keys() - removed)
        require_whole_tuples(attributes)
    return definition.snapshot(value)


def with_foreign_fields(
    definition: Definition, saved: Snapshot, byzantine: bool, outcome_record: OutcomeRecord | None
) -> Snapshot:
    """The state with the fields that this code lacks. Raises ConfigurationError if a new edit would lose them."""
    if saved.version != definition.version:
        return saved
    try:
        value = definition.restore(saved, foreign=())
        if not byzantine:
            return definition.snapshot(value)
        # PBFT's checkpoints are certified, so they can't depend on the codes that a member has run before.
        refuse_foreign_fields(getattr(value, "__dict__", {}))
    except (TypeError, ConfigurationError) as error:
        if (
            isinstance(error, Renamed | LostFields)
            and outcome_record is not None
            and outcome_record.is_new_loss(bytes(saved.state))
        ):
            raise ConfigurationError(str(error)) from None
        log.warning("the class of %s does not fit its stored state: %s", definition.name, error)
    return saved


def parts_of(checkpoint: bytes) -> list[bytes]:
    return [checkpoint[start : start + ROW_BYTES] for start in range(0, len(checkpoint), ROW_BYTES)]
