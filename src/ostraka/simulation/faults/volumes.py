"""Volumes: the contents of data directories, which the operator copies and exchanges."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from ostraka.database.commands import Put, encode
from ostraka.database.machine import Database
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, SnapshotMeta, pack
from ostraka.node.basics.state_location import APPLIED, Descriptor
from ostraka.simulation.cluster.member import Image, SimulatedMember
from ostraka.storage.birth_record import Birth
from ostraka.storage.table.memory_store import MemoryStore


class Volume(NamedTuple):
    """All that a node has stored."""

    image: Image
    disk_id: int
    birth: Birth | None

    def put_into(self, member: SimulatedMember) -> None:
        """Give a copy to a node that is stopped."""
        member.restore(self.image)
        member.disk_id, member.birth = self.disk_id, self.birth


def snapshot_of(member: SimulatedMember) -> Volume:
    """The data that would survive a power cut now. The node may be running."""
    return Volume(member.image(), member.disk_id, member.birth)


def new_volume(birth: Birth, disk_id: int, backup: dict[bytes, bytes] | None) -> Volume:
    """An empty directory, or one with these keys and no log, as `backup.restoring.new_directory` writes it."""
    store, index = MemoryStore(lambda callback: callback()), int(backup is not None)
    if backup is not None:
        table = store.table(Descriptor().prefix(DEFAULT_GROUP))
        puts = pack(tuple([Request(encode(Put(*pair))) for pair in backup.items()]))
        Database(table).apply(Entry(index, 0, 0, Kind.REQUESTS, (Batch(1, 1, 1, puts),)), table)
        table.put(APPLIED, encode(SnapshotMeta(0, index, 0, Members(birth.voters))))
        table.commit()
        store.flush(lambda failure: None)
    return Volume(({}, store), disk_id, msgspec.structs.replace(birth, index=index))
