"""The part that is common to the drivers of all replicas on a node: their turns, saves and messages.

`Host` runs any `Driver`. A `Group` drives one consensus group, and `buckets.Buckets` the replica of all buckets.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from typing import TYPE_CHECKING, Final

import msgspec

from ostraka.errors import StorageError
from ostraka.model import effects, events
from ostraka.model.effects import Record
from ostraka.model.events import Event
from ostraka.model.ids import Duration, GroupId, Index, Instant, NodeId, SaveToken
from ostraka.transport import wire

if TYPE_CHECKING:
    from ostraka.node.host import Host
    from ostraka.storage.table import Table

_encode: Final = msgspec.msgpack.Encoder().encode


class Driver(ABC):
    """Passes events to a replica, and carries out its effects."""

    def __init__(self, host: Host, group_id: GroupId, table: Table) -> None:
        """`group_id`: identifies the replica in the log, in the store, and in frames between members."""
        self.id: Final = group_id
        self.table: Table = table
        self.deadline: Instant | None = None  # The replica's deadline after its last step.
        self.alarm_at: Instant | None = None  # The time at which the host next checks the deadline; None: not set.
        self.flushed: Index = 0  # The table is durable up to this mark of the log.
        self.unflushed_bytes = 0  # Size of the changes to the table since the last flush began.
        self.unflushed_time: Duration = 0  # The time that these changes took.
        self.log_damage = ""  # The reason why the replica recovers its log. "": the log is undamaged.
        self.unsent: deque[tuple[SaveToken, tuple[NodeId, ...], bytes]] = deque()  # Messages that wait for a save.
        self._host: Final = host
        self._events: list[Event] = []
        self._saved: SaveToken = 0
        self._unsaved: deque[tuple[int, SaveToken]] = deque()  # (sequence number in the log, save)

    # Turns.

    def add_event(self, event: Event) -> None:
        """Give this event to the replica in the next turn."""
        self._events.append(event)
        self._host.schedule(self)

    def stood_still(self, lasting: Duration) -> None:
        """Report a stall of this process to the replica, before all other events."""
        self._events.insert(0, events.StoodStill(lasting))
        self._host.schedule(self)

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

    def on_log_synced(self, sequence: int) -> bool:
        """Send the messages that waited for the log, which is durable up to this sequence number now.

        Returns True if all saves are durable.
        """
        saved = self._saved
        while self._unsaved and self._unsaved[0][0] <= sequence:
            saved = self._unsaved.popleft()[1]
        if not saved:
            return not self._unsaved
        self._saved = saved
        while self.unsent and self.unsent[0][0] <= saved:
            _, to, frame = self.unsent.popleft()
            for member in to:
                self._host.network.send(member, frame)
        self.add_event(events.Saved(saved))  # Even a repeated token shows that the disk has not stalled.
        return not self._unsaved

    def _save(self, effect: effects.Save) -> None:
        append = self._host.wal.append
        sequence = hard = 0
        for record in effect.records:
            mark = record.mark()
            sequence = append(self.id, _encode(record), mark)
            if not mark and not hard:
                hard = sequence
        if hard:
            self._host.hard_state_changed(self, hard)
        self._unsaved.append((sequence, effect.token))
        self._host.saves(self)

    def _send(self, effect: effects.Send) -> None:
        own, durable = self._host.own_log, self._host.wal.durable
        for sequence, token in self._unsaved:
            if token > effect.after:
                break
            durable = max(durable, sequence)  # The message waits for this save.
        frame = wire.encode_message(self.id, effect.message, own.life, own.generation, own.began, durable)
        if effect.after > self._saved:
            place = len(self.unsent)
            while place and self.unsent[place - 1][0] > effect.after:
                place -= 1  # Insert this message before those that wait for a later save.
            self.unsent.insert(place, (effect.after, effect.to, frame))
            return
        for member in effect.to:
            self._host.network.send(member, frame)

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

    def commit_all(self) -> None:
        """Like `commit_table`, but also write all deferred copies. Raises StorageError."""
        self.commit_table()
        self.table.commit_all()

    @abstractmethod
    def on_flushed(self, index: Index) -> None:
        """Note that the table is durable up to this mark of the log."""
