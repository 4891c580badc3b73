"""Location of a group's state in the store, its log position, and the decoder of log records."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import msgspec

from ostraka.database import layout
from ostraka.errors import NewerFormat
from ostraka.model.ids import GroupId, Index
from ostraka.model.machine import TableView
from ostraka.model.requests import Members, SnapshotMeta

if TYPE_CHECKING:
    from ostraka.storage.table.table import Store, Table

DESCRIPTORS: Final = b"d"
"""Prefix of the store's keys with the groups' descriptors."""

APPLIED: Final[bytes] = layout.APPLIED
"""Key of the row with the state's log position. Keys that begin with a zero byte belong to the node."""

decode_meta: Final = msgspec.msgpack.Decoder(SnapshotMeta).decode
"""Decodes the row with the key `APPLIED`."""


def group_prefix(group: GroupId) -> bytes:
    """Prefix of the keys of all generations of a group's state."""
    return b"g" + group.to_bytes(8, "big")


class Descriptor(msgspec.Struct, frozen=True, array_like=True):
    """The current generation of a group's state. Installing a snapshot makes a new generation."""

    generation: int = 0

    def prefix(self, group: GroupId) -> bytes:
        """Prefix of this generation's keys in the store."""
        return group_prefix(group) + self.generation.to_bytes(4, "big")

    def next(self) -> Descriptor:
        return Descriptor(self.generation + 1)

    def before(self) -> Descriptor:
        return Descriptor(self.generation - 1)


_decode_descriptor: Final = msgspec.msgpack.Decoder(Descriptor).decode


def stored_descriptor(descriptors: TableView, group: GroupId) -> Descriptor:
    """The group's descriptor in the table of descriptors."""
    saved = descriptors.get(group.to_bytes(8, "big"))
    return Descriptor() if saved is None else _decode_descriptor(saved)


def store_descriptor(descriptors: Table, group: GroupId, descriptor: Descriptor) -> None:
    """Make this generation the group's state; durable with the next flush."""
    descriptors.put(group.to_bytes(8, "big"), msgspec.msgpack.encode(descriptor))
    descriptors.commit()


def stored_since(descriptors: TableView, group: GroupId) -> int:
    """The `PlacedReplica.since` of the replica to which the group's state belongs."""
    return int(descriptors.get(_since_key(group)) or 0)


def claim_state(store: Store, descriptors: Table, group: GroupId, since: int) -> None:
    """Let the group's state belong to this replica. The state of another replica is deleted."""
    if stored_since(descriptors, group) != since:
        store.drop(group_prefix(group))
        descriptors.put(_since_key(group), b"%d" % since)
        descriptors.commit()


def _since_key(group: GroupId) -> bytes:
    return group.to_bytes(8, "big") + b"since"


def checked_generation(descriptors: TableView, group: GroupId) -> int:
    """The last generation that has agreed with all other replicas. The first one is no copy, and needs no check."""
    return int(descriptors.get(_checked_key(group)) or 0)


def note_checked(descriptors: Table, group: GroupId, generation: int) -> None:
    descriptors.put(_checked_key(group), b"%d" % generation)
    descriptors.commit()


def _checked_key(group: GroupId) -> bytes:
    return group.to_bytes(8, "big") + b"checked"


def stored_log_start(descriptors: TableView, group: GroupId, generation: int) -> Index | None:
    """The index after which this generation of the state has applied all entries from the node's own log.

    None: unknown, since the process ended right after the installation, or an earlier release installed the state.
    """
    stored, index = (descriptors.get(_log_start_key(group)) or b"0 0").split()
    return int(index) if int(stored) == generation else None


def store_log_start(descriptors: Table, group: GroupId, generation: int, index: Index) -> None:
    descriptors.put(_log_start_key(group), b"%d %d" % (generation, index))
    descriptors.commit()


def _log_start_key(group: GroupId) -> bytes:
    return group.to_bytes(8, "big") + b"log start"


def stored_meta(store: Store, group: GroupId, descriptor: Descriptor) -> SnapshotMeta | None:
    """The position of the group's durable state; None without a state."""
    applied = store.table(descriptor.prefix(group)).get(APPLIED)
    return None if applied is None else decode_meta(applied)


def members_stored(store: Store, group: GroupId, descriptor: Descriptor) -> Members | None:
    """The configuration in the group's durable state; None without a state."""
    meta = stored_meta(store, group, descriptor)
    return None if meta is None else meta.members


def record_decoder(kinds: Any) -> Callable[[bytes], Any]:
    """A decoder of records. `kinds`: the union of their types.

    It raises NewerFormat for a record that this version doesn't know.
    """
    decode = msgspec.msgpack.Decoder(kinds).decode

    def decode_record(payload: bytes) -> Any:
        try:
            return decode(payload)
        except msgspec.ValidationError as error:
            raise NewerFormat(
                f"the write-ahead log has a record that this version of Ostraka doesn't know ({error}): start the "
                "newer version that wrote it"
            ) from error

    return decode_record
