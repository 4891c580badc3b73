"""The host of all groups of one process, with the log, store, network and clock that they share.

If the log is damaged before its tail, it is set aside, and each group recovers its part from the other members
(`consensus.raft.log_recovery`, docs/decisions/0006). The same happens if the state that the log continues is lost, or
if other members report that the disk is an older copy (`node.rollback`).
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

import msgspec

from ostraka.consensus.quorum import quorum_of
from ostraka.errors import Corruption, MissingEntries, Removed, StorageError, WrongIdentity
from ostraka.model import events
from ostraka.model.effects import Record
from ostraka.model.engine import Consensus, Engine, Settings
from ostraka.model.ids import DEFAULT_GROUP, SECOND, Dice, Duration, GroupId, Index, Instant, NodeId
from ostraka.model.machine import Machine, Table
from ostraka.model.requests import Members, SnapshotMeta
from ostraka.node.clock import Clock
from ostraka.node.driver import Driver
from ostraka.node.flush_policy import COMMIT_INTERVAL, FlushPolicy
from ostraka.node.group import Group
from ostraka.node.metrics import NodeMetrics
from ostraka.node.probation import Probation
from ostraka.node.rollback import OLDER_COPY, OwnLog, Witness
from ostraka.node.signing import NoSigner, Signer
from ostraka.node.snapshot_transfer import UNUSED_TIMEOUT
from ostraka.node.state_location import (
    DESCRIPTORS,
    Descriptor,
    group_prefix,
    members_stored,
    record_decoder,
    stored_descriptor,
)
from ostraka.node.wakeup import WakeupTimer
from ostraka.sharding.read_memory import ReadMemory
from ostraka.storage.disk import Disk
from ostraka.storage.hard_state import HardStates, Kept
from ostraka.storage.identity import REJOIN_ADVICE, Identity, read_identity
from ostraka.storage.rocks import Compacted
from ostraka.storage.table import Store
from ostraka.storage.wal import Replay, Wal, has_all_records
from ostraka.transport import wire
from ostraka.transport.network import Network

MAX_SEGMENTS: Final = 8
"""Segments of the log that are kept for groups with few writes. Each has 64 MiB."""
MAX_SEGMENTS_FOR_SHORT_LOGS: Final = 2
"""The same for groups whose entries take less than a 64th of a segment. Fewer segments make a start faster."""

LEAVE_CHECK_INTERVAL: Final[Duration] = 2 * SECOND
"""Time between two checks that groups of keyspaces still need a removed member."""

_AFTER_ALL_ENTRIES: Final[Index] = 1 << 62
_RECOVERS: Final = "this member recovers its log from the others, and until then it neither votes nor serves"

CheckDisk = Callable[[NodeId, int, Callable[[str], None]], None]
"""Calls back with the reason why this disk may not be used by this member, or with ""."""

_encode: Final = msgspec.msgpack.Encoder().encode


class Host:
    """Runs all groups of one process, in one thread. Nothing blocks after `start`."""

    def __init__(
        self,
        *,
        identity: Identity,
        clock: Clock,
        disk: Disk,
        store: Store,
        network: Network,
        dice: Dice,
        addresses: Mapping[NodeId, str],
        metrics: NodeMetrics | None = None,
        upkeep: FlushPolicy | None = None,
        signer: Signer | None = None,
        say: Callable[[str], None] = lambda line: None,
        on_failure: Callable[[StorageError], None] = lambda failure: None,
    ) -> None:
        """Open the log, and write the identity into a new directory. `addresses`: the initial peer URLs.

        `signer`: for engines that sign. `say` gets messages for the operator. `on_failure` gets the error that ends
        this member. Raises Corruption for a log that the others can't repair, NewerFormat, WrongIdentity, OSError.
        """
        self.clock: Final = clock
        self.store: Final = store
        self.network: Final = network
        self.dice: Final = dice
        self.groups: Final[dict[GroupId, Group]] = {}
        self._drivers: Final[dict[GroupId, Driver]] = {}  # The drivers of all groups, and that of the buckets.
        self.metrics: Final = metrics or NodeMetrics()
        self.read_memory: Final = ReadMemory()
        self.failed: StorageError | None = None
        self.on_failure: Final = on_failure
        self.address_of: Callable[[NodeId], str | None] = addresses.get  # A member's peer URL, if known.
        self.links: Final[set[NodeId]] = set()  # Connected peers.
        self.probation: Probation | None = None  # Frames of other members are dropped until the probation ends.
        self.check_disk: CheckDisk = lambda member, disk, answer: None  # `MemberLifecycle` sets it.
        self.call_last: Callable[[Callable[[], None]], object] = clock.call_soon  # Calls at the end of this turn.
        self.largest_row = 0  # Size of the largest request in bytes, if known; a piece of a snapshot may be as large.
        self.unsynced = False  # True if the log has records for which no sync was requested.
        self.upkeep: Final = upkeep or FlushPolicy()
        self.signer: Final[Signer] = signer or NoSigner()
        self.say: Final = say
        self._first_addresses: Final = addresses
        self._descriptors: Final = store.table(DESCRIPTORS)
        self.disk: Final = disk
        self._hard_states: Final = HardStates(disk)
        self._durable = 0  # Sequence number up to which the log is durable.
        self._can_recover: Final[dict[GroupId, bool]] = {}  # True if the group's engine can recover a damaged log.
        self.wal, self._replay = self._open_log(disk, identity)
        self.identity: Final = self.wal.identity
        self.own_log: Final = OwnLog(abs(clock.now()) + 1, self._hard_states.saved_generation, self.wal.durable)
        self._witness: Final = Witness()
        self._scheduled: dict[GroupId, Driver] = {}
        self._connected: dict[NodeId, str] = {}
        self._turn_is_due = self._started = self._stopped = self._is_leaving = self._flushing = False
        self._wakeup: Final = WakeupTimer(clock, self._on_wakeup)
        self._alarms: Final[list[tuple[Instant, GroupId]]] = []  # A heap. Only `Group.alarm_at` is valid of each group.
        self._saving: dict[GroupId, Driver] = {}  # The replicas with saves that may not be durable yet.
        self._to_commit: dict[GroupId, Driver] = {}
        self._flushed_at: Instant = 0
        self._durable_mark_due = False  # True if the log does not mark all durable records as durable yet.

    def open_group(
        self,
        group_id: GroupId,
        consensus: Consensus,
        machine: Callable[[Table], Machine],
        members: Members,
        settings: Settings,
    ) -> Group:
        """Open a group in the state of the last run. `members` is used only for a new group.

        The default group is opened before `start`, others also later. `machine` makes the state machine for the group's
        table, and again after each installed snapshot. Raises Corruption for records of another engine, NewerFormat for
        records of a newer version.
        """
        decode = record_decoder(consensus.record)
        records = self.take_records(group_id, decode)
        kept = self.hard_state_of(group_id)
        damage = kept.log_damage
        if damage:
            records += [decode(payload) for payload in kept.records]

        def restore(applied: SnapshotMeta) -> Engine:
            now, member, damaged = self.clock.now(), self.identity.member, damage != ""
            return consensus.restore(member, settings, self.dice, group.signer.sign, records, applied, now, damaged)

        group = Group(self, group_id, consensus, machine, self._descriptor(group_id), self._connect)
        self._wakeup.max_interval = min(self._wakeup.max_interval, settings.heartbeat)
        self.groups[group_id] = group
        try:
            group.begin(restore, members)
        except MissingEntries as missing:
            if not consensus.can_recover_log:
                raise
            self._require_other_quorum(group_id, self.identity.member, missing)
            damage = str(missing)
            group.begin(restore, members)
        group.log_damage = damage or group.log_damage
        self.join(group, consensus.can_recover_log)
        if self.own_log.loss and not group.epoch:  # The older copy of the disk may lack this group's whole log.
            self._recover_log(group, self.own_log.loss)
        elif group.log_damage.startswith(OLDER_COPY) and group_id == DEFAULT_GROUP:
            self.own_log.loss = group.log_damage
        if damage or group.is_recovering_log():
            self.say(f"{group.log_damage}: {_RECOVERS}")
        return group

    def delete_group(self, group_id: GroupId) -> bool:
        """End a group, and delete its state and its log. No other group may get its id.

        Call this again at each start, since a crash may interrupt it. The reason must be durable first: otherwise the
        group would begin again, and could vote twice. Returns False if the store had nothing of the group.
        """
        group = self.groups.pop(group_id, None)
        if group is not None:
            group.release_snapshots()
            group.end(StorageError("the keyspace was deleted"))
            group.commit_table()
            del self._drivers[group_id]
            self._connect()
        self._hard_states.forget(group_id)
        self._replay.pop(group_id, None)
        self.wal.release(group_id, _AFTER_ALL_ENTRIES)
        prefix = group_prefix(group_id)  # Also that of a snapshot that was not installed yet.
        if next(self.store.table(prefix).scan(b"", None), None) is None:
            return False
        self.store.drop(prefix)
        return True

    def take_records(self, group_id: GroupId, decode: Callable[[bytes], Record]) -> list[Record]:
        """The records that the log had at the start for this group. They can be taken once."""
        payloads = deque(self._replay.pop(group_id, []))
        records: list[Record] = []
        while payloads:  # Free each payload once it is decoded, so that memory never holds the whole log twice.
            records.append(decode(payloads.popleft()[0]))
        return records

    def hard_state_of(self, group_id: GroupId) -> Kept:
        """The second copy of the hard state, as it was at the start."""
        return self._hard_states.groups.get(group_id, Kept())

    def join(self, driver: Driver, can_recover_log: bool) -> None:
        """Run this driver from now on, or from `start` on. `can_recover_log`: see `Consensus`."""
        self._drivers[driver.id] = driver
        self._can_recover[driver.id] = can_recover_log
        if self._started:
            self._keep_hard_state(driver, driver.log_damage)
            self._hard_states.waits(self.wal.last + 1)  # The replica promises nothing before this copy is durable, too.
            self._connect()
            for peer in sorted(self.links):
                driver.add_event(events.LinkUp(peer))
            self.schedule(driver)

    def start(self) -> None:
        """Take part in the cluster, with all groups that have been opened."""
        if any(self._can_recover.values()):
            if self._hard_states.damage and self.own_log.began:
                self._hard_states.keep_generation(None)
            for driver in self._drivers.values():
                self._keep_hard_state(driver, driver.log_damage)
        if self._hard_states.dirty:
            try:
                self._hard_states.flush()
            except OSError as error:
                self.fail(StorageError(f"the copy of the hard state could not be written: {error}"))
                return
        self._flushed_at = self.clock.now()
        self.network.start(self)
        self._started = True
        self._connect()
        for driver in self._drivers.values():
            self.schedule(driver)
        self.clock.call_at(self._flushed_at + self.upkeep.check_interval, self._maintain)

    @property
    def stopped(self) -> bool:
        """True if this host has stopped."""
        return self._stopped

    def _connect(self) -> None:
        """Keep links to the members of all groups, and to no others.

        A new member without a log uses the initial addresses. A removed leader stays connected until leadership has
        been transferred.
        """
        if not self._started or self._stopped:
            return
        wanted: set[NodeId] = set()
        for group in self.groups.values():
            wanted.update(group.status().everyone)
        known = {} if self.identity.member in wanted else dict(self._first_addresses)
        wanted.update(group.leader for group in self.groups.values() if group.leader)
        for node in sorted(wanted):
            known[node] = self.address_of(node) or self._connected.get(node) or known.get(node, "")
        self._connected = known
        default = next(iter(self.groups.values()))  # The configurations of the other groups follow this one.
        self.network.connect(known, default.status().configured)

    def stop(self) -> None:
        """Stop the host without saving anything. As after a crash, only durable data remains."""
        self._stopped = True
        self._wakeup.cancel()
        for group in self.groups.values():
            group.release_snapshots()
        self.wal.close()

    # Turns.

    def schedule(self, driver: Driver) -> None:
        """Step this replica at the end of the present turn, or after `start`."""
        self._scheduled[driver.id] = driver
        if not self._turn_is_due and self._started:
            self._turn_is_due = True
            self.clock.call_soon(self._turn)

    def _turn(self) -> None:
        if self._stopped:
            return
        now = self.clock.now()
        self._detect_stall(now)
        self._turn_is_due = False
        scheduled, self._scheduled = self._scheduled, {}
        self.network.cork()
        try:
            for driver in scheduled.values():
                driver.step(now)
                self._set_alarm(driver)
            self.network.flush()
            for driver in scheduled.values():
                if not driver.unsent:
                    driver.finish_turn()
            if self.unsynced:
                self.unsynced = False
                self.wal.sync(self._synced)
            if self._hard_states.dirty:
                self._hard_states.save(self._copied)
            for driver in scheduled.values():
                if driver.unsent:  # Other members wait for messages that need this sync, so the sync comes first.
                    self.call_last(partial(self.attempt, driver.finish_turn))
        except StorageError as failure:
            self.fail(failure)
            return
        self._schedule_wakeup(now)

    def attempt(self, act: Callable[[], None]) -> None:
        """Call `act` unless the host has stopped. A failure of the disk stops this node."""
        if self._stopped:
            return
        try:
            act()
        except StorageError as failure:
            self.fail(failure)

    def _on_wakeup(self) -> None:
        if self._stopped:
            return
        now = self.clock.now()
        self._detect_stall(now)
        while (due := self._next_deadline()) is not None and due <= now:
            driver = self._drivers[heapq.heappop(self._alarms)[1]]
            driver.alarm_at = None
            self.schedule(driver)
        self._wakeup.cancel()
        if not self._turn_is_due:  # Otherwise the turn schedules the next wake-up.
            self._schedule_wakeup(now)

    def _set_alarm(self, driver: Driver) -> None:
        """Set an alarm for this replica's deadline. An earlier alarm stays: see `_next_deadline`."""
        deadline = driver.deadline
        if deadline is not None and (driver.alarm_at is None or deadline < driver.alarm_at):
            driver.alarm_at = deadline
            heapq.heappush(self._alarms, (deadline, driver.id))

    def _next_deadline(self) -> Instant | None:
        """The earliest deadline of all replicas. If a replica's deadline has moved, its alarm is set again."""
        alarms = self._alarms
        while alarms:
            due, group_id = alarms[0]
            driver = self._drivers.get(group_id)
            if driver is None:  # It was deleted.
                heapq.heappop(alarms)
                continue
            if driver.alarm_at == due == driver.deadline:
                return due
            heapq.heappop(alarms)
            if driver.alarm_at == due:
                driver.alarm_at = None
                self._set_alarm(driver)
        return None

    def _schedule_wakeup(self, now: Instant) -> None:
        """Schedule a wake-up at the earliest alarm.

        If the deadline of this alarm's replica has moved since, the wake-up only schedules the next one.
        """
        self._wakeup.set(self._alarms[0][0] if self._alarms else None, now)

    def _detect_stall(self, now: Instant) -> None:
        """Report a stall of this process to the engines, so that they don't take it for silence of other members."""
        if lasting := self._wakeup.stalled_for(now):
            for driver in self._drivers.values():
                driver.stood_still(lasting)
        if lasting >= SECOND:
            self.say(f"this process stood still for {lasting / SECOND:.1f} s: it had long work, or got no processor")

    # The write-ahead log and the store.

    def _open_log(self, disk: Disk, identity: Identity) -> tuple[Wal, Replay]:
        """Open the log, or start a new one if it is damaged and can be recovered from the other members."""
        size = self.upkeep.segment_size
        try:
            wal, replay = Wal.open(disk, identity, self._hard_state_records, size)
        except Corruption as damage:
            found = read_identity(disk)
            if found is None:
                raise
            copy = self._hard_states
            copy.belong(found)
            if copy.damage:
                raise Corruption(
                    f"{damage}; and {copy.damage}, so this member can't know what it has promised: {REJOIN_ADVICE}"
                ) from damage
            for group_id, kept in copy.groups.items():
                if not kept.can_recover_log:
                    raise Corruption(f"{damage}; {REJOIN_ADVICE}") from damage
                self._require_other_quorum(group_id, found.member, damage)
            again = all(kept.log_damage for kept in copy.groups.values())
            for group_id, kept in copy.groups.items():
                copy.keep(group_id, msgspec.structs.replace(kept, log_damage=kept.log_damage or str(damage)))
            copy.keep_generation(None if copy.generation is None else copy.generation + 1)
            copy.flush()
            return Wal.renew(disk, self._hard_state_records, size, again), {}
        self._hard_states.belong(wal.identity)
        self._detect_lost_states(disk, wal.identity.member, replay)
        return wal, replay

    def _detect_lost_states(self, disk: Disk, own_id: NodeId, replay: Replay) -> None:
        """After the loss of the table, let the groups recover whose entries were all deleted from the log.

        Other groups see the gap before their first entry by themselves. These would take their logs for new ones.
        """
        copy = self._hard_states
        empty = [each for each in copy.groups if not any(mark for _, mark in replay.get(each, ()))]
        if not empty or members_stored(self.store, DEFAULT_GROUP, self._descriptor(DEFAULT_GROUP)) is not None:
            return
        if not copy.generation and has_all_records(disk):
            return  # These groups never had an entry.
        damage = MissingEntries("the table is lost, and the log has none of its entries")
        for group_id in empty:
            kept = copy.groups[group_id]
            if kept.can_recover_log and not kept.log_damage:
                self._require_other_quorum(group_id, own_id, damage)
                copy.keep(group_id, msgspec.structs.replace(kept, log_damage=str(damage)))

    def _require_other_quorum(self, group_id: GroupId, own_id: NodeId, damage: Corruption) -> None:
        """Raise Corruption unless the other members are a quorum, which can elect a leader to recover from."""
        # Buckets, and groups without a state, have the members of the default group.
        stored = (members_stored(self.store, each, self._descriptor(each)) for each in (group_id, DEFAULT_GROUP))
        members = next(filter(None, stored), Members(tuple(self._first_addresses)))
        if not _has_quorum_without(members, own_id):
            raise Corruption(
                f"{damage}; the other members are no quorum, so this member can't recover its log from them: restore "
                "its data directory from a backup, or save all undamaged records with `ostraka recover`"
            ) from damage

    def _descriptor(self, group_id: GroupId) -> Descriptor:
        return stored_descriptor(self._descriptors, group_id)

    def _hard_state_records(self, group_id: GroupId) -> list[bytes]:
        """The group's hard state, also if the group was not opened yet."""
        if group_id in self._drivers:
            return [_encode(record) for record in self._drivers[group_id].hard_state()]
        return list(dict.fromkeys(payload for payload, mark in self._replay.get(group_id, ()) if not mark))

    def _synced(self, sequence: int, error: OSError | None) -> None:
        if self._stopped:
            return
        if error is not None:
            self.fail(StorageError(f"the write-ahead log could not be synced: {error}"))
            return
        self._durable_mark_due = True
        self._durable = sequence
        self.unless_stalled(self._report_durable)  # For the engines, a stalled store is like a slow disk.

    def _report_durable(self) -> None:
        """Tell the replicas which records are durable. Terms and votes count once both of their copies are durable."""
        upto = self._hard_states.both_durable(self._durable)
        saving, self._saving = self._saving, {}
        self.network.cork()
        for driver in saving.values():
            if not driver.on_log_synced(upto):
                self._saving[driver.id] = driver
        self.network.flush()

    def saves(self, driver: Driver) -> None:
        """Sync the log at the end of this turn, and tell the replica when its records are durable."""
        self._saving[driver.id] = driver
        self.unsynced = True

    def hard_state_changed(self, driver: Driver, sequence: int) -> None:
        """Write the second copy of a replica's hard state. The log has the first one under this sequence number."""
        if not self._can_recover[driver.id] or driver.id not in self._drivers:
            return
        log_damage = driver.log_damage if driver.is_recovering_log() else ""
        self._keep_hard_state(driver, log_damage)
        self._hard_states.waits(sequence)

    def _keep_hard_state(self, driver: Driver, log_damage: str) -> None:
        can_recover = self._can_recover[driver.id]
        records = tuple(self._hard_state_records(driver.id)) if can_recover else ()
        self._hard_states.keep(driver.id, Kept(records, can_recover, log_damage))

    def _copied(self, error: OSError | None) -> None:
        if self._stopped:
            return
        if error is not None:
            self.fail(StorageError(f"the second copy of the hard state could not be written: {error}"))
            return
        self.own_log.enter(self._hard_states.saved_generation)
        self._report_durable()

    def load(
        self, group_id: GroupId, first: Index, last: Index, size: int, done: Callable[[list[bytes]], None]
    ) -> None:
        """Read entries of a group from the log; see `Wal.load`.

        If durable entries can't be read, the node stops. The next start finds out what is wrong.
        """

        def loaded(payloads: list[bytes], error: StorageError | None) -> None:
            if error is not None and not self._stopped:
                self.fail(error)
            elif not self._stopped and group_id in self._drivers:  # It may have been deleted meanwhile.
                done(payloads)

        self.unless_stalled(partial(self.wal.load, group_id, first, last, size, loaded))

    def describe(self, group_id: GroupId, descriptor: Descriptor) -> None:
        """Make this generation the group's state; durable with the next flush."""
        self._descriptors.put(group_id.to_bytes(8, "big"), _encode(descriptor))
        self._descriptors.commit()

    def unless_stalled(self, act: Callable[[], None]) -> None:
        """Call `act`, which leads to more writes, once the store has room for them; see `Store.stalled`."""
        if not self._stopped and self.store.stalled():
            self.clock.call_at(self.clock.now() + COMMIT_INTERVAL, partial(self.unless_stalled, act))
        else:
            self.attempt(act)

    def commit_later(self, driver: Driver) -> None:
        """Write a replica's changes to the store a little later: fewer and larger batches cost less."""
        if not self._to_commit:
            self.clock.call_at(self.clock.now() + COMMIT_INTERVAL, self.commit_tables)
        self._to_commit[driver.id] = driver

    def commit_tables(self) -> None:
        """Write all changes that wait for it to the store now."""
        drivers, self._to_commit = self._to_commit, {}
        for driver in drivers.values():
            self.attempt(driver.commit_table)

    def flush(self, done: Callable[[], None]) -> None:
        """Make all tables durable as they are now; `done` is called unless that fails. Raises StorageError."""
        if self.failed is not None:  # A replica may have been interrupted in the middle of a change.
            raise self.failed
        for driver in self._drivers.values():
            driver.table.begin_writing_deferred()  # A restart reads the history since the oldest deferred row.
            driver.commit_table()
        states = [(driver, driver.table, driver.applied) for driver in self._drivers.values()]
        for driver in self._drivers.values():
            driver.unflushed_bytes, driver.unflushed_time = 0, 0
        self._flushed_at = self.clock.now()
        # The default group's state names all other groups. They are opened in `done` of an earlier flush, or of this.
        knows_groups = self.own_log.loss != "" and not self.groups[DEFAULT_GROUP].log_damage

        def flushed(error: Exception | None) -> None:
            if self._stopped:
                return
            if error is not None:
                self.fail(StorageError(f"the table could not be flushed: {error}"))
                return
            self.metrics.flushes += 1
            for driver, table, applied in states:
                if driver.table is table:  # A snapshot may have replaced the table meanwhile.
                    driver.on_flushed(applied)
            self.attempt(done)
            if knows_groups and not self.groups[DEFAULT_GROUP].log_damage:
                self.own_log.loss = ""

        self.store.flush(flushed)

    def flush_soon(self) -> None:
        """Let the next round of maintenance flush the tables."""
        self._flushed_at = self.clock.now() - self.upkeep.flush_interval

    def compact(self, done: Compacted) -> None:
        """Free the disk space of all rows deleted before this call. Raises Overloaded if the disk has no room."""
        for driver in self._drivers.values():
            self.attempt(driver.commit_all)
        self.store.compact(done)

    def _maintain(self) -> None:
        """Regular maintenance: flush applied changes, and mark the log as durable when it is quiet."""
        if self._stopped:
            return
        now = self.clock.now()
        self.clock.call_at(now + self.upkeep.check_interval, self._maintain)
        for group in self.groups.values():
            group.release_snapshots(unused_since=now - UNUSED_TIMEOUT)
        if self._durable_mark_due:
            self._durable_mark_due = False
            try:
                self.wal.sync(self._marked)
            except StorageError as failure:
                self.fail(failure)
                return
        if len(self._drivers) > 1:
            self.attempt(self._shorten_log)
        unflushed = sum(driver.unflushed_bytes for driver in self._drivers.values())
        behind = any(driver.flushed < driver.applied for driver in self._drivers.values())
        work = sum(driver.unflushed_time for driver in self._drivers.values())
        late = now - self._flushed_at >= self.upkeep.flush_interval or work >= self.upkeep.flush_time
        if behind and not self._flushing and (late or self.own_log.loss or unflushed >= self.upkeep.flush_bytes):
            self._flushing = True
            self.attempt(partial(self.flush, self._maintained))

    def _shorten_log(self) -> None:
        """Append the entries of groups with few writes again, so that old segments of the log can be deleted."""
        max_size = None if self.wal.holders(MAX_SEGMENTS) else self.upkeep.segment_size // 64
        for group_id in self.wal.holders(MAX_SEGMENTS_FOR_SHORT_LOGS):
            driver = self._drivers.get(group_id)  # A group that was not opened yet needs all its records.
            records = None if driver is None else driver.log_records(max_size)
            if records is not None:
                self.wal.replace(group_id, records)
                self.wal.sync(self._synced)

    def _maintained(self) -> None:
        self._flushing = False

    def _marked(self, sequence: int, error: OSError | None) -> None:
        """Handle the end of a sync that only marked earlier records as durable. It needs no such mark itself."""
        mark_due = self._durable_mark_due
        self._synced(sequence, error)
        self._durable_mark_due = mark_due

    def fail(self, failure: StorageError) -> None:
        """Stop all replicas, because the disk failed or the member was removed. The process should end, too."""
        if self.failed is not None:
            return
        self.failed = failure
        self._stopped = True
        for driver in self._drivers.values():
            driver.end(failure)
        self.on_failure(failure)

    # Events from the network.

    def received(self, sender: NodeId, frame: bytes) -> None:
        if self._stopped:
            return
        try:
            said = wire.decode_frame(frame)
            if self.probation is not None and not self._ends_probation(self.probation, sender, said):
                return
            driver = self._drivers.get(said.group)
            if driver is None:
                self.metrics.messages_discarded += 1
            elif isinstance(said, wire.ConsensusMessage):
                if self._witness.admits(sender, said) or self._tolerates_rollback(sender):
                    driver.received(sender, said.message)
            elif isinstance(said, wire.Witnessed):
                self._check_rollback(sender, said)
            elif isinstance(said, wire.CheckDisk):
                self.check_disk(sender, said.disk, partial(self._disk_checked, sender, said.group))
            elif not isinstance(said, wire.DiskChecked) and (group := self.groups.get(said.group)) is not None:
                group.on_snapshot_frame(sender, said)
        except msgspec.DecodeError:
            self.metrics.frames_undecodable += 1
        except StorageError as failure:  # The store has failed while a piece of a snapshot was read or written.
            self.fail(failure)

    def _tolerates_rollback(self, sender: NodeId) -> bool:
        """Tell a member that its log was longer. Returns True if its message is used anyway, as members may lie."""
        self._testify(sender)
        return self._members_may_lie()

    def _members_may_lie(self) -> bool:
        return any(group.certified for group in self.groups.values())

    def _testify(self, peer: NodeId) -> None:
        """Send a member the longest log that it has shown."""
        report = self._witness.reports.get(peer)
        if report is not None and not self._stopped:
            self.network.send(peer, wire.encode(report))

    def _check_rollback(self, witness: NodeId, report: wire.Witnessed) -> None:
        """Begin to recover all logs if the report proves a rollback. The new generation is saved with this fact."""
        copy = self._hard_states
        if not self.own_log.lacks(report) or (copy.generation or 0) != self.own_log.generation:
            return
        if self.own_log.was_told and self._members_may_lie():
            return  # One report is enough, and a liar could send many.
        self.own_log.was_told = True
        if copy.generation is not None or not report.generation:  # Otherwise only the generation was lost.
            damage = f"{OLDER_COPY}: member {witness:x} has seen later records of this member's log"
            for group in self.groups.values():
                self._recover_log(group, damage)
            self.own_log.loss = self.groups[DEFAULT_GROUP].log_damage
            self.say(f"{damage}: {_RECOVERS if self.own_log.loss else 'this member recovers them from the others'}")
        copy.keep_generation(self.own_log.generation_after(report))
        copy.save(self._copied)

    def _recover_log(self, group: Group, damage: str) -> None:
        """Let a running group recover its log, unless its engine can't, or the others could elect no leader."""
        if self._can_recover[group.id] and _has_quorum_without(group.status().members, self.identity.member):
            group.recover_log(damage)
        self._keep_hard_state(group, group.log_damage)

    def _ends_probation(self, probation: Probation, sender: NodeId, said: wire.AnyFrame) -> bool:
        if probation.ends(sender, said):
            self.probation = None
        elif probation.refusal:
            self.disowned(probation.refusal)
        return self.probation is None

    def ask_to_check_disk(self) -> None:
        """While on probation, ask all members that accepted this one to check its disk."""
        if self.probation is not None:
            for member in sorted(self.probation.let_in_by - {self.identity.member}):
                self.network.send(member, wire.encode(wire.CheckDisk(DEFAULT_GROUP, self.identity.disk)))

    def _disk_checked(self, member: NodeId, group: GroupId, refusal: str) -> None:
        if not self._stopped:
            self.network.send(member, wire.encode(wire.DiskChecked(group, refusal)))

    def link_up(self, peer: NodeId) -> None:
        self.links.add(peer)
        self._testify(peer)
        self._add_event_to_all(partial(events.LinkUp, peer))

    def link_down(self, peer: NodeId) -> None:
        self.links.discard(peer)
        self._add_event_to_all(partial(events.LinkDown, peer))

    def expelled(self) -> None:
        """Stop this member, since another one says that it was removed from the cluster.

        Groups of keyspaces may still need its vote. Then it stops later.
        """
        if self._stopped or self._is_leaving:
            return
        if self._keyspace_groups():
            self._is_leaving = True
            self._leave_unless_needed(was_needed=True)
        else:
            self._leave()

    def _leave_unless_needed(self, was_needed: bool) -> None:
        """Stop if no group of a keyspace has needed this member since the last check; else check again later.

        A group without a reachable leader does not need it: removed members may be connected only to each other.
        """
        if self._stopped:
            return
        groups = self._keyspace_groups()
        is_needed = bool(self.links) and any(group.leader in self.links or group.role == "leader" for group in groups)
        if groups and (is_needed or was_needed):
            again = partial(self._leave_unless_needed, is_needed)
            self.clock.call_at(self.clock.now() + LEAVE_CHECK_INTERVAL, again)
        else:
            self._leave()

    def _keyspace_groups(self) -> list[Group]:
        """The groups of keyspaces that still have this member."""
        own = self.identity.member
        return [group for group in list(self.groups.values())[1:] if own in group.status().everyone]

    def _leave(self) -> None:
        self.fail(Removed(f"member {self.identity.member:x} was removed from the cluster"))

    def disowned(self, reason: str) -> None:
        if not self._stopped:
            self.fail(WrongIdentity(reason))

    def _add_event_to_all(self, make: Callable[[], events.Event]) -> None:
        if not self._stopped:
            for driver in self._drivers.values():
                driver.add_event(make())


def _has_quorum_without(members: Members, node: NodeId) -> bool:
    return quorum_of(members)({*members.voters, *members.outgoing} - {node})
