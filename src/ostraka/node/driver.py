"""The interface between a host and the driver of a replica, with the state that the host's parts keep for it.

`Host` runs any `Driver`. A `Group` drives one consensus group, and `buckets.BucketDriver` the replica of all buckets.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from typing import Final

import msgspec

from ostraka.errors import StorageError
from ostraka.model.effects import Record
from ostraka.model.events import Event
from ostraka.model.ids import Duration, GroupId, Index, Instant, NodeId, SaveToken
from ostraka.model.placement import log_id
from ostraka.node.basics.replica_ids import ReplicaIds
from ostraka.node.divergence.forks import Eras


class Driver(ABC):
    """Passes events to a replica, and carries out its effects."""

    def __init__(self, group_id: GroupId, can_recover_log: bool, node: NodeId = 0, since: int = 0) -> None:
        """`group_id`: identifies the replica in the store, and in frames. `node`, `since`: see `PlacedReplica`."""
        self.id: Final = group_id
        self.log_id: Final = log_id(group_id, since)
        self.ids: Final = ReplicaIds(node, since)
        self.eras: Final = Eras()
        self.can_recover_log: Final = can_recover_log  # See `Consensus`.
        self.inbox: list[Event] = []  # The events for the next turn.
        self.deadline: Instant | None = None  # The replica's deadline after its last step.
        self.flushed: Index = 0  # The table is durable up to this mark of the log.
        self.unflushed_bytes = 0  # Size of the changes to the table since the last flush began.
        self.unflushed_time: Duration = 0  # The time that these changes took.
        self.log_damage = ""  # The reason why the replica recovers its log. "": the log is undamaged.
        self.retains_log = False  # True while compacted entries stay on disk for a lagging member.
        self.unsent: deque[tuple[SaveToken, tuple[NodeId, ...], bytes]] = deque()  # Messages that wait for a save.
        self.saved: SaveToken = 0  # The last save that is durable.
        self.unsaved: deque[tuple[int, SaveToken]] = deque()  # (sequence number in the log, save)

    # Turns.

    @abstractmethod
    def add_event(self, event: Event) -> None:
        """Give this event to the replica in the next turn."""

    @abstractmethod
    def received(self, sender: NodeId, message: msgspec.Raw) -> None:
        """Pass a message to the replica. Raises `msgspec.DecodeError` for invalid bytes."""

    @abstractmethod
    def step(self, now: Instant) -> None:
        """Run one turn: give all events to the replica, then carry out its saves and sends.

        `finish_turn` carries out the other effects.
        """

    @abstractmethod
    def finish_turn(self) -> None:
        """Carry out the remaining effects of the last turn."""

    @abstractmethod
    def end(self, failure: StorageError) -> None:
        """Stop the replica after a failed disk or a removal, and answer all open requests."""

    # The log.

    def note_durable(self, upto: int) -> SaveToken:
        """Note that the log is durable up to this sequence number. Returns the last durable save."""
        while self.unsaved and self.unsaved[0][0] <= upto:
            self.saved = self.unsaved.popleft()[1]
        return self.saved

    @abstractmethod
    def hard_state(self) -> tuple[Record, ...]:
        """The records with which a new segment of the log begins. See `Engine.hard_state`."""

    @abstractmethod
    def is_recovering_log(self) -> bool:
        """True while the replica recovers its damaged log from other members."""

    @abstractmethod
    def log_records(self, max_size: int | None) -> list[tuple[bytes, Index]] | None:
        """The encoded records that the log still needs, with their marks.

        None: they are not in memory, or have more than `max_size` bytes.
        """

    # The table.

    @property
    @abstractmethod
    def applied(self) -> Index:
        """The table has the changes up to this mark of the log."""

    @abstractmethod
    def commit_table(self) -> None:
        """Write the changes of the table to the store, as one atomic batch."""

    def begin_flush(self) -> Index:
        """Commit the table for a flush. Returns the mark for `on_flushed`. Raises StorageError."""
        self.commit_table()
        self.unflushed_bytes, self.unflushed_time = 0, 0
        return self.applied

    @abstractmethod
    def on_flushed(self, index: Index) -> None:
        """Note that the table is durable up to this mark of the log."""
