"""Agreement on entries: pre-prepare, prepare and commit.

Follows:  Castro and Liskov, OSDI '99, §4.2 (normal-case operation), §4.5.1 (safety); TOCS '02, §5.1 (batches).
Words:    a replica accepts a proposal when it logs the pre-prepare. Prepared and committed are the paper's words.
Departs:  a vote is sent only when it is durable together with everything it depends on. So a crash never makes a
          replica contradict itself. The commits of a quorum in one view prove the decision in all views.
Evidence: tests/consensus/pbft/test_agreement.py, tests/consensus/test_engine_contract.py, invariants.OneEntryPrepared.
"""

from __future__ import annotations

from typing import Final

from ostraka.consensus.pbft import membership
from ostraka.consensus.pbft.certificates import Equivocation, Kind, digest_of, no_op, prove, statement
from ostraka.consensus.pbft.log import Slot
from ostraka.consensus.pbft.messages import (
    Accepted,
    Commit,
    Committed,
    Digest,
    Kept,
    Prepare,
    Prepared,
    PrePrepare,
    Signatures,
    Vote,
)
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import Backup, Primary
from ostraka.model import effects
from ostraka.model.ids import SECOND, ClusterTime, Index, NodeId
from ostraka.model.requests import Entry, Members
from ostraka.model.requests import Kind as EntryKind
from ostraka.model.window import SMALL_MESSAGE_BYTES

MAX_TIME_STEP: Final = 10 * 365 * 86_400 * SECOND
"""The largest step of time that a backup accepts without an estimate. Near 2^64, deadlines could not be stored."""
MAX_LAG_HEARTBEATS: Final = 6
"""A backup lags if it has executed less than the primary had so many heartbeats ago."""


# The primary.


def stamp(replica: Replica, role: Primary) -> ClusterTime:
    """The current cluster time. During a view it advances with the primary's clock."""
    return role.clock + replica.now - role.since


def propose(replica: Replica, role: Primary, entry: Entry, seals: Signatures) -> None:
    """Send a pre-prepare. (§4.2)

    The pre-prepare is sent before it is durable. This is safe, because after a crash this replica is never again the
    primary of the same view.
    """
    index, digest = entry.index, digest_of(entry)
    assert index == role.next
    signature = replica.sign(statement(Kind.PRE_PREPARE, replica.view, index, digest))
    replica.send_now(receivers_of(replica, entry), PrePrepare(replica.view, entry, seals, signature))
    slot = replica.log.slot(index)
    slot.seals = seals
    save_entry(replica, slot, digest, entry)
    accept(replica, index, slot, Accepted(replica.view, index, digest, signature))
    role.next += 1


def receivers_of(replica: Replica, entry: Entry) -> tuple[NodeId, ...]:
    """The backups that get a proposal. One that lags gets a large entry when it is decided, through its window.

    In a long queue, the proposal would only grow too old to be accepted.
    """
    if entry.size() <= SMALL_MESSAGE_BYTES:
        return replica.voters
    reports, receivers = replica.reports, []
    for node in replica.voters:
        if node in reports.latest and reports.latest[node].executed < reports.executed[-MAX_LAG_HEARTBEATS]:
            reports.transfers[node].decided.lost_upto = entry.index
        else:
            receivers.append(node)
    return tuple(receivers)


# The backups.


def on_pre_prepare(replica: Replica, sender: NodeId, message: PrePrepare) -> None:
    """Accept the proposal, unless another one was accepted for this index in this view. (§4.2)"""
    entry = message.entry
    index = entry.index
    if index <= replica.low or message.view < replica.view:
        replica.discard(sender, "proposed in an old view, or below the window")
        return
    if index > replica.high or message.view > replica.view or not isinstance(replica.role, Backup):
        keep_early_proposal(replica, sender, message)
        return
    if entry.members is not None and not may_change_to(replica, entry.members):
        keep_early_proposal(replica, sender, message)  # This replica may not have executed the last consent yet.
        return
    slot = replica.log.slot(index)
    digest = digest_of(entry)
    accepted = slot.accepted
    if accepted is not None and accepted.view == message.view:
        if accepted.digest != digest:
            convict(
                replica,
                replica.leader,
                Kind.PRE_PREPARE,
                accepted,
                Accepted(message.view, index, digest, message.signature),
            )
        elif digest not in slot.entries:  # The new-view contained only the digest.
            on_entry(replica, index, slot, digest, entry)
        else:
            replica.discard(sender, "accepted already")
    elif not is_acceptable(replica, entry):
        replica.discard(sender, "not what a primary would propose")
    else:
        replica.clock.saw(max(entry.stamp, replica.last_stamp), replica.now)
        save_entry(replica, slot, digest, entry)
        accept(replica, index, slot, Accepted(message.view, index, digest, message.signature))


def may_change_to(replica: Replica, members: Members) -> bool:
    """False if changes follow the consents in the log, and this replica's driver has not requested these members.

    The signatures of f + 1 requests are not enough then, since one from before that time never expires. A replica
    without a state can't know the consents, and the others may need its vote before it can get one.
    """
    if not replica.settings.follows_consents or replica.executed < replica.low:
        return True
    return replica.own_change is not None and replica.own_change.members == members


def keep_early_proposal(replica: Replica, sender: NodeId, message: PrePrepare) -> None:
    """Keep a proposal for a later view or window, which may begin soon."""
    index, size = message.entry.index, message.entry.size()
    if index > replica.high + replica.window or replica.log.early + size > replica.settings.max_held:
        replica.discard(sender, "proposed too far ahead")
        return
    slot = replica.log.slot(index)
    # Keep only one early proposal for each index: the one of the lowest view that is not over.
    if slot.early is None or not replica.view <= slot.early.view <= message.view:
        replica.log.early += size - (0 if slot.early is None else slot.early.entry.size())
        slot.early = message


def retry_early_proposals(replica: Replica) -> None:
    """Handle early proposals after a change of the view or the window."""
    for index, slot in list(replica.log.after(replica.low)):
        if slot.early is not None and index <= replica.high and slot.early.view <= replica.view:
            message, slot.early = slot.early, None
            replica.log.early -= message.entry.size()
            on_pre_prepare(replica, replica.leader, message)


def is_acceptable(replica: Replica, entry: Entry) -> bool:
    """True if a correct primary could propose this new entry now. (§4.2)

    Entries that a new view repeats are checked in `view_change`.
    """
    if entry.epoch != replica.view or not has_right_time(replica, entry):
        return False
    match entry.kind:
        case EntryKind.REQUESTS:
            return bool(entry.batches) and entry.members is None
        case EntryKind.MEMBERS:
            return entry.members is not None and membership.is_acceptable(entry.members, replica.configuration.members)
        case EntryKind.NOOP:
            return not entry.batches and entry.members is None


def has_right_time(replica: Replica, entry: Entry) -> bool:
    """True if the time with which this entry would be executed fits this replica's clock."""
    if entry.stamp <= replica.last_stamp and entry.kind is EntryKind.NOOP:
        return True  # A primary without a state fills the log, and does not know the time.
    executed_at = max(entry.stamp, replica.last_stamp)
    return executed_at <= replica.last_stamp + MAX_TIME_STEP and replica.clock.allows(executed_at, replica.now)


# All replicas.


def save_entry(replica: Replica, slot: Slot, digest: Digest, entry: Entry) -> None:
    """Save an entry in the log and on disk, unless the log already has it."""
    if digest not in slot.entries:
        replica.log.put(slot, digest, entry)
        replica.save(Kept(entry))
        slot.kept = replica.pending_save()


def accept(replica: Replica, index: Index, slot: Slot, accepted: Accepted) -> None:
    """Accept this proposal, and no other one for this index in this view. (§4.2, prepare)

    The proposal may name the entry only by its digest. The replica votes once it has the entry.
    """
    slot.accepted = accepted
    replica.save(accepted)
    if accepted.digest not in slot.entries and accepted.digest == digest_of(no_op(index)):
        save_entry(replica, slot, accepted.digest, no_op(index))
    if accepted.digest in slot.entries:
        prepare(replica, index, slot, accepted)
    else:
        replica.reports.lacks = True


def prepare(replica: Replica, index: Index, slot: Slot, accepted: Accepted) -> None:
    """Send a prepare if this replica is a backup. The primary's proposal counts as its vote. (§4.2)"""
    if replica.votes and isinstance(replica.role, Backup):
        signature = replica.sign(statement(Kind.PREPARE, accepted.view, index, accepted.digest))
        vote = Prepare(accepted.view, index, accepted.digest, signature)
        slot.prepares[replica.id] = vote
        replica.send(replica.voters, vote)
    check_votes(replica, index, slot)


def on_entry(replica: Replica, index: Index, slot: Slot, digest: Digest, entry: Entry) -> None:
    """Save an entry of which only the digest was known. Vote for it if this replica has accepted its proposal."""
    save_entry(replica, slot, digest, entry)
    accepted = slot.accepted
    if accepted is not None and accepted.digest == digest and accepted.view == replica.view and replica.takes_part:
        prepare(replica, index, slot, accepted)


def on_prepare(replica: Replica, sender: NodeId, vote: Prepare) -> None:
    """Count a backup's latest prepare. (§4.2)"""
    slot = slot_for(replica, sender, vote.index)
    if slot is not None and is_new(replica, sender, Kind.PREPARE, slot.prepares.get(sender), vote):
        slot.prepares[sender] = vote
        check_votes(replica, vote.index, slot)


def on_commit(replica: Replica, sender: NodeId, vote: Commit) -> None:
    """Count a replica's latest commit. (§4.2)"""
    slot = slot_for(replica, sender, vote.index)
    if slot is not None and is_new(replica, sender, Kind.COMMIT, slot.commits.get(sender), vote):
        slot.commits[sender] = vote
        check_votes(replica, vote.index, slot)


def contradicting_vote(replica: Replica, sender: NodeId, vote: Vote) -> Vote | None:
    """Return the member's first vote in the same view if `vote` contradicts it, else None.

    Only votes of the latest view in which the member has voted are remembered.
    """
    slot = replica.log.get(vote.index)
    if slot is None:
        return None
    vote_key = (isinstance(vote, Commit), sender)
    first = slot.heard.get(vote_key)
    if first is None or first.view < vote.view:
        slot.heard[vote_key] = vote
        return None
    return first if first.view == vote.view and first.digest != vote.digest else None


def is_certain(replica: Replica, vote: Vote) -> bool:
    """True if this vote is not needed, because this replica already has the certificate."""
    slot = replica.log.get(vote.index)
    if slot is None:
        return vote.index <= replica.low
    if type(vote) is Commit:
        return slot.committed is not None and slot.committed.digest == vote.digest
    proof = slot.prepared
    return proof is not None and proof.digest == vote.digest and proof.view >= vote.view


def slot_for(replica: Replica, sender: NodeId, index: Index) -> Slot | None:
    """The slot for votes on this index. Votes for the next window are accepted, too. (Fabric #1119)"""
    if replica.low < index <= replica.high + replica.window:
        return replica.log.slot(index)
    replica.discard(sender, "a vote outside of the window")
    return None


def is_new(replica: Replica, sender: NodeId, kind: Kind, known: Vote | None, vote: Vote) -> bool:
    """True if `vote` is the member's first vote in its view. A second vote that contradicts the first is reported."""
    if known is None or known.view < vote.view:
        return True
    if known.view == vote.view and known.digest != vote.digest:
        convict(replica, sender, kind, known, vote)
    return False


def convict(
    replica: Replica, culprit: NodeId, kind: Kind, one: Accepted | Prepare | Commit, other: Accepted | Prepare | Commit
) -> None:
    """Report a member that has signed two contradictory statements."""
    proof = Equivocation(kind, one.view, one.index, (one.digest, one.signature), (other.digest, other.signature))
    replica.discard(culprit, "two contradictory signed statements")
    replica.effects.append(effects.Evidence(culprit, prove(proof)))


def check_votes(replica: Replica, index: Index, slot: Slot) -> None:
    """Check whether the entry is now prepared or committed. (§4.2: `prepared`, `committed-local`)"""
    accepted = slot.accepted
    if (
        accepted is not None
        and accepted.view == replica.view
        and accepted.digest in slot.entries
        and (slot.prepared is None or slot.prepared.view < accepted.view)
        and replica.takes_part
    ):
        backups = signatures(slot.prepares, accepted.view, accepted.digest, but=replica.leader)
        if replica.configuration.quorum({replica.leader, *[node for node, _ in backups]}):
            slot.prepared = Prepared(accepted.view, index, accepted.digest, accepted.signature, backups)
            replica.save(slot.prepared)
            commit(replica, slot.prepared)
    if slot.committed is None:
        for view, digest in {(vote.view, vote.digest): None for vote in slot.commits.values()}:
            commits = signatures(slot.commits, view, digest)
            if replica.configuration.quorum({node for node, _ in commits}):
                mark_committed(replica, slot, Committed(view, index, digest, commits))
                break


def signatures(
    votes: dict[NodeId, Prepare] | dict[NodeId, Commit], view: int, digest: Digest, but: NodeId = 0
) -> Signatures:
    """Signatures of all votes for this digest in this view, except that of the replica `but`."""
    return tuple(
        sorted(
            [
                (node, vote.signature)
                for node, vote in votes.items()
                if vote.view == view and vote.digest == digest and node != but
            ]
        )
    )


def commit(replica: Replica, prepared: Prepared) -> None:
    """Send a commit for a prepared entry. This replica's own commit counts once it is durable. (§4.2)"""
    if replica.votes:
        signature = replica.sign(statement(Kind.COMMIT, prepared.view, prepared.index, prepared.digest))
        vote = Commit(prepared.view, prepared.index, prepared.digest, signature)
        replica.send(replica.voters, vote)
        replica.own_commits.append((replica.pending_save(), vote))


def on_saved(replica: Replica) -> None:
    """Count this replica's own commits that are durable now."""
    while replica.own_commits and replica.own_commits[0][0] <= replica.now_saved:
        _, vote = replica.own_commits.popleft()
        slot = replica.log.get(vote.index)
        earlier = None if slot is None else slot.commits.get(replica.id)
        if slot is not None and (earlier is None or earlier.view < vote.view):
            slot.commits[replica.id] = vote
            check_votes(replica, vote.index, slot)


def mark_committed(replica: Replica, slot: Slot, proof: Committed) -> None:
    """Record that a quorum has committed this entry. No other entry can ever be decided for its index. (§4.5.1)"""
    slot.committed = proof
    replica.deferred.append(proof)  # It needs no sync of its own: a quorum has saved that the entry is prepared.
    if proof.digest not in slot.entries:
        replica.reports.lacks = True


# Cluster time.


def correct_clock(replica: Replica) -> None:
    """Advance cluster time to the time stamp of the last executed entry.

    A new primary that lagged behind begins its view with an old cluster time, and is corrected here.
    """
    replica.clock.reached(replica.last_stamp, replica.now)
    role = replica.role
    if isinstance(role, Primary) and stamp(replica, role) < replica.last_stamp:
        role.clock, role.since = replica.last_stamp, replica.now
