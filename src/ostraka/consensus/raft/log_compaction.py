"""Log compaction, and snapshots for followers that need compacted entries.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", §7.
Departs:  the leader only offers a snapshot; the follower fetches it outside the engine. The log is compacted up to the
          state machine's durable state. This needs no snapshot.
Evidence: tests/consensus/raft/test_log_compaction.py, tests/consensus/test_engine_contract.py.

A snapshot's `meta` has the paper's lastIncludedIndex and lastIncludedTerm, and the configuration at that index.
"""

from __future__ import annotations

from ostraka.consensus.raft import delayed_followers, leader_lease, log_cache
from ostraka.consensus.raft.log import Log
from ostraka.consensus.raft.messages import Appended, Installed, SnapshotOffer
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Leader, Stopped
from ostraka.consensus.shared import log_recovery
from ostraka.consensus.shared.snapshots import answers_fetch
from ostraka.model.effects import Compact, FetchSnapshot, InstallSnapshot, TakeSnapshot
from ostraka.model.engine import Settings
from ostraka.model.events import Applied, SnapshotFetched, SnapshotInstalled, SnapshotReleased, SnapshotTaken
from ostraka.model.ids import Index, NodeId


def on_applied(replica: Replica, event: Applied) -> None:
    """Remove entries that the state machine no longer needs, except a tail for slow followers. (§7)"""
    replica.applied = max(replica.applied, min(event.index, replica.delivered))
    replica.flushed = max(replica.flushed, min(event.flushed, replica.applied))
    replica.retained.first = event.retained
    if isinstance(replica.role, Stopped):
        return
    settings = replica.settings
    upto = compactable(replica.log, replica.flushed, settings)
    if isinstance(replica.role, Leader) and upto > replica.log.base.index:
        for progress in replica.role.progress.values():
            if delayed_followers.is_ready(replica, progress):  # A delay causes no snapshot, however short the tail is.
                upto = min(upto, progress.next - 1)
    if upto - replica.log.base.index >= settings.compact_every or (
        replica.log.size > 2 * settings.tail_bytes and upto >= replica.log.first
    ):
        replica.log.compact(upto)
        replica.effects.append(Compact(replica.log.first))


def compactable(log: Log, flushed: Index, settings: Settings) -> Index:
    """Return the index up to which entries can be removed: they are in the durable state, and before the tail."""
    upto = max(flushed - settings.tail, log.base.index)
    if flushed > log.base.index and log.size > 2 * settings.tail_bytes:  # Otherwise, nothing can be removed yet.
        upto = max(upto, min(log.end_of(settings.tail_bytes), flushed))
    return upto


def can_send(replica: Replica, first: Index) -> bool:
    """Return whether the entries from `first` on are in the log, or retained on disk."""
    return first >= replica.log.first or log_cache.is_retained(replica, first)


def offer(replica: Replica, peer: NodeId) -> None:
    """Offer the last snapshot if the log continues from it; otherwise take a new snapshot first."""
    if replica.snapshot is not None and can_send(replica, replica.snapshot.index + 1):
        replica.send_now((peer,), SnapshotOffer(replica.term, replica.snapshot, replica.leases.longest))
    elif not replica.taking:
        replica.taking = True
        replica.effects.append(TakeSnapshot(replica.applied))


def on_taken(replica: Replica, event: SnapshotTaken) -> None:
    """Offer the new snapshot to the followers that need it."""
    replica.taking = False
    replica.snapshot = event.meta
    if isinstance(replica.role, Leader):
        for peer, progress in replica.role.progress.items():
            if not can_send(replica, progress.next):
                offer(replica, peer)


def on_released(replica: Replica, event: SnapshotReleased) -> None:
    """Forget a snapshot that the driver has deleted. The next member that needs one gets a new one."""
    if replica.snapshot is not None and replica.snapshot.index == event.index:
        replica.snapshot = None


def on_offer(replica: Replica, sender: NodeId, message: SnapshotOffer) -> None:
    """Fetch the snapshot if it is ahead of this replica's commit index. (Figure 13)"""
    meta = message.meta
    if message.term < replica.term:
        replica.send_now((sender,), Appended(replica.term, False, 0, 0))
        return
    if isinstance(replica.role, Leader):
        replica.discard(sender, "not what a leader of this term would send")
        return
    replica.follow_leader(sender)
    leader_lease.adopt(replica, message.lease)
    if meta.index <= replica.commit:
        replica.send_now(
            (sender,),
            Appended(replica.term, True, min(replica.commit, replica.saved), 0, life=log_recovery.incarnation(replica)),
        )
    elif replica.leases.longest and replica.hard_state_save:
        pass  # The lease must be durable before the snapshot's entries. The leader will repeat the offer.
    elif replica.fetching is None and replica.installing is None:
        replica.fetching = meta
        replica.effects.append(FetchSnapshot(meta, (sender,)))


def on_fetched(replica: Replica, event: SnapshotFetched) -> None:
    """Install the fetched snapshot, unless the commit index has passed it. Meanwhile no entry is applied."""
    if replica.fetching is None or not answers_fetch(event, replica.fetching) or isinstance(replica.role, Stopped):
        return
    replica.fetching = None
    if event.ok and event.meta.index > replica.commit:
        replica.installing = event.meta
        replica.effects.append(InstallSnapshot(event.meta))


def on_installed(replica: Replica, event: SnapshotInstalled) -> None:
    """Let the log start after the installed snapshot; entries that follow it are kept. (Figure 13, steps 6 to 8)"""
    meta = event.meta
    if meta != replica.installing or isinstance(replica.role, Stopped):
        return
    replica.installing = None
    replica.leases.log_grew_at = replica.now
    if replica.log.position_at(meta.index) != meta.position:
        assert replica.commit < meta.index and not isinstance(replica.role, Leader), (
            f"{meta.position} is not in our log"
        )
        replica.log = Log(meta.position, meta.stamp)
        replica.saved = meta.index
        for save in replica.saves:
            save.index = min(save.index, meta.index)
        replica.configurations = []
        replica.save(Installed(meta.position))
        replica.hold_messages()  # The table alone may be lost unnoticed: see `restore`, point 8.
        replica.effects.append(Compact(replica.log.first))
    elif replica.saved < meta.index:
        replica.saved = meta.index
        replica.hold_messages()  # The same, while the snapshot's entries are being saved.
    replica.commit = max(replica.commit, meta.index)
    replica.delivered = replica.applied = replica.flushed = meta.index
    replica.pending.note_snapshot()
    later = [configuration for configuration in replica.configurations if configuration[0] > meta.index]
    replica.configurations = [(meta.index, meta.members), *later]
    replica.use_latest_configuration()
    if replica.leader and not isinstance(replica.role, Leader):
        replica.send(
            replica.leader, Appended(replica.term, True, meta.index, 0, life=log_recovery.incarnation(replica))
        )
