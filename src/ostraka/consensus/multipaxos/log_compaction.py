"""Log compaction, and snapshots for members that need slots which were removed.

Follows:  van Renesse and Altinbuken, "Paxos Made Moderately Complex" (2015), §4.2 (garbage collection); Chandra et al.,
          "Paxos Made Live" (2007), §5.5 (snapshots).
Departs:  the log is compacted up to the state machine's durable state, but the last α slots always stay, since their
          configurations may not be in force yet. A snapshot comes with the configurations that decide the slots after
          it; they are durable before it is installed. Installing a snapshot never lowers the promise, and keeps the
          values accepted in later slots.
Evidence: tests/stories/multipaxos/test_slots.py,
          tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from ostraka.consensus.multipaxos import membership
from ostraka.consensus.multipaxos.messages import Accepted, Installed, Schedule, Slot, SnapshotOffer
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Leader, Stopped
from ostraka.consensus.shared import log_recovery
from ostraka.consensus.shared.snapshots import answers_fetch
from ostraka.model.effects import Compact, FetchSnapshot, InstallSnapshot, TakeSnapshot
from ostraka.model.events import Applied, SnapshotFetched, SnapshotInstalled, SnapshotReleased, SnapshotTaken
from ostraka.model.ids import NodeId
from ostraka.model.requests import Members, SnapshotMeta


def on_applied(replica: Replica, event: Applied) -> None:
    """Remove slots that the state machine has made durable, except for a tail for slow members. (PMMC §4.2)"""
    replica.applied = max(replica.applied, min(event.index, replica.delivered))
    replica.flushed = max(replica.flushed, min(event.flushed, replica.applied))
    replica.retained.first = event.retained
    if isinstance(replica.role, Stopped):
        return
    if event.installed > replica.log.base:
        # A crash has prevented `on_installed`. Other values than those accepted here may have been chosen in these
        # slots, so a lagging member must not learn them from this log.
        replica.log.forget(event.installed)
        replica.save(Installed(event.installed))
    tail = replica.settings.tail if replica.log.size <= 2 * replica.settings.tail_bytes else 0
    upto = replica.flushed - max(tail, membership.ALPHA)
    due = upto - replica.log.base >= replica.settings.compact_every or (tail == 0 and upto > replica.log.base)
    if due and not replica.states.forget:
        if upto > replica.recorded:
            replica.save_hard_state()
        replica.states.forget = upto


def offer(replica: Replica, peer: NodeId) -> None:
    """Offer the last snapshot if the log continues from it; otherwise take a new snapshot first."""
    snapshot = replica.states.snapshot
    if snapshot is not None and (snapshot.index >= replica.log.base or replica.retained.has(snapshot.index + 1)):
        replica.send_now((peer,), SnapshotOffer(replica.promised, snapshot, tuple(replica.schedule)))
        return
    replica.states.offer_to.add(peer)
    if not replica.states.taking:
        replica.states.taking = True
        replica.effects.append(TakeSnapshot(replica.applied))


def on_taken(replica: Replica, event: SnapshotTaken) -> None:
    """Offer the new snapshot to the members that wait for it."""
    replica.states.taking = False
    replica.states.snapshot = event.meta
    waiting, replica.states.offer_to = sorted(replica.states.offer_to), set()
    for peer in waiting:
        offer(replica, peer)


def on_released(replica: Replica, event: SnapshotReleased) -> None:
    """Forget a snapshot that the driver has deleted. The next member that needs one gets a new one."""
    if replica.states.snapshot is not None and replica.states.snapshot.index == event.index:
        replica.states.snapshot = None


def on_offer(replica: Replica, sender: NodeId, message: SnapshotOffer) -> None:
    """Fetch the snapshot if it ends after this replica's chosen prefix."""
    meta = message.meta
    if meta.index <= replica.chosen:
        replica.discard(sender, "a snapshot that is older than our state")
    elif replica.states.fetching is None and replica.states.installing is None:
        replica.states.fetching = (meta, message.schedule)
        replica.effects.append(FetchSnapshot(meta, (sender,)))


def on_fetched(replica: Replica, event: SnapshotFetched) -> None:
    """Install the fetched snapshot once its configurations are durable, unless the chosen prefix has passed it."""
    if replica.states.fetching is None or isinstance(replica.role, Stopped):
        return
    meta, schedule = replica.states.fetching
    if not answers_fetch(event, meta):
        return
    replica.states.fetching = None
    if event.ok and meta.index > replica.chosen:
        replica.schedule = merged(replica.schedule, schedule)
        replica.save_hard_state()
        replica.states.installing = meta
        replica.states.install_after = replica.pending_save()


def merged(mine: list[tuple[Slot, Members]], theirs: Schedule) -> list[tuple[Slot, Members]]:
    """Combine two schedules. Both are correct, but each may lack configurations."""
    return sorted({**dict(mine), **dict(theirs)}.items(), key=lambda item: item[0])


def proceed(replica: Replica) -> None:
    """Remove slots, and install a snapshot, once the saves that must precede them are durable.

    The end of the chosen prefix is recorded before slots are removed. So if the state machine's table is lost, the
    replica finds at its restart that slots are missing.
    """
    if replica.states.forget and not replica.hard_state_save:
        replica.log.forget(replica.states.forget)
        replica.states.forget = 0
        replica.effects.append(Compact(replica.log.first))
    if replica.states.installing is not None and 0 < replica.states.install_after <= replica.now_saved:
        replica.states.install_after = 0
        replica.effects.append(InstallSnapshot(replica.states.installing))


def on_installed(replica: Replica, event: SnapshotInstalled) -> None:
    """Let the log start after the installed snapshot; values accepted in later slots are kept."""
    meta: SnapshotMeta = event.meta
    if meta != replica.states.installing or isinstance(replica.role, Stopped):
        return
    replica.states.installing = None
    replica.log.forget(meta.index)
    replica.unsaved = {slot: save for slot, save in replica.unsaved.items() if slot > meta.index}
    replica.save(Installed(meta.index))
    replica.effects.append(Compact(replica.log.first))
    replica.chosen = max(replica.chosen, meta.index)
    replica.delivered = replica.applied = replica.flushed = meta.index
    replica.decided_epoch, replica.decided_stamp = meta.epoch, meta.stamp
    membership.come_into_force(replica)
    if isinstance(replica.role, Leader):
        role = replica.role
        for slot in [slot for slot in role.open if slot <= meta.index]:
            role.batches.undecided -= role.open.pop(slot).size
        role.clock = max(role.clock, meta.stamp + role.since - replica.now)
    elif replica.leader:
        replica.send(
            replica.leader, Accepted(replica.promised, 1, 0, replica.chosen, 0, log_recovery.incarnation(replica))
        )
