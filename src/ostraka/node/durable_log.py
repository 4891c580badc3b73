"""The write-ahead log that all replicas of a host share, and the rule "save before send".

A message that promises something waits until its records are durable. Terms and votes have a second copy
(`storage.log.hard_state`), and count as durable only when both copies are. The log knows a group by the
`Driver.log_id` of its replica.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from ostraka.errors import StorageError
from ostraka.model import effects, events
from ostraka.model.effects import Record
from ostraka.model.ids import DEFAULT_GROUP, Duration, GroupId, Index, Instant, NodeId
from ostraka.node.basics.flush_policy import MIN_GROWTH_BYTES, next_growth
from ostraka.node.basics.state_location import stored_descriptor, stored_meta
from ostraka.node.divergence.rollback import OwnLog
from ostraka.node.driver import Driver
from ostraka.node.host_core import HostCore
from ostraka.node.log_damage import open_log
from ostraka.storage.identity import Identity
from ostraka.storage.log.hard_state import HardStates, Kept
from ostraka.storage.log.log_end import LogEnd, LogEndWriter
from ostraka.transport.peers import wire

MAX_SEGMENTS: Final = 8
"""Segments of the log that are kept for groups with few writes. Each has 64 MiB."""
MAX_SEGMENTS_FOR_SHORT_LOGS: Final = 2
"""The same for groups whose entries take less than a 64th of a segment. Fewer segments make a start faster."""

_AFTER_ALL_ENTRIES: Final[Index] = 1 << 62

_encode: Final = msgspec.msgpack.Encoder().encode


class DurableLog:
    """Saves the records of the replicas, and sends their messages once these records are durable."""

    def __init__(self, host: HostCore, identity: Identity, skips_applied: bool = False) -> None:
        """Open the log, and write the identity into a new directory. Raises as `Host` does.

        `skips_applied`: if this is the only member, the default group's engine does not get the entries that the table
        has, as if it had compacted them. The engine must need none of them, which holds for Raft.
        """
        self._host: Final = host
        self.hard_states: Final = HardStates(host.disk)
        self._needed_from: Final = _needed_by_only_member(host, identity.member) if skips_applied else {}
        self.wal, self._replay = open_log(host, identity, self.hard_states, self._hard_state_records, self._needed_from)
        self.own: Final = OwnLog(abs(host.clock.now()) + 1, self.hard_states.saved_generation, self.wal.durable)
        self._end_writer: Final = LogEndWriter(host.disk, host.say)
        self.on_growth: Callable[[], None] = lambda: None  # Called before the new records count as durable.
        self._growth_due = MIN_GROWTH_BYTES
        self._holds = 0  # The number of open calls of `hold`.
        self._saving: dict[GroupId, Driver] = {}  # The replicas with saves that may not be durable yet.
        self._unsynced = False  # True if the log has records for which no sync was requested.
        self._durable = 0  # Sequence number up to which the log is durable.
        self._durable_mark_due = False  # True if the log does not mark all durable records as durable yet.
        self._reported = 0  # Sequence number up to which the replicas know that the log is durable.
        self._waiting_since: Instant | None = None  # The last progress of the saves under way. None: there are none.
        self._last_wait: Duration = 0  # The duration and the end of the last wait.
        self._last_wait_at: Instant = 0

    # The beginning and the end of a replica.

    def take_records(self, group_id: GroupId, decode: Callable[[bytes], Record]) -> list[Record]:
        """The records that the log had at the start for this group. They can be taken once."""
        payloads = deque(self._replay.pop(group_id, []))
        records: list[Record] = []
        while payloads:  # Free each payload once it is decoded, so that memory never holds the whole log twice.
            records.append(decode(payloads.popleft()[0]))
        return records

    def hard_state_of(self, group_id: GroupId) -> Kept:
        """The second copy of the hard state, as it was at the start."""
        return self.hard_states.groups.get(group_id, Kept())

    def start(self) -> None:
        """Write the second copy of all hard states, before the first turn. Raises OSError."""
        drivers = self._host.drivers.values()
        if any(driver.can_recover_log for driver in drivers):
            for driver in drivers:
                self.keep_hard_state(driver, driver.log_damage)
        if self.hard_states.dirty:
            self.hard_states.flush()
        for group_id, mark in self._needed_from.items():
            self.wal.release(group_id, mark)  # The engine releases only entries that it knows.

    def add(self, driver: Driver) -> None:
        """Copy the hard state of a replica that joins after `start`. It promises nothing before the copy is durable."""
        self.keep_hard_state(driver, driver.log_damage)
        self.hard_states.waits(self.wal.last + 1)

    def log_ids(self) -> set[GroupId]:
        """The ids of all replicas that have saved something, and were not forgotten."""
        return {*self.hard_states.groups, *self._replay}

    def forget(self, group_id: GroupId) -> None:
        """Release all records of a deleted group."""
        self.hard_states.forget(group_id)
        self._replay.pop(group_id, None)
        self.wal.retain(group_id, None)
        self.wal.release(group_id, _AFTER_ALL_ENTRIES)

    # Effects of the replicas.

    def save(self, driver: Driver, effect: effects.Save) -> None:
        """Append these records. The replica gets `Saved` once a `sync` has made them durable."""
        sequence = hard = 0
        for record in effect.records:
            mark = record.mark()
            sequence = self.wal.append(driver.log_id, _encode(record), mark)
            if not mark and not hard:
                hard = sequence
        if hard and driver.can_recover_log and self._host.runs(driver):
            self.keep_hard_state(driver, driver.log_damage if driver.is_recovering_log() else "")
            self.hard_states.waits(hard)
        driver.unsaved.append((sequence, effect.token))
        self._saving[driver.log_id] = driver
        self._unsynced = True

    def send(self, driver: Driver, effect: effects.Send) -> None:
        """Send a message as soon as the save that it names is durable."""
        own, durable = self.own, self.wal.durable
        for sequence, token in driver.unsaved:
            if token > effect.after:
                break
            durable = max(durable, sequence)  # The message waits for this save.
        ids, era, applied = driver.ids, driver.eras.last, driver.applied
        to = ids.nodes_of(effect.to) if ids.added else effect.to
        earlier = driver.eras.earlier_for(to)
        retains = driver.retains_log
        if ids.added:
            log = own.life, own.generation, own.began, durable
            frame = wire.encode_for_replicas(
                driver.id, effect.message, log, ids.since, effect.to, era, applied, earlier, retains
            )
        else:
            frame = wire.encode_message(
                driver.id, effect.message, own.life, own.generation, own.began, durable, era, applied, earlier, retains
            )
        if effect.after > driver.saved:
            position = len(driver.unsent)
            while position and driver.unsent[position - 1][0] > effect.after:
                position -= 1  # Insert this message before those that wait for a later save.
            driver.unsent.insert(position, (effect.after, to, frame))
            return
        for member in to:
            self._host.network.send(member, frame)

    def load(self, driver: Driver, first: Index, last: Index, size: int, done: Callable[[list[bytes]], None]) -> None:
        """Read entries of a group from the log; see `Wal.load`.

        If durable entries can't be read, the node stops. The next start finds out what is wrong.
        """

        def loaded(payloads: list[bytes], error: StorageError | None) -> None:
            if error is not None and not self._host.stopped:
                self._host.fail(error)
            elif not self._host.stopped and self._host.runs(driver):  # It may have been deleted meanwhile.
                done(payloads)

        self._host.unless_stalled(partial(self.wal.load, driver.log_id, first, last, size, loaded))

    # Syncs.

    def sync(self) -> None:
        """Begin to make all saves durable. Raises StorageError."""
        if self._unsynced:
            self._unsynced = False
            if self._waiting_since is None:
                self._waiting_since = self._host.clock.now()
            self.wal.sync(self._synced)
        if self.hard_states.dirty:
            self.hard_states.save(self._copied)

    def delay(self, now: Instant, memory: Duration = 0) -> Duration:
        """The time for which saves have waited for the disk. A wait that has ended counts for `memory` more."""
        ended = self._last_wait if now < self._last_wait_at + memory else 0
        return ended if self._waiting_since is None else max(ended, now - self._waiting_since)

    def hold(self) -> Callable[[], None]:
        """Report no saves as durable until the returned function is called. The engines see a slow disk."""
        self._holds += 1
        return self._end_hold

    def _end_hold(self) -> None:
        self._holds -= 1
        if not self._host.stopped:
            self._host.unless_stalled(self._report_durable)

    def _synced(self, sequence: int, error: OSError | None) -> None:
        if self._host.stopped:
            return
        if error is not None:
            self._host.fail(StorageError(f"the write-ahead log could not be synced: {error}"))
            return
        written = self.wal.written
        if written >= self._growth_due:
            self._growth_due = next_growth(written)
            self.on_growth()
        self._durable_mark_due = True
        self._durable = sequence
        self._host.unless_stalled(self._report_durable)  # For the engines, a stalled store is like a slow disk.

    def _copied(self, error: OSError | None) -> None:
        if self._host.stopped:
            return
        if error is not None:
            self._host.fail(StorageError(f"the second copy of the hard state could not be written: {error}"))
            return
        self.own.enter(self.hard_states.saved_generation)
        self._report_durable()

    def _report_durable(self) -> None:
        """Tell the replicas which records are durable. Terms and votes count once both of their copies are durable."""
        if self._holds:
            return
        upto = self.hard_states.both_durable(self._durable)
        saving, self._saving = self._saving, {}
        self._host.network.cork()
        for driver in saving.values():
            self._send_waiting(driver, upto)
            if driver.unsaved:
                self._saving[driver.log_id] = driver
        self._host.network.flush()
        if self._waiting_since is not None and (upto > self._reported or not self._saving):
            now = self._host.clock.now()
            self._last_wait, self._last_wait_at = now - self._waiting_since, now
            self._waiting_since = now if self._saving else None
        self._reported = upto

    def _send_waiting(self, driver: Driver, upto: int) -> None:
        """Send the messages that waited for the log, which is durable up to this sequence number now."""
        saved = driver.note_durable(upto)
        if not saved:
            return
        while driver.unsent and driver.unsent[0][0] <= saved:
            _, to, frame = driver.unsent.popleft()
            for member in to:
                self._host.network.send(member, frame)
        driver.add_event(events.Saved(saved))  # Even a repeated token shows that the disk has not stalled.

    # The second copy of the hard state.

    def keep_hard_state(self, driver: Driver, log_damage: str) -> None:
        """Update the second copy of a replica's hard state. The next `sync` writes it."""
        records = tuple(self._hard_state_records(driver.log_id)) if driver.can_recover_log else ()
        self.hard_states.keep(driver.log_id, Kept(records, driver.can_recover_log, log_damage))

    def begin_generation(self, generation: int) -> None:
        """Continue in this generation after a rollback, once it is durable: see `node.divergence.rollback`."""
        self.hard_states.keep_generation(generation)
        self.save_hard_states()

    def save_hard_states(self) -> None:
        """Begin to write the changes of `hard_states`, without waiting for the next `sync`."""
        self.hard_states.save(self._copied)

    def _hard_state_records(self, group_id: GroupId) -> list[bytes]:
        """The group's hard state, also if the group was not opened yet."""
        if (driver := self._writer_of(group_id)) is not None:
            return [_encode(record) for record in driver.hard_state()]
        return list(dict.fromkeys(payload for payload, mark in self._replay.get(group_id, ()) if not mark))

    def _writer_of(self, log_id: GroupId) -> Driver | None:
        return next((driver for driver in self._host.drivers.values() if driver.log_id == log_id), None)

    # Maintenance.

    def note_end(self) -> None:
        """Note the durable end outside the log, if it has changed: see `storage.log.log_end`."""
        self._end_writer.write(LogEnd(self.wal.identity.disk, self.hard_states.saved_generation, self.wal.durable))

    def mark_durable(self) -> None:
        """Write into the log which of its records are durable, if that has changed. Raises StorageError."""
        if self._durable_mark_due:
            self._durable_mark_due = False
            self.wal.sync(self._marked)

    def _marked(self, sequence: int, error: OSError | None) -> None:
        """Handle the end of a sync that only marked earlier records as durable. It needs no such mark itself."""
        mark_due = self._durable_mark_due
        self._synced(sequence, error)
        self._durable_mark_due = mark_due

    def shorten(self) -> None:
        """Append the entries of groups with few writes again, so that old segments of the log can be deleted."""
        max_size = None if self.wal.holders(MAX_SEGMENTS) else self._host.flush_policy.segment_size // 64
        for group_id in self.wal.holders(MAX_SEGMENTS_FOR_SHORT_LOGS):
            driver = self._writer_of(group_id)  # A group that was not opened yet needs all its records.
            records = None if driver is None else driver.log_records(max_size)
            if records is not None:
                self.wal.replace(group_id, records)
                self.wal.sync(self._synced)


def _needed_by_only_member(host: HostCore, member: NodeId) -> dict[GroupId, Index]:
    """The default group's first entry that a start needs, if no other member could ask for earlier ones."""
    stored = stored_meta(host.store, DEFAULT_GROUP, stored_descriptor(host.descriptors, DEFAULT_GROUP))
    if stored is None or {*stored.members.everyone()} != {member}:
        return {}
    # The last applied entry joins the log to the table. Its predecessor becomes the base of the engine's log.
    return {DEFAULT_GROUP: stored.index - 1}
