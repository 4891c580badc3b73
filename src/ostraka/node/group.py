"""One consensus group on one node: it passes events to the engine, and carries out the engine's effects.

The group collects the events of a turn, steps the engine once with all of them, and carries out the effects in their
order: first saves and messages, because others wait for them, and then the rest. It applies committed entries, and
answers every request exactly once. `group_parts` has the parts with a state of their own.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from ostraka.consensus.quorum import Quorum, at_least, faulty
from ostraka.database.commands import ReadStatus
from ostraka.database.features import Feature
from ostraka.database.rows.table import MvccTable
from ostraka.errors import MembersChanged, StorageError
from ostraka.model import effects, events
from ostraka.model.effects import Effect, Record
from ostraka.model.engine import Consensus, Engine, Status
from ostraka.model.events import Event
from ostraka.model.ids import DEFAULT_GROUP, ClusterTime, Epoch, GroupId, Index, Instant, NodeId, Token
from ostraka.model.machine import Machine, Outcome, Query, QueryResult
from ostraka.model.pieces import digest_of_pieces
from ostraka.model.requesters import Requester
from ostraka.model.requests import Entry, Kind, Members, Request, SnapshotMeta, genesis
from ostraka.node.basics.flush_policy import MIN_GROWTH_BYTES
from ostraka.node.basics.rejections import stopped_error
from ostraka.node.basics.signing import GroupSigner
from ostraka.node.basics.state_location import APPLIED, decode_meta, stored_descriptor
from ostraka.node.basics.withdrawals import Withdrawals
from ostraka.node.driver import Driver
from ostraka.node.durable_log import DurableLog
from ostraka.node.flushing import Flusher
from ostraka.node.group_parts.applier import Applier
from ostraka.node.group_parts.certificates import Certificates
from ostraka.node.group_parts.group_log import GroupLog
from ostraka.node.group_parts.open_requests import OpenRequests, OperationDone, ReplyCallback
from ostraka.node.group_parts.priority import LeaderPriority
from ostraka.node.group_parts.waiting_reads import ReadWaiters, Ready
from ostraka.node.host_core import HostCore
from ostraka.node.refresher import Refresher
from ostraka.node.snapshots.group_snapshots import GroupSnapshots
from ostraka.node.snapshots.log_retention import LogRetention
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits
from ostraka.node.turns import Turns

if TYPE_CHECKING:
    from ostraka.storage.table.backing import Pinned
    from ostraka.storage.table.table import Table

Observer = Callable[[Entry, Outcome], None]

STORE_BATCH_BYTES: Final = 32 << 10  # Applied entries above this size are written to the store without delay.
TABLE_CACHE_BYTES: Final = 32 << 20
"""Size of the default group's cached rows, before `row_cache_scale`. A put reads the row that it replaces."""
KEYSPACE_CACHE_BYTES: Final = 8 << 20
"""The same for each group of a sharded keyspace, since a member may have many of them."""

_encode: Final = msgspec.msgpack.Encoder().encode


class Group(Driver):
    """The driver of one engine. Made by `Host.open_group`."""

    def __init__(
        self,
        host: HostCore,
        turns: Turns,
        log: DurableLog,
        flusher: Flusher,
        group_id: GroupId,
        consensus: Consensus,
        machine: Callable[[Table], Machine],
        signer: GroupSigner,
        on_members_changed: Callable[[], None],
        since: int = 0,
    ) -> None:
        """`on_members_changed` is called after a change of the configuration or of an address."""
        super().__init__(group_id, consensus.can_recover_log, log.wal.identity.member, since)
        self._host: Final = host
        self._turns: Final = turns
        self._log: Final = log
        self._flusher: Final = flusher
        self.table = self._open_table(stored_descriptor(host.descriptors, group_id).prefix(group_id))
        self.engine: Engine  # Set by `begin`.
        self._lone_read_index: Callable[[], Index | None] | None = None
        self.priority: LeaderPriority  # Set by `begin`.
        self._withdrawals: Withdrawals  # Set by `begin`.
        self.certificates: Certificates  # Set by `begin`.
        self.machine: Machine = machine(self.table)
        self.meta: SnapshotMeta  # Log position and members of the applied state. Set by `begin`.
        self.initial_members: tuple[NodeId, ...] = ()  # The members with which the group began. Set by `begin`.
        self.role = "follower"
        self.epoch: Epoch = 0
        self.leader: NodeId = 0
        self.signer: Final = signer
        self.observers: list[Observer] = []  # Called after each entry.
        self.notice_observers: list[Observer] = []  # Called after entries that have notices or change the members.
        self.on_installed: list[Callable[[], None]] = []  # Called after a snapshot has replaced the state.
        self.on_role_changed: list[Callable[[], None]] = []  # Called after a change of role, epoch or leader.
        self.on_members_changed: Final = on_members_changed
        self.change_checks: Final[list[Callable[[Members], str]]] = []  # Each returns a reason against these, or "".
        self._uncommitted = 0  # Number plus bytes of the entries that are applied, but not written to the store yet.
        self.has_partial_entry = False  # True while an entry is being applied; stays true if an error interrupts it.
        self.turn_count = 0  # Number of turns so far. Reads use it to find other reads of the same turn.
        self._make_machine: Final = machine
        self.engine_name: Final = consensus.name
        self.byzantine: Final = consensus.signs  # True if members may lie, as with PBFT.
        self.can_transfer_leadership: Final = not consensus.signs  # With PBFT, a view's number names its primary.
        self._decode: Final = msgspec.msgpack.Decoder(consensus.message).decode
        self._can_wait: Final = consensus.can_wait
        self._later_effects: list[Effect] = []  # Effects of the last turn that are still to be carried out.
        self.read_waiters: Final = ReadWaiters()
        self.requests: Final = OpenRequests(host, self.read_waiters)
        self._applier: Final = Applier(
            host, turns, self, self.requests, self._apply_entry, self._note_applied, self.byzantine
        )
        self.snapshots: Final = GroupSnapshots(host, flusher, self, self.byzantine)
        self.retention: Final = LogRetention(host, log.wal, self, self.snapshots, self.byzantine)
        self._handlers: Final = self._effect_handlers(GroupLog(host, log, self, self.retention, consensus))
        self.refresh_copies: Final = Refresher(host, self, lambda: self.table).begin

    def _open_table(self, prefix: bytes) -> MvccTable:
        if self.id != DEFAULT_GROUP:  # In a sharded keyspace, the history does not grow only at its end.
            return MvccTable(self._host.store, prefix, KEYSPACE_CACHE_BYTES, is_plain=True)
        commit_later = partial(self._flusher.commit_later, self)
        cache_bytes = int(TABLE_CACHE_BYTES * self._host.row_cache_scale)
        return MvccTable(self._host.store, prefix, cache_bytes, request_commit=commit_later)

    def begin(self, restore: Callable[[SnapshotMeta], Engine], members: Members, log_damage: str) -> None:
        """Restore the engine from the durable state and its position. `log_damage`: see `Driver`."""
        self.initial_members = members.everyone()
        self.table.commit()  # It may have the deferred rows of an earlier release, or an incomplete index.
        applied = self.table.get(APPLIED)
        self.meta = genesis(members) if applied is None else decode_meta(applied)
        self.flushed = self.meta.index
        self.eras.load(self.table, self.meta.index)
        self.snapshots.drop_leftovers()
        self.engine = restore(self.meta)
        self._lone_read_index = getattr(self.engine, "lone_read_index", None)  # Only Raft has it.
        self.priority = LeaderPriority(self.engine, self.ids)
        held_tokens = getattr(self.engine, "held_tokens", tuple)  # It is optional for users' engines.
        self._withdrawals = Withdrawals(self.requests.requesters, held_tokens)
        self.certificates = Certificates(self.engine)
        self.deadline = self.engine.deadline
        status = self.engine.status()
        self.epoch = status.epoch
        # A group without a log has shown nothing yet.
        self.read_waiters.is_behind = status.last > 0 or status.recovering_log
        self.log_damage = log_damage or ("the log was damaged" if status.recovering_log else "")
        self.retention.begin(status)
        self.retention.update(self.status())
        # A lagging member may ask before the next entry is applied. The engine must know which entries it may send.
        if self.retention.first < status.first or self.retention.start >= status.first:
            installed = min(self.retention.start, self.applied)
            self.inbox.append(events.Applied(self.applied, self.flushed, self.retention.first, installed))

    # Requests of the server.

    def propose(self, request: Request, on_reply: ReplyCallback, requester: Requester | None = None) -> None:
        """Order and execute a request; `on_reply` gets the machine's reply, or an error that says if it happened.

        The request is dropped if its `requester` leaves before it is sent.
        """
        failed = self._host.failed
        if failed is not None:
            self._host.clock.call_soon(lambda: on_reply(None, stopped_error(failed)))
            return
        self.requests.add_proposal(request, on_reply, requester)
        self._turns.schedule(self)

    def read_index(self, ready: Ready, since: Instant | None = None) -> None:
        """Call `ready` with None once local reads are linearizable with respect to this call. (Raft §8)

        `since`: it is sufficient that reads show all that was committed at this instant.

        The engine gets the request in a later turn, which reads the clock at its beginning. So a leader lease that is
        valid then was valid after this call. However long this process is stalled afterwards, the read shows at least
        what was committed then.
        """
        failed = self._host.failed
        if failed is not None:
            self._host.clock.call_soon(lambda: ready(stopped_error(failed)))
            return
        if since is None or not self.read_waiters.join(since, ready):
            self.read_waiters.new.append(ready)
            self._turns.schedule(self)

    def is_current_alone(self) -> bool:
        """True if local reads are linearizable now without `read_index`, because this leader is the only member.

        The applied configuration can't tell that: a later one in the log may have more members. So the engine decides.
        Its index must be applied, too. A member that was just removed may have applied and shown more than this one.
        Events that wait in the inbox don't matter: they could as well have arrived after the read.
        """
        ask = self._lone_read_index
        index = None if ask is None else ask()
        if index is None or index > self.meta.index:
            return False
        # The engine learns of a failed disk or a lost log only in its next step.
        return self._host.failed is None and not self.read_waiters.is_behind

    def catch_up(self) -> None:
        """Treat the applied state as outdated, and request read indexes until it is current: see `ReadWaiters`."""
        self.read_waiters.is_behind = True
        Task(self._host, self._request_read_index, retry=self.engine.settings.heartbeat).start()

    def note_fork(self) -> None:
        """React to a replica with another lineage: see `divergence.forks`."""
        self.catch_up()  # Only the side with a quorum serves local reads again.
        self._flusher.flush_soon()  # `ostraka recover` finds the fork in the tables.

    def _request_read_index(self) -> Wait | None:
        return Wait(self.read_index) if self.read_waiters.is_behind and self._host.runs(self) else None

    def change_members(self, members: Members, done: OperationDone, base: Members | None = None) -> None:
        """Change the configuration. The change is refused if another change has replaced `base` before.

        `base`: the configuration that the caller has seen; None: the current one.
        """
        if refusal := self.change_refusal(members):
            self._host.clock.call_soon(lambda: done(MembersChanged(refusal)))
            return
        base = base or self.engine.status().members
        self._start_operation(lambda token: events.ChangeMembers(token, members, base), done)

    def change_refusal(self, members: Members) -> str:
        """The reasons why these can't be the members now, or ""."""
        return "; ".join(filter(None, [check(members) for check in self.change_checks]))

    def change_replicas(self, replicas: Members, done: OperationDone) -> None:
        """Change the configuration to these ids of replicas. The engine must lead, and does not forward the change."""
        token = self.requests.add_operation(done)
        self.inbox.insert(0, events.ChangeMembers(token, replicas))  # Before any event that could depose it.
        self._turns.schedule(self)

    def transfer_leadership(self, to: NodeId, done: OperationDone, alternatives: tuple[NodeId, ...] = ()) -> None:
        """Transfer leadership to this member, or to an alternative that lags less. Only a leader can do that."""
        self._start_operation(lambda token: events.TransferLeadership(token, to, alternatives), done)

    def log_records(self, max_size: int | None) -> list[tuple[bytes, Index]] | None:
        """The encoded records of all entries in the log, with their marks. See `Driver`.

        If the log must be shortened (`max_size` is None), but does not fit into memory, its tail for slow followers
        becomes shorter, so that it soon fits.
        """
        if not hasattr(self.engine, "log_records"):  # It is optional for users' engines.
            return None
        records, settings = self.engine.log_records(), self.engine.settings
        if records is None:
            if max_size is None:
                tail = min(settings.tail_bytes, settings.max_held // 4)
                self.engine.settings = msgspec.structs.replace(settings, tail_bytes=tail)
            return None
        encoded = []
        size = 0
        for record in records:
            payload = _encode(record)
            size += len(payload)
            if max_size is not None and size > max_size:
                return None
            encoded.append((payload, record.mark()))
        return encoded

    def hard_state(self) -> tuple[Record, ...]:
        return self.engine.hard_state()

    def recover_log(self, damage: str) -> None:
        """Recover the log of the running replica from the other members, since it has lost records."""
        self.log_damage = damage
        self.retention.distrust_log()
        self.add_event(events.LogLost())
        self.catch_up()

    def is_recovering_log(self) -> bool:
        return self.engine.status().recovering_log

    def _start_operation(self, event: Callable[[Token], Event], done: OperationDone) -> None:
        failed = self._host.failed
        if failed is not None:
            self._host.clock.call_soon(lambda: done(stopped_error(failed)))
            return
        token = self.requests.add_operation(done)
        self.add_event(event(token))

    def query(self, query: Query[QueryResult]) -> QueryResult:
        """Read the applied state of this node at once. The result is serializable, and may be stale."""
        result: QueryResult = self.machine.read(query, self.table)
        return result

    def supports(self, feature: Feature) -> bool:
        """True if the cluster has a feature, with its engine and its command version. Only the default group knows."""
        return feature.is_on(self.query(ReadStatus()).cluster_version, self.byzantine)

    def max_faulty(self, voters: int) -> int:
        """The number of lying members that the engine tolerates among this many voters."""
        return faulty(voters) if self.byzantine else 0

    def quorum(self, voters: Collection[NodeId]) -> Quorum:
        """The quorums of these voters. Any two share a member that does not lie."""
        return at_least((len(voters) + self.max_faulty(len(voters))) // 2 + 1, voters)

    @property
    def does_leader_work(self) -> bool:
        """True for the leader, and with PBFT for every member, since a faulty primary may never do its work."""
        return self.role == "leader" or self.byzantine

    def pin(self) -> Pinned:
        """A snapshot of the applied state, for longer reads. The caller releases it. Raises StorageError."""
        self.commit_table()
        return self.table.pin()

    def live_size(self) -> int:
        """Approximate size in bytes of the files with the applied state, without a state that a snapshot replaced."""
        return self._host.store.live_size(self.snapshots.prefix)

    def status(self) -> Status:
        """The engine's status, with the ids of nodes."""
        return self.ids.for_host(self.engine.status())

    @property
    def applied(self) -> Index:
        """The last entry that has been executed here."""
        return self.meta.index

    @property
    def applied_stamp(self) -> ClusterTime:
        return self.meta.stamp

    # Events from the host.

    def add_event(self, event: Event) -> None:
        """Give this event to the engine in the next turn; begin one soon if the event would change anything."""
        self.inbox.append(event)
        if not self._can_wait(self.engine, event):
            self._turns.schedule(self)

    def received(self, sender: NodeId, message: msgspec.Raw) -> None:
        """Pass a message to the engine. Raises `msgspec.DecodeError` for invalid bytes."""
        self.add_event(events.Receive(sender, self._decode(message)))

    def step(self, now: Instant) -> None:
        """Run one turn: give all events to the engine, then carry out its saves and sends.

        `finish_turn` carries out the other effects.
        """
        self.finish_turn()
        self.turn_count += 1
        arrived, self.inbox = self.inbox, []
        if self.ids.added:
            arrived = [self.ids.for_engine(event) for event in arrived]
        if abandoned := self.requests.take_abandoned(now):
            self._later_effects.append(effects.Rejected(tuple(abandoned), effects.Why.WITHDRAWN))
        self._withdrawals.add_event(arrived, now)
        self.requests.add_events(arrived, now)
        if self.deadline is not None and self.deadline <= now:
            arrived.append(events.Wake())
        outputs = self.engine.step(arrived, now)
        self.deadline = self._withdrawals.next_turn(self.engine.deadline, now)
        for effect in outputs:
            if type(effect) is effects.Save or type(effect) is effects.Send:
                self._handlers[type(effect)](effect)
            else:
                self._later_effects.append(effect)

    def finish_turn(self) -> None:
        """Carry out the remaining effects of the last turn."""
        rest, self._later_effects = self._later_effects, []
        for effect in rest:
            if type(effect) is not effects.Commit and type(effect) is not effects.ReadAt:
                self._applier.finish()  # The engine relies on the order of its effects.
            self._handlers[type(effect)](effect)

    def commit_table(self) -> None:
        """Write applied changes and their log position to the store, as one atomic batch. Raises StorageError."""
        if self.has_partial_entry:  # A restart would execute the applied part of the entry a second time.
            raise StorageError("an error has interrupted an entry of the log, so the table is not changed any more")
        if self._uncommitted:
            self._uncommitted = 0
            self.eras.save(self.table, self.meta.index)
            self.table.put(APPLIED, _encode(self.meta))
        self.table.commit()

    def on_flushed(self, index: Index) -> None:
        """Tell the engine that the table is durable up to this index."""
        self.flushed = max(self.flushed, index)  # A snapshot may have replaced the table during the flush.
        self.add_event(events.Applied(self.applied, self.flushed, self.retention.first))

    def end(self, failure: StorageError) -> None:
        """Stop the engine after a failed disk or a removal, and answer all open requests."""
        self.snapshots.stop_pull()
        self.unsent.clear()
        self._later_effects.clear()
        self._applier.stop()
        self.inbox = [events.SaveFailed(str(failure))]
        self.step(self._host.clock.now())
        self.finish_turn()
        self.requests.end(failure)

    # Effects of the engine.

    def _effect_handlers(self, log: GroupLog) -> dict[type[Effect], Callable[[Any], None]]:
        return {
            effects.Save: self._save,
            effects.Send: self._send,
            effects.Load: log.on_load,
            effects.LoadRetained: log.on_load_retained,
            effects.Commit: self._applier.on_commit,
            effects.ReadAt: self._read_at,
            effects.Done: self.requests.on_done,
            effects.Executed: self.requests.on_executed,
            effects.Rejected: self.requests.on_rejected,
            effects.Lost: self.requests.on_lost,
            effects.TakeSnapshot: self._take_snapshot,
            effects.FetchSnapshot: self._fetch_snapshot,
            effects.InstallSnapshot: self._install_snapshot,
            effects.Compact: self._compact,
            effects.MembersActive: self._activate_members,
            effects.RoleChanged: self._change_role,
            effects.Discarded: self._discarded,
            effects.LogRecovered: log.on_recovered,
            effects.Stranded: log.on_stranded,
            effects.Verify: self._verify,
            effects.Evidence: self._convict,
        }

    def _save(self, effect: effects.Save) -> None:
        self._log.save(self, effect)

    def _send(self, effect: effects.Send) -> None:
        self._log.send(self, effect)

    def _apply_entry(self, entry: Entry, ledger: bytes, callers: dict[int, tuple[Token, ...]]) -> Outcome:
        if self.table.is_full():  # After a start, a single event commits all entries of the log.
            self.commit_table()
        assert entry.index == self.meta.index + 1, f"entry {entry.index} committed after {self.meta.index}"
        members = entry.members if entry.kind == Kind.MEMBERS and entry.members else self.meta.members
        self.has_partial_entry = True
        given = msgspec.structs.replace(entry, members=members) if self.byzantine else entry
        outcome = self.machine.apply(given, self.table, callers)
        self.has_partial_entry = False
        if not self.byzantine:  # PBFT needs no eras: its checkpoints have digests.
            self.eras.note(entry, self.meta.epoch)
        self.meta = SnapshotMeta(entry.epoch, entry.index, entry.stamp, members, ledger=ledger)
        size = entry.size()
        self.unflushed_bytes += size
        self._uncommitted += 1 + size
        for observer in self.observers:
            observer(entry, outcome)
        if outcome.notices or outcome.members_changed:
            for observer in self.notice_observers:
                observer(entry, outcome)
        if outcome.members_changed:
            self.on_members_changed()
        return outcome

    def _note_applied(self) -> None:
        """Serve the reads that waited for the applied entries, and have their changes stored."""
        self.read_waiters.serve(self.applied)
        # A short entry may write large rows. The disk's reserve grows for them once they are in the store.
        if self._uncommitted > STORE_BATCH_BYTES or self.table.pending_bytes > MIN_GROWTH_BYTES:
            self._flusher.commit_soon(self)
        self._flusher.commit_later(self)  # In any case, so that `Flusher.commit_tables` includes this table.
        # This event can wait for the next turn, so it does not schedule one.
        self.inbox.append(events.Applied(self.applied, self.flushed, self.retention.first))

    def _read_at(self, effect: effects.ReadAt) -> None:
        self.read_waiters.wait(effect.index, effect.tokens)
        self.read_waiters.serve(self.applied)

    def _take_snapshot(self, effect: effects.TakeSnapshot) -> None:
        in_time = effect.index == self.applied if effect.exactly else effect.index <= self.applied
        assert in_time, f"a snapshot of {effect.index} was asked for at {self.applied}"
        if not effect.exactly:
            self.snapshots.hold(self.meta)
        elif not self._host.stopped:  # A restored engine also asks if `end` runs its first step.
            spawn(self._host, self._take_exactly())
            if self._host.failed is not None:  # The turn's other effects belong to requests that have ended.
                raise self._host.failed

    def _take_exactly(self) -> Waits[None]:
        """Take a snapshot with a digest, in steps. The engine commits no entry before it gets `SnapshotTaken`."""
        for _ in self.machine.update_pieces(self.table):
            yield Pause(0)
        pieces = self.machine.pieces(self.table)
        self.meta = msgspec.structs.replace(self.meta, digest=digest_of_pieces(pieces))
        self._uncommitted += 1  # The row with the state's position has changed, too.
        self.snapshots.hold(self.meta, pieces)

    def _fetch_snapshot(self, effect: effects.FetchSnapshot) -> None:
        fetch = effects.FetchSnapshot(effect.meta, self.ids.nodes_of(effect.sources))
        self.snapshots.fetch(fetch, self.table, self._make_machine)

    def _install_snapshot(self, effect: effects.InstallSnapshot) -> None:
        self.snapshots.install(effect, self._use_state)

    def _use_state(self, prefix: bytes) -> None:
        """Continue with the table of an installed snapshot."""
        self.table, self._uncommitted = self._open_table(prefix), 0
        applied = self.table.get(APPLIED)
        assert applied is not None, "checked when it was fetched"
        self.meta = decode_meta(applied)
        self.flushed = self.meta.index
        self.eras.load(self.table, self.meta.index)
        self.retention.distrust_log()
        self._host.metrics.snapshots_installed += 1
        self._load_state()
        self.add_event(events.SnapshotInstalled(self.meta))

    def copy_rows(self, meta: SnapshotMeta, rows: dict[bytes, bytes | None]) -> None:
        """Change the state as a snapshot would, but only these rows. None deletes a row. For a data node's catalog."""
        for key, row in rows.items():
            if row is None:
                self.table.delete(key)
            else:
                self.table.put(key, row)
        self.meta, self._uncommitted = meta, 1
        self._load_state()
        self.commit_table()

    def _load_state(self) -> None:
        self.machine = self._make_machine(self.table)
        for installed in self.on_installed:
            installed()
        self.read_waiters.serve(self.applied)
        self.on_members_changed()

    def _verify(self, effect: effects.Verify) -> None:
        self.signer.verify(effect.claims, lambda ok: self.add_event(events.Verified(effect.token, ok)))

    def _convict(self, effect: effects.Evidence) -> None:
        self.signer.convict(effect, self.meta.members, self._host.disk)

    def _compact(self, effect: effects.Compact) -> None:
        self.retention.update(self.status())
        self._log.wal.release(self.log_id, effect.below)

    def _activate_members(self, effect: effects.MembersActive) -> None:
        self.on_members_changed()

    def _change_role(self, effect: effects.RoleChanged) -> None:
        leader = self.ids.node_of(effect.leader)
        if leader and leader != self.leader:
            self._host.metrics.leader_changes += 1
        moved = leader != self.leader
        self.role, self.epoch, self.leader = effect.role, effect.epoch, leader
        if moved:
            self.retention.follow(leader)
        for changed in self.on_role_changed:
            changed()
        if moved:
            self.on_members_changed()

    def _discarded(self, effect: effects.Discarded) -> None:
        self._host.metrics.messages_discarded += 1
