"""Checkpoints: garbage collection of the log, and snapshots for members that lag behind.

Follows:  Castro and Liskov, OSDI '99, §4.3 (garbage collection); TOCS '02, §5.3 (state transfer).
Words:    a checkpoint is a snapshot that all replicas take after the same entry. It is stable once a quorum has signed
          its digest. The low water mark is the last stable checkpoint. The high water mark is two checkpoints later.
Departs:  execution continues after a checkpoint only when its digest is durable. Otherwise the digest could be lost in
          a crash of all replicas. A replica signs a checkpoint only if it can rebuild the state after a crash. A
          replica that waits for a snapshot still votes on entries, while it has memory for them. Snapshots are held
          in memory only, so after a crash of all replicas there may be none.
Evidence: tests/consensus/pbft/test_checkpoint.py, tests/consensus/test_engine_contract.py, invariants.OneState.
"""

from __future__ import annotations

from typing import Final

from ostraka.consensus.pbft import agreement, reconfiguration, requests
from ostraka.consensus.pbft.certificates import Kind, digest_of, statement
from ostraka.consensus.pbft.membership import has_left
from ostraka.consensus.pbft.messages import Certified, Checkpoint, Checkpointed, SnapshotOffer, Stable
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import Backup, Stopped
from ostraka.consensus.pbft.state import (
    ExecutedBatches,
)
from ostraka.errors import Corruption
from ostraka.model.effects import Compact, FetchSnapshot, InstallSnapshot
from ostraka.model.events import Applied, SnapshotFetched, SnapshotInstalled, SnapshotReleased, SnapshotTaken
from ostraka.model.ids import Index, NodeId
from ostraka.model.requests import Entry, SnapshotMeta

MAX_UNSTABLE_CHECKPOINTS: Final = 4
"""Number of unstable checkpoints that are kept for each member."""


# Taking checkpoints.


def is_due_after(replica: Replica, entry: Entry) -> bool:
    """True if a checkpoint follows this entry. The result is the same on all replicas. (§4.3)"""
    return is_checkpoint(replica, entry.index, entry.members is not None)


def is_checkpoint(replica: Replica, index: Index, others: bool) -> bool:
    """True if a checkpoint follows the entry at this index. `others`: True if the entry changes the members."""
    return index >= max(replica.low, 1) and (others or index % replica.settings.checkpoint_every == 0)


def on_taken(replica: Replica, event: SnapshotTaken) -> None:
    """Sign this replica's checkpoint. From now on its state can be rebuilt after a crash. (§4.3, checkpoint)"""
    meta = event.meta
    if meta.index != replica.awaited_checkpoint or isinstance(replica.role, Stopped):
        return
    replica.states.held = meta.index
    sign_state(replica, meta)


def on_released(replica: Replica, event: SnapshotReleased) -> None:
    """Record that this replica's snapshot was deleted.

    Lagging members must wait for the next snapshot: see `proposals.needs_filler`.
    """
    if event.index == replica.states.held:
        replica.states.held = 0


def sign_state(replica: Replica, meta: SnapshotMeta) -> None:
    """Save and sign a description of this replica's state.

    The state is the result of execution, or was pulled from another member with a certificate.
    """
    digest = digest_of(meta)
    replica.states.own[meta.index] = meta
    replica.save(Checkpointed(meta))
    signed = statement(Kind.CHECKPOINT, replica.configuration.first_view, meta.index, digest)
    vote = Checkpoint(meta.index, digest, replica.sign(signed))
    replica.states.saving = (replica.pending_save(), vote)
    if replica.votes:
        replica.send(replica.voters, vote)


def on_saved(replica: Replica) -> None:
    """Count this replica's own vote once it is durable. Then execution continues, unless a new configuration begins."""
    forget(replica)
    if replica.states.saving is None or replica.states.saving[0] > replica.now_saved:
        return
    _, vote = replica.states.saving
    replica.states.saving = None
    if (
        vote.index <= replica.configuration.since
        or replica.states.own[vote.index].members == replica.configuration.members
    ):
        replica.awaited_checkpoint = 0
    if replica.votes and vote.index > replica.low:
        add_vote(replica, replica.id, vote)
    check_own_state(replica)


def on_checkpoint(replica: Replica, sender: NodeId, vote: Checkpoint) -> None:
    """Count a member's vote. A checkpoint is stable once a quorum has signed the same digest. (§4.3)"""
    if vote.index <= replica.low:
        replica.discard(sender, "a checkpoint that isn't needed any more")
    else:
        add_vote(replica, sender, vote)


def add_vote(replica: Replica, sender: NodeId, vote: Checkpoint) -> None:
    """Count a vote. Only the highest checkpoints of each member are kept."""
    mine = sorted([index for index, votes in replica.states.votes.items() if sender in votes])
    if len(mine) >= MAX_UNSTABLE_CHECKPOINTS:
        del replica.states.votes[mine[0]][sender]
        if not replica.states.votes[mine[0]]:
            del replica.states.votes[mine[0]]
    votes = replica.states.votes.setdefault(vote.index, {})
    votes.setdefault(sender, vote)
    same = tuple(sorted([(node, other.signature) for node, other in votes.items() if other.digest == vote.digest]))
    if replica.configuration.quorum({node for node, _ in same}):
        on_stable(replica, Stable(vote.index, vote.digest, same))


def on_stable(replica: Replica, proof: Stable) -> None:
    """Move the window to a new stable checkpoint. This replica may not have reached it yet. (§4.3)"""
    if proof.index > replica.low:
        replica.stable = proof
        replica.states.passive_view = replica.view
        replica.save_stable()
        replica.states.votes = {index: votes for index, votes in replica.states.votes.items() if index > proof.index}
        check_own_state(replica)
        forget(replica)
        agreement.retry_early_proposals(replica)


def check_own_state(replica: Replica) -> None:
    """Compare this replica's state with the certified digest. If it names new members, enter their configuration."""
    meta = replica.states.own.get(replica.low)
    if meta is None or replica.states.saving is not None:
        return
    if digest_of(meta) != replica.stable.digest:
        raise Corruption(
            f"after entry {meta.index} the state of this member is not the one that a quorum has: its disk or memory "
            "is faulty; swap it for a new member with `ostraka member replace`"
        )
    if meta.members != replica.configuration.members and meta.index > replica.configuration.since:
        reconfiguration.enter_configuration(replica, (Certified(meta, replica.stable),))
    replica.states.own = {index: state for index, state in replica.states.own.items() if index >= replica.low}


def is_passive(replica: Replica) -> bool:
    """True if this backup ignores proposals and votes: it lags far behind, and its memory for entries is full.

    If the others need its votes, they change the view. Then it takes part until the next checkpoint is stable.
    """
    return (
        replica.executed + replica.window < replica.low
        and replica.log.size > replica.settings.tail_bytes
        and replica.view == replica.states.passive_view
        and isinstance(replica.role, Backup)
    )


def needs_a_state(replica: Replica) -> bool:
    """True if this replica executed nothing during the last two heartbeats, and waits for no checkpoint or snapshot."""
    return (
        replica.executed == replica.reports.before
        and replica.awaited_checkpoint == 0
        and not replica.states.fetching
        and not replica.states.installing
    )


# Garbage collection.


def on_applied(replica: Replica, event: Applied) -> None:
    """Delete entries that the state machine has made durable."""
    replica.applied = max(replica.applied, min(event.index, replica.executed))
    replica.flushed = max(replica.flushed, min(event.flushed, replica.applied))
    replica.log.retained.first = event.retained
    if not isinstance(replica.role, Stopped):
        forget(replica)


def forget(replica: Replica) -> None:
    """Delete entries that are in a stable checkpoint and in this replica's durable state. (§4.3)

    The last entries are kept for slow members: see `Settings.tail`. Nothing is deleted until the proof of the stable
    checkpoint is durable. Otherwise a crash could lose both the proof and the prepared entries. Entries before a new
    configuration are kept until its first checkpoint, because a new voter may still need them. That voter may be one of
    the f + 1 replicas that are needed to continue.
    """
    if replica.state_save:
        return
    tail = replica.settings.tail if replica.log.size <= 2 * replica.settings.tail_bytes else 0
    if replica.low == replica.configuration.since:
        tail = max(tail, replica.window)
    upto = min(replica.flushed, replica.low) - tail
    if replica.configuration.members.learners and replica.log.size <= 2 * replica.settings.tail_bytes:
        upto = min(upto, replica.reports.executed[0])  # Learners get their entries a few heartbeats late.
    if upto - replica.log.base >= replica.settings.compact_every or (tail == 0 and upto > replica.log.base):
        replica.log.forget(upto)
        replica.effects.append(Compact(replica.log.base + 1))


# Transfer of snapshots.


def offer(replica: Replica, peer: NodeId, number: int, executed: Index) -> None:
    """Send a member the certificates of later configurations and checkpoints, and offer this replica's snapshot."""
    states, held = replica.first_states[number + 1 :], replica.states.held
    latest = replica.states.own.get(replica.low)
    if (
        latest is not None
        and replica.low > replica.configuration.since
        and (replica.low == held or replica.low <= executed)
    ):
        states = (*states, Certified(latest, replica.stable))
    vouched = weakly_certified(replica) if number == replica.configuration.number and executed < held else None
    if states or vouched is not None or executed < replica.configuration.since == held:
        replica.send_now((peer,), SnapshotOffer(states, vouched, held))


def tell_stable(replica: Replica, peer: NodeId) -> None:
    """Send the certificate of the stable checkpoint, but offer no snapshot: the peer is only a few entries behind."""
    if (latest := replica.states.own.get(replica.low)) is not None and replica.low > replica.configuration.since:
        replica.send_now((peer,), SnapshotOffer((Certified(latest, replica.stable),), None, 0))


def weakly_certified(replica: Replica) -> Certified | None:
    """This replica's snapshot, if f + 1 members have signed it. One of them is correct. (TOCS '02 §5.3)

    Members that are ahead may have deleted the snapshot of the last stable checkpoint. If a lagging member could pull
    only stable snapshots, it could never sign the next checkpoint, which may need its vote.
    """
    meta = replica.states.own.get(replica.states.held)
    if meta is None:
        return None
    digest, votes = digest_of(meta), replica.states.votes.get(meta.index, {})
    same = tuple(sorted([(node, vote.signature) for node, vote in votes.items() if vote.digest == digest]))
    if not replica.configuration.weak({node for node, _ in same}):
        return None
    return Certified(meta, Stable(meta.index, digest, same))


def on_offer(replica: Replica, sender: NodeId, message: SnapshotOffer) -> None:
    """Use the certificates of states that this replica has reached, and pull the last later state. (TOCS '02 §5.3)"""
    for state in message.states:
        if state.meta.index <= replica.executed:
            on_stable(replica, state.proof)
    ahead = tuple([state for state in message.states if state.meta.index > replica.executed])
    if has_left(replica.id, (*replica.first_states, *ahead)):  # No member would answer its pull.
        if replica.awaited_checkpoint == 0 and replica.states.installing is None:
            replica.states.fetching = ()
            adopt_states(replica, ahead)
        return
    if ahead and ahead[-1].meta.index != message.held:
        if len(ahead) == 1 and ahead[0].meta.members == replica.configuration.members:
            on_stable(replica, ahead[0].proof)
        if needs_a_state(replica):
            adopt_states(replica, ahead)
        return
    if not ahead and replica.executed < replica.configuration.since == message.held:
        ahead = replica.first_states[-1:]
    certain = bool(ahead)
    if not ahead and message.latest is not None and message.latest.meta.index > replica.executed:
        ahead = (message.latest,)
    if ahead and replica.awaited_checkpoint == 0 and not replica.states.fetching and replica.states.installing is None:
        replica.states.fetching, replica.states.certain = ahead, certain
        proof = ahead[-1].proof
        sources = [sender, *[node for node, _ in proof.checkpoints if node not in (replica.id, sender)]]
        turned = replica.states.fetches % len(sources)
        replica.effects.append(FetchSnapshot(ahead[-1].meta, tuple(sources[turned:] + sources[:turned])))


def on_fetched(replica: Replica, event: SnapshotFetched) -> None:
    """Install a pulled snapshot once its certificate is durable. After a failure, try another member next time."""
    states = replica.states.fetching
    if not states or event.meta != states[-1].meta or isinstance(replica.role, Stopped):
        return
    replica.states.fetching = ()
    if event.ok and event.meta.index > replica.executed and replica.awaited_checkpoint == 0:
        replica.states.installing = states
        if replica.states.certain:
            on_stable(replica, states[-1].proof)
        replica.states.install_after = replica.pending_save()
    else:
        replica.states.fetches += 1


def proceed(replica: Replica) -> None:
    """Install the pulled snapshot once the save in `States.install_after` is durable."""
    if replica.states.installing is not None and 0 < replica.states.install_after <= replica.now_saved:
        replica.states.install_after = 0
        replica.effects.append(InstallSnapshot(replica.states.installing[-1].meta))


def on_installed(replica: Replica, event: SnapshotInstalled) -> None:
    """Continue with the state of an installed snapshot."""
    states, meta = replica.states.installing, event.meta
    if states is None or meta != states[-1].meta or isinstance(replica.role, Stopped):
        return
    replica.states.installing = None
    replica.executed = replica.applied = replica.flushed = meta.index
    replica.last_epoch, replica.last_stamp = meta.epoch, meta.stamp
    agreement.correct_clock(replica)
    replica.executed_batches = ExecutedBatches(meta.ledger)
    for number in [
        number
        for number, open_batch in replica.own_requests.open.items()
        if replica.executed_batches.is_settled(open_batch.forward.batch)
    ]:
        settled = replica.own_requests.open.pop(number)
        replica.own_requests.size -= len(settled.forward.batch.requests)
        requests.give_up(replica, settled)
    replica.states.own = {}
    # A view-change still needs the prepared entries after the stable checkpoint.
    replica.log.forget(min(meta.index, replica.low))
    replica.effects.append(Compact(replica.log.base + 1))
    if replica.states.certain:
        adopt_states(replica, states)
    elif meta.members != replica.configuration.members:
        # This state begins a new configuration. Execution waits until a quorum has signed it.
        replica.awaited_checkpoint = meta.index
    sign_state(replica, meta)


def adopt_states(replica: Replica, states: tuple[Certified, ...]) -> None:
    """Enter the latest configuration that these states prove, even without a snapshot of it.

    After a crash of all members, there may be no snapshot at all, and the next checkpoint may need this replica's vote.
    """
    members, others = replica.configuration.members, []
    for state in states:
        if state.meta.index > replica.configuration.since and state.meta.members != members:
            members = state.meta.members
            others.append(state)
    if others:
        on_stable(replica, others[-1].proof)
        reconfiguration.enter_configuration(replica, tuple(others))
