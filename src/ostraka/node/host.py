"""The host of all groups of one process: it opens, starts and deletes them, and joins the parts that they share.

The groups share the `Links` to other nodes, the `Turns`, the `DurableLog`, which holds back each message until its
records are durable, and the `Flusher`, which makes applied changes durable. `HostCore` stops them all if the disk
fails.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from ostraka.errors import MissingEntries, StorageError
from ostraka.model import events
from ostraka.model.engine import Consensus, Engine, Settings
from ostraka.model.ids import DEFAULT_GROUP, GroupId, NodeId, Rng
from ostraka.model.machine import Machine, Table
from ostraka.model.placement import log_id
from ostraka.model.requests import Members, SnapshotMeta
from ostraka.node.basics.clock import Clock
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.node.basics.metrics import NodeMetrics
from ostraka.node.basics.signing import GroupSigner, NoSigner, Signer
from ostraka.node.basics.state_location import claim_state, group_prefix, record_decoder
from ostraka.node.directory import Directory
from ostraka.node.divergence.rollback import OLDER_COPY
from ostraka.node.driver import Driver
from ostraka.node.durable_log import DurableLog
from ostraka.node.flushing import Flusher
from ostraka.node.group import Group
from ostraka.node.host_core import HostCore
from ostraka.node.links import Links
from ostraka.node.log_damage import RECOVERS, require_other_quorum
from ostraka.node.rollback_recovery import RollbackRecovery
from ostraka.node.snapshots.log_retention import limit_retained
from ostraka.node.snapshots.transfer import UNUSED_TIMEOUT
from ostraka.node.tasks.runner import Task
from ostraka.node.turns import Turns
from ostraka.sharding.read_memory import ReadMemory
from ostraka.storage.disk import Disk
from ostraka.storage.identity import Identity
from ostraka.storage.table.table import Store
from ostraka.transport.peers.network import Network


class Host(HostCore):
    """Runs all groups of one process, in one thread. Nothing blocks after `start`."""

    def __init__(
        self,
        *,
        identity: Identity,
        clock: Clock,
        disk: Disk,
        store: Store,
        network: Network,
        rng: Rng,
        addresses: Mapping[NodeId, str],
        metrics: NodeMetrics | None = None,
        flush_policy: FlushPolicy | None = None,
        signer: Signer | None = None,
        largest_row: int = 0,
        skips_applied: bool = False,
        call_last: Callable[[Callable[[], None]], object] | None = None,
        say: Callable[[str], None] = lambda line: None,
        on_failure: Callable[[StorageError], None] = lambda failure: None,
    ) -> None:
        """Open the log, and write the identity into a new directory. `addresses`: the initial peer URLs.

        `signer`: for engines that sign. `largest_row`: size of the largest request in bytes, if known; a chunk of a
        snapshot may be as large. `skips_applied`: see `DurableLog`. `call_last`: see `Turns`. `say` gets messages for
        the operator. `on_failure` gets the error that ends this member.

        Raises Corruption for a log that the others can't repair, NewerFormat, WrongIdentity, OSError.
        """
        metrics, flush_policy = metrics or NodeMetrics(), flush_policy or FlushPolicy()
        super().__init__(
            clock, disk, store, network, rng, addresses, metrics, flush_policy, largest_row, say, on_failure
        )
        self.groups: Final[dict[GroupId, Group]] = {}
        self.signer: Final[Signer] = signer or NoSigner()
        self.read_memory: Final = ReadMemory()
        self.log: Final = DurableLog(self, identity, skips_applied)
        self.identity: Final = self.log.wal.identity
        self.turns: Final = Turns(self, self.log, call_last or clock.call_soon)
        self.flusher: Final = Flusher(self, self.log.own)
        self._rollbacks: Final = RollbackRecovery(self, self.log, self.groups)
        self.links: Final = Links(self, self.identity, self.groups, self._rollbacks)

    def open_group(
        self,
        group_id: GroupId,
        consensus: Consensus,
        machine: Callable[[Table], Machine],
        members: Members,
        settings: Settings,
        since: int = 0,
    ) -> Group:
        """Open a group in the state of the last run. `members` is used only for a new group.

        The default group is opened before `start`, others also later. `machine` makes the state machine for the group's
        table, and again after each installed snapshot. Raises Corruption for records of another engine, NewerFormat for
        records of a newer version. `since`: see `PlacedReplica`.
        """
        decode = record_decoder(consensus.record)
        claim_state(self.store, self.descriptors, group_id, since)
        records = self.log.take_records(log_id(group_id, since), decode)
        kept = self.log.hard_state_of(log_id(group_id, since))
        damage = kept.log_damage
        if damage:
            records += [decode(payload) for payload in kept.records]

        def restore(applied: SnapshotMeta) -> Engine:
            now, member, damaged = self.clock.now(), group.ids.own, damage != ""
            return consensus.restore(member, settings, self.rng, signer.sign, records, applied, now, damaged)

        signer = GroupSigner(self.signer, self.identity.cluster, group_id)
        group = Group(
            self, self.turns, self.log, self.flusher, group_id, consensus, machine, signer, self._follow_members, since
        )
        self.turns.wakeup.max_interval = min(self.turns.wakeup.max_interval, settings.heartbeat)
        self.groups[group_id] = group
        self.peers_may_lie = self.peers_may_lie or consensus.signs
        try:
            group.begin(restore, members, damage)
        except MissingEntries as missing:
            if not consensus.can_recover_log:
                raise
            require_other_quorum(self, self.log.hard_states, group_id, group.ids.own, missing)
            damage = str(missing)
            group.begin(restore, members, damage)
        self.join(group)
        if self.log.own.loss and not group.epoch:  # The older copy of the disk may lack this group's whole log.
            self._rollbacks.recover_log(group, self.log.own.loss)
        elif group.log_damage.startswith(OLDER_COPY) and group_id == DEFAULT_GROUP:
            self.log.own.loss = group.log_damage
        if damage or group.is_recovering_log():
            self.say(f"{group.log_damage}: {RECOVERS}")
        return group

    def delete_group(self, group_id: GroupId) -> bool:
        """End this node's replica of a group, and delete its state and its log. No other replica may get its ids.

        Call this again at each start, since a crash may interrupt it. The reason must be durable first: otherwise the
        group would begin again, and could vote twice. Returns False if the store had nothing of the group.
        """
        group = self.groups.pop(group_id, None)
        if group is not None:
            group.snapshots.release()
            group.snapshots.guard.withdraw()
            group.end(StorageError("the replica was moved away, or its keyspace was deleted"))
            group.commit_table()
            del self.drivers[group_id]
            self.log.forget(group.log_id)
            self.links.connect()
        self.log.forget(group_id)
        prefix = group_prefix(group_id)  # Also that of a snapshot that was not installed yet.
        if next(self.store.table(prefix).scan(b"", None), None) is None:
            return False
        self.store.drop(prefix)
        return True

    def join(self, driver: Driver) -> None:
        """Run this driver from now on, or from `start` on."""
        self.drivers[driver.id] = driver
        if self.started:
            self.log.add(driver)
            self.links.connect()
            for peer in sorted(self.connected):
                driver.add_event(events.LinkUp(peer))
            self.turns.schedule(driver)

    def start(self, directory: Directory | None = None) -> None:
        """Take part in the cluster, with all groups that have been opened. `directory`: see `Links.start`."""
        self._copy_members()
        try:
            self.log.start()
        except OSError as error:
            self.fail(StorageError(f"the copy of the hard state could not be written: {error}"))
            return
        now = self.clock.now()
        self.flusher.start(now)
        self.links.start(directory)
        self.started = True
        self.links.connect()
        for driver in self.drivers.values():
            self.turns.schedule(driver)
        Task(self, self._maintain, every=self.flush_policy.check_interval).start(self.flush_policy.check_interval)

    def _follow_members(self) -> None:
        self.links.connect()
        if self.started and not self.stopped and self._copy_members():
            self.log.save_hard_states()

    def _copy_members(self) -> bool:
        """Keep the cluster's members outside of the table, too. Returns True if they have changed."""
        group, copy = self.groups.get(DEFAULT_GROUP), self.log.hard_states
        if group is None or not group.can_recover_log or not group.applied or not group.meta.members.voters:
            return False  # An empty table knows only the first members.
        if group.meta.members == (copy.members or Members(tuple(sorted(self.initial_addresses)))):
            return False
        copy.keep_members(group.meta.members)
        return True

    def seal_log(self) -> None:
        """Spare the next start the copy of the log's last segment: see `Wal.seal`. Blocks. Only `stop` may follow."""
        if not self.stopped:
            self.log.wal.seal()

    def stop(self) -> None:
        """Stop the host, and note the end of its log. As after a crash, only durable data remains."""
        self.stopped = True
        self.turns.wakeup.cancel()
        for group in self.groups.values():
            group.snapshots.release()
        self.log.note_end()
        self.log.wal.close()

    def _maintain(self) -> None:
        """Regular maintenance: release unused snapshots, keep the log short, and flush applied changes."""
        now = self.clock.now()
        for group in self.groups.values():
            group.snapshots.release(unused_since=now - UNUSED_TIMEOUT)
            group.snapshots.check_progress()
            group.retention.check(group.status())
        limit_retained(self, self.log.wal, [group.retention for group in self.groups.values()])
        self.log.note_end()
        self.log.mark_durable()
        if len(self.drivers) > 1:
            self.log.shorten()
        self.flusher.flush_if_due(now)
