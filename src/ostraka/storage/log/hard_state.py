"""A second copy of each group's hard state (terms and votes), beside the write-ahead log.

Both copies must be durable before a message that depends on them is sent. So if one copy is damaged, the other still
has the promised terms and votes. The file changes rarely. It is always replaced as a whole, so it
is never torn.

For a group that recovers its log (`consensus.raft.log_recovery`), the file also says what was damaged. It also has the
generation of the log (`node.divergence.rollback`), the tombstone of deleted replicas (`node.sharding.holdings`), and
the cluster's members, which decide if a lost table can be filled again (`node.log_damage`).
"""

from __future__ import annotations

from typing import Final

import google_crc32c
import msgspec

from ostraka.errors import Corruption, NewerFormat
from ostraka.model.ids import GroupId
from ostraka.model.requests import Members
from ostraka.storage.disk import Disk, Done, Files, read_whole
from ostraka.storage.identity import Identity, version_in

FILE: Final = "hard-state"
FORMAT: Final = 1
SYNC_POINTS: Final = ("hard-state.content", "hard-state.name")
_NEW: Final = "new.hard-state"
_HEAD: Final = b"ostraka hard-state "


class Kept(msgspec.Struct, frozen=True, array_like=True):
    """The hard state of one group."""

    records: tuple[bytes, ...] = ()  # The same records as in the log.
    can_recover_log: bool = True  # True if its engine can recover a damaged log. Otherwise there are no records here.
    log_damage: str = ""  # The damage that the group recovers its log from, with file and offset. "": none.


class _Content(msgspec.Struct, frozen=True, array_like=True):
    disk: int  # Id of the disk that the file belongs to; a copy on another disk is invalid.
    groups: dict[GroupId, Kept]
    generation: int = 0
    tombstone: int = 0
    members: Members | None = None


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(_Content).decode


class HardStates:
    """The hard states of all groups of a process: the stored ones, and changes to be saved."""

    def __init__(self, disk: Disk) -> None:
        """Read the file. `damage` says if it is damaged. Raises NewerFormat, OSError."""
        self.groups: Final[dict[GroupId, Kept]] = {}
        self.damage = ""  # Damage of the file; "" if there is none.
        self.dirty = False  # True if `groups` has unsaved changes.
        self.generation = 0  # Rises whenever the log has lost records. It is lost with this file.
        self.saved_generation = 0  # The durable generation.
        self.tombstone = 0  # The version of the placements by which this node has last deleted a replica.
        self.members: Members | None = None  # The default group's members. None: the first ones, or unknown.
        self._saving = False
        self._under_way = 0  # The first log record that waits for the save in progress; 0: none.
        self._next = 0  # The first log record that waits for the next save; 0: none.
        self._disk: Final = disk
        self._owner = 0
        try:
            content = read_hard_states(disk)
        except Corruption as damage:
            self.damage = str(damage)
        else:
            self._owner, self.tombstone, self.members = content.disk, content.tombstone, content.members
            self.groups.update(content.groups)
            self.generation = self.saved_generation = content.generation

    def belong(self, identity: Identity) -> None:
        """Declare which disk this is. A file of another disk counts as damaged."""
        if self._owner != identity.disk:
            self.damage = self.damage or f"{FILE} is that of disk {self._owner:016x}"
            self.groups.clear()
            self._owner, self.tombstone, self.members = identity.disk, 0, None

    def keep(self, group: GroupId, kept: Kept) -> None:
        """Change a group's hard state. It is durable after the next `save`."""
        if self.groups.get(group) != kept:
            self.groups[group] = kept
            self.dirty = True

    def keep_generation(self, generation: int) -> None:
        """Change the generation. It is durable after the next `save`."""
        self.generation, self.dirty = generation, True

    def keep_tombstone(self, version: int) -> None:
        """Change the tombstone. It is durable after the next `save`."""
        self.tombstone, self.dirty = version, True

    def keep_members(self, members: Members) -> None:
        """Change the members. They are durable after the next `save`."""
        self.members, self.dirty = members, True

    def forget(self, group: GroupId) -> None:
        """Remove the hard state of a deleted group."""
        if self.groups.pop(group, None) is not None:
            self.dirty = True

    def waits(self, sequence: int) -> None:
        """Record that the log has the same change under this sequence number.

        This record of the log, and later ones, count as durable only after this copy is saved.
        """
        if self.dirty and not self._next:
            self._next = sequence

    def both_durable(self, upto: int) -> int:
        """The sequence number up to which both copies are durable, if the log is durable up to `upto`."""
        for first in (self._under_way, self._next):
            if 0 < first <= upto:
                upto = first - 1
        return upto

    def save(self, done: Done) -> None:
        """Save all changes, unless a save is in progress. `done` is called after each save.

        Changes that come meanwhile are saved next.
        """
        if self._saving or not self.dirty:
            return
        self._saving, self.dirty = True, False
        self._under_way, self._next = self._next, 0
        generation = self.generation
        file = self._disk.create(_NEW)
        file.append(self._encoded())

        def written(error: OSError | None) -> None:
            file.close()
            if error is not None:
                done(error)
                return
            self._disk.rename(_NEW, FILE)
            self._disk.sync_dir(saved, "hard-state.name")

        def saved(error: OSError | None) -> None:
            if error is None:
                self._saving, self._under_way, self.saved_generation = False, 0, generation
                self.save(done)
            done(error)

        file.sync(written, "hard-state.content")

    def flush(self) -> None:
        """Save and wait; for start-up. Raises OSError."""
        self.dirty = False
        file = self._disk.create(_NEW)
        file.append(self._encoded())
        file.flush("hard-state.content")
        file.close()
        self._disk.rename(_NEW, FILE)
        self._disk.flush_dir("hard-state.name")
        self.saved_generation = self.generation

    def _encoded(self) -> bytes:
        content = _Content(self._owner, self.groups, self.generation, self.tombstone, self.members)
        text = _HEAD + b"%d\n" % FORMAT + _encode(content)
        return text + b"%08x\n" % google_crc32c.value(text)


def read_hard_states(files: Files) -> _Content:
    """Read the file. Raises Corruption if it is damaged or missing, NewerFormat, OSError."""
    if FILE not in files.names():
        raise Corruption(f"{FILE} is missing")
    data = read_whole(files, FILE)
    text, checksum = data[:-9], data[-9:]
    first, _, body = text.partition(b"\n")
    if checksum != b"%08x\n" % google_crc32c.value(text) or not first.startswith(_HEAD):
        raise Corruption(f"{FILE}, offset 0: damaged")
    version = version_in(FILE, first)
    if version > FORMAT:
        raise NewerFormat(
            f"{FILE} has format {version}, and this version of Ostraka knows {FORMAT}: start the newer version that "
            "wrote it; nothing was changed"
        )
    try:
        return _decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Corruption(f"{FILE}, offset {len(first) + 1}: not what it should be: {error}") from error
