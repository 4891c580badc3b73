"""Log replication: AppendEntries at the leader and at the follower, and the commit rule.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", §5.3, §5.4.2, Figure 2
          (AppendEntries); Ongaro's thesis §10.2.1 (writing to disk in parallel), §10.2.2 (batching and pipelining).
Departs:  the leader announces a commit at once to followers whose clients wait for it, and to the others soon, by an
          early heartbeat if no other message is sent. A follower does not compare entries up to its own commit index
          again: any leader of a later term has them (Leader Completeness).
Evidence: tests/consensus/raft/test_replication.py, invariants.LogMatching, invariants.LeaderCompleteness,
          invariants.StateMachineSafety.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import takewhile

from ostraka.consensus.quorum import Quorum, reached
from ostraka.consensus.raft import (
    leader_lease,
    leadership_transfer,
    log_cache,
    log_compaction,
)
from ostraka.consensus.raft.log import Log
from ostraka.consensus.raft.messages import Append, Appended, LogEnd, Logged, Term
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Follower, Leader, Progress, ProgressState
from ostraka.consensus.shared import failover, first_election, log_recovery
from ostraka.model.effects import Commit
from ostraka.model.events import LinkDown, LinkUp, Loaded, RetainedLoaded
from ostraka.model.ids import ORIGIN, Index, NodeId, Position
from ostraka.model.requests import Entry
from ostraka.model.window import SMALL_MESSAGE_BYTES

# These pure functions are the rules of the protocol.


def committable(quorum: Quorum, match: Mapping[NodeId, Index], log: Log, term: Term, commit: Index) -> Index:
    """Return the new commit index: the last entry on a quorum, if it is of the leader's term. (§5.4.2, Figure 8)

    An entry of an older term on a quorum may still be replaced. It is committed with the next entry of this term.
    """
    index = reached(quorum, match)
    if index > commit and (at := log.position_at(index)) is not None and at.epoch == term:
        return index
    return commit


def conflict_at(log: Log, prev: Index, commit: Index) -> Position:
    """Return the `conflict` of a refusal: the term of this log's entry at `prev`, and its first index. (§5.3)"""
    at = log.position_at(prev)
    if at is None:
        return Position(0, log.last.index + 1)
    return Position(at.epoch, max(log.first_of_epoch(prev), commit + 1))


def next_after_conflict(log: Log, rejected: Index, conflict: Position) -> Index:
    """Return nextIndex after a refusal. A whole term that the leader doesn't have is skipped in one step. (§5.3)"""
    epoch_end = log.end_of_epoch(conflict.epoch, below=rejected) if conflict.epoch else None
    return min(conflict.index if epoch_end is None else epoch_end + 1, rejected)


# These functions run on the leader.


def advance_commit_index(replica: Replica, role: Leader) -> None:
    """Commit entries that are now stored on a quorum. (§5.3, §5.4.2)"""
    if role.commit_check_due and replica.now >= role.commit_allowed_at:
        role.commit_check_due = False
        match = {peer: progress.match for peer, progress in role.progress.items()}
        match[replica.id] = replica.saved
        commit = committable(replica.quorum, match, replica.log, replica.term, replica.commit)
        if replica.commit < commit:
            role.heartbeat_at = min(role.heartbeat_at, replica.now + replica.settings.tell_within)
            if commit == replica.log.last.index:
                role.batches.on_idle(replica.now)
        replica.commit = commit
        while role.entry_sizes and role.entry_sizes[0][0] <= replica.commit:
            role.batches.undecided -= role.entry_sizes.popleft()[1]
        leader_lease.extend(replica, role)


def replicate(replica: Replica, role: Leader) -> None:
    """Send each follower the entries that it lacks, as far as its window allows; then send heartbeats that are due.

    The messages don't wait for the leader's own disk, since they promise nothing about it. (Thesis §10.2.1)
    """
    if replica.now >= role.heartbeat_at:
        role.heartbeat_due = True
    if role.heartbeat_due or replica.now >= role.delayed_until:
        role.delayed.clear()
    served = set(role.delayed)  # They will soon get entries, so they need no heartbeat.
    while lacking := sendable_followers(replica, role):
        for first, peers in lacking.items():
            send_entries(replica, role, first, peers)
            served.update(peers)
    log_cache.load_for_followers(replica, role)
    empty: dict[Index, list[NodeId]] = {}
    for peer, progress in role.progress.items():
        if peer in served:
            continue
        if role.heartbeat_due or (
            role.last_index_of.get(peer, 0) > progress.commit_sent < replica.commit
            and progress.state is ProgressState.REPLICATE
        ):
            empty.setdefault(progress.next, []).append(peer)
        if role.heartbeat_due and progress.state is ProgressState.PROBE_PAUSED:
            progress.resume_probe()
    for first, peers in empty.items():
        send_empty(replica, role, first, peers)
    if role.heartbeat_due or served.issuperset(role.progress):
        role.heartbeat_at = replica.settings.next_heartbeat(replica.now)
    role.heartbeat_due = False


def sendable_followers(replica: Replica, role: Leader) -> dict[Index, list[NodeId]]:
    """Return the followers that can be sent entries now, grouped by nextIndex."""
    last, evicted = replica.log.last.index, replica.log.evicted.index
    lacking: dict[Index, list[NodeId]] = {}
    for peer, progress in role.progress.items():
        if evicted < progress.next <= last and peer not in role.delayed and progress.may_send(replica.settings):
            lacking.setdefault(progress.next, []).append(peer)
    return lacking


def send_entries(replica: Replica, role: Leader, first: Index, peers: list[NodeId]) -> None:
    """Send entries to followers with the same nextIndex."""
    send_append(replica, role, replica.log.entries(first, replica.log.last.index), peers)


def send_append(replica: Replica, role: Leader, entries: tuple[Entry, ...], peers: list[NodeId]) -> None:
    """Send as many of these entries as fit into one message. A probe has none if the first one is large."""
    prev = log_cache.position_before(replica, role.progress[peers[0]])
    assert prev is not None
    entries, size = fit_message(entries, min([role.progress[peer].message_bytes(replica.settings) for peer in peers]))
    if size > SMALL_MESSAGE_BYTES and (
        probed := [peer for peer in peers if role.progress[peer].state is not ProgressState.REPLICATE]
    ):
        send_empty(replica, role, prev.index + 1, probed)
        for peer in probed:
            role.progress[peer].pause_probe()
        peers = [peer for peer in peers if peer not in probed]
        if not peers:
            return
    end = prev.index + len(entries)
    replica.send_now(
        tuple(peers), Append(replica.term, prev, entries, replica.commit, role.round, replica.leases.longest)
    )
    for peer in peers:
        progress = role.progress[peer]
        progress.sent(end, size, replica.now)
        progress.commit_sent = max(progress.commit_sent, min(replica.commit, end))


def fit_message(entries: tuple[Entry, ...], max_bytes: int) -> tuple[tuple[Entry, ...], int]:
    """Return as many of these entries as fit into `max_bytes`, at least one, and their size."""
    size = 0
    for count, entry in enumerate(entries):
        more = entry.size()
        if count and size + more > max_bytes:
            return entries[:count], size
        size += more
    return entries, size


def send_empty(replica: Replica, role: Leader, first: Index, peers: list[NodeId]) -> None:
    """Send an AppendEntries without entries: a heartbeat, a read round or a new commit index.

    The follower compares its log with `prev`, which also shows whether entries were lost. So the commit index in this
    message may be higher than the last index that the follower has acknowledged.
    """
    prev = log_cache.position_before(replica, role.progress[peers[0]])
    commit = min(replica.commit, first - 1)
    replica.send_now(tuple(peers), Append(replica.term, prev or ORIGIN, (), commit, role.round, replica.leases.longest))
    for peer in peers:
        # If the follower lacks entries, this message has a lower commit index. Later ones with entries will raise it.
        role.progress[peer].commit_sent = replica.commit
        if prev is None and not log_cache.is_retained(replica, first):
            log_compaction.offer(replica, peer)  # The entries that this follower needs are gone.


def on_appended(replica: Replica, sender: NodeId, response: Appended) -> None:
    """Update matchIndex and nextIndex of the follower. If the logs differ, lower nextIndex. (§5.3)"""
    role = replica.role
    if response.term != replica.term or not isinstance(role, Leader):
        replica.discard(sender, "an answer to another term's leader")
        return
    progress = role.progress.get(sender)
    if progress is None or response.match > replica.log.last.index or response.round > role.round:
        replica.discard(sender, "an answer to a message that was never sent")
        return
    progress.last_contact = replica.now
    if response.round > progress.round:
        progress.round = response.round
    if response.life:
        replica.send_now((sender,), LogEnd(replica.term, response.life, replica.log.last.index))
    if not response.ok and response.match <= progress.match and (response.life or progress.reconnected):
        # The follower has lost acknowledged entries, also if it does not know that. The commit index stays. If the
        # refusal is only late, some entries are sent again.
        progress.match = 0
    if response.ok:
        if response.match > progress.match:
            role.commit_check_due, progress.matched_at = True, replica.now
        progress.matches(response.match, replica.now)
        if progress.state is not ProgressState.REPLICATE:
            progress.become_replicate()
    elif is_stale(progress, response.match):
        replica.discard(sender, "a rejection of what was since resolved")
    else:
        progress.become_probe(next_after_conflict(replica.log, response.match, response.conflict))
        if response.conflict.epoch and progress.next <= replica.retained.first < min(response.match, replica.log.first):
            # Skipping a whole term would lead to a snapshot, but the logs may still match at the oldest retained entry.
            progress.become_probe(replica.retained.first + 1)
        if progress.next > response.match:
            # A follower that lost acknowledged entries without reporting it is probed again only with the heartbeats.
            progress.pause_probe()


def is_stale(progress: Progress, rejected: Index) -> bool:
    """Return whether this refusal answers an outdated message, so that it must not lower nextIndex."""
    if progress.state is not ProgressState.REPLICATE:
        return rejected != progress.next - 1
    return not progress.match < rejected < progress.next


def on_link(replica: Replica, event: LinkUp | LinkDown) -> None:
    """Handle a new or broken connection, on which messages may have been lost.

    A leader probes the follower again. A follower reports its forwarded requests as lost, or begins a failover.
    """
    if isinstance(event, LinkUp):
        failover.on_link_up(replica)
        first_election.on_link_up(replica, event.peer, replica.quorum)
    if isinstance(replica.role, Leader):
        if (progress := replica.role.progress.get(event.peer)) is not None:
            # Don't probe at a compacted entry: the leader would offer a snapshot that the follower may not need.
            progress.become_probe(progress.next if progress.match < replica.log.base.index else 0)
            progress.reconnected = True
    elif event.peer == replica.leader and isinstance(event, LinkDown) and event.refused:
        failover.after_refusal(replica, replica.term, replica.members.voters)
        replica.become(Follower(), 0)
    elif event.peer == replica.leader:  # Requests that were forwarded without a link are lost, too.
        replica.pending.lose_submitted()
    else:
        replica.pending.note_broken_link(event.peer)


# These functions run on a follower.


def on_append(replica: Replica, sender: NodeId, message: Append) -> None:
    """Append entries if the log holds their predecessor. Remove only conflicting entries. (Figure 2; §5.3)"""
    prev, entries = message.prev, message.entries
    if message.term < replica.term:
        # A stale leader must learn the term, or it would continue to lead.
        replica.send_now((sender,), Appended(replica.term, False, prev.index, message.round))
        return
    if isinstance(replica.role, Leader) or not well_formed(message):
        replica.discard(sender, "not what a leader of this term would send")
        return
    follower = replica.follow_leader(sender)
    leadership_transfer.claim_priority(replica, follower)
    leader_lease.adopt(replica, message.lease)
    incarnation = log_recovery.incarnation(replica)
    if prev.index < replica.commit:
        entries = entries[replica.commit - prev.index :]  # The leader has all entries that are committed here.
    elif replica.log.position_at(prev.index) != prev:
        conflict = conflict_at(replica.log, prev.index, replica.commit)
        replica.send_now((sender,), Appended(replica.term, False, prev.index, message.round, conflict, incarnation))
        return
    verified = max(prev.index + len(message.entries), replica.commit)
    if replica.recovery is not None:
        replica.recovery.matched = max(replica.recovery.matched, verified)
    if append_missing(replica, entries):
        if message.round > follower.round or replica.has_slow_disk():
            # Acknowledge the read round at once, since reads wait for it. The entries are acknowledged when durable.
            # A busy leader sends no heartbeats, so it also needs this response to keep its quorum on slow disks.
            follower.round = max(follower.round, message.round)
            replica.send_now((sender,), Appended(replica.term, True, min(prev.index, replica.saved), message.round))
        replica.send(sender, Appended(replica.term, True, verified, message.round, life=incarnation))
    else:
        # The response promises nothing new, so it (and the read round in it) need not wait for the disk.
        replica.send_now(
            (sender,), Appended(replica.term, True, min(verified, replica.saved), message.round, life=incarnation)
        )
    follower.verified = max(follower.verified, verified)
    learn_commit(replica, follower, message.commit)


def learn_commit(replica: Replica, follower: Follower, commit: Index) -> None:
    """Advance the commit index to the leader's, as far as the logs are known to match. (§5.3)"""
    follower.committed = max(follower.committed, commit)
    replica.commit = max(replica.commit, min(follower.committed, follower.verified))


def well_formed(message: Append) -> bool:
    """Return whether the entries continue `prev` without gaps, in ascending terms up to the leader's."""
    epoch, index = message.prev
    for entry in message.entries:
        index += 1
        if entry.index != index or not epoch <= entry.epoch:
            return False
        epoch = entry.epoch
    return epoch <= message.term


def append_missing(replica: Replica, entries: tuple[Entry, ...]) -> bool:
    """Append the entries that the log lacks, after removing those that conflict. Return whether any were appended."""
    for position, entry in enumerate(entries):
        at = replica.log.position_at(entry.index)
        if at is not None and at.epoch == entry.epoch:
            continue
        if at is not None:
            replica.truncate(entry.index)
        replica.append(entries[position:])
        return True
    return False


# These functions run on every replica. They handle committed entries, and entries loaded from the write-ahead log.


def deliver_committed(replica: Replica) -> None:
    """Give the state machine the entries that are committed and on this replica's disk."""
    upto = min(replica.commit, replica.saved)
    if upto <= replica.delivered or replica.installing is not None:
        return
    if replica.delivered < replica.log.evicted.index:
        log_cache.load_for_state_machine(replica, upto)
    else:
        deliver(replica, replica.log.entries(replica.delivered + 1, upto))


def deliver(replica: Replica, entries: tuple[Entry, ...]) -> None:
    """Give the state machine the next entries, with the tokens of this replica's own requests in them."""
    replica.delivered = entries[-1].index
    replica.effects.append(Commit(entries, replica.pending.match_committed(entries)))
    replica.pending.resubmit_orphans(entries[-1].epoch, replica.now)


def on_loaded(replica: Replica, event: Loaded) -> None:
    """Pass entries from the write-ahead log to the state machine or to followers, if they still need them.

    `event.entries` is empty if the entries were compacted meanwhile.
    """
    entries = event.entries
    for entry in entries:
        assert replica.log.position_at(entry.index) in (entry.position, None), (
            f"{entry.position} was loaded, and is not here"
        )
    if event.token == replica.delivery_load:
        replica.delivery_load = 0
        if entries and entries[0].index == replica.delivered + 1 and replica.installing is None:
            deliver(replica, entries)
        return
    role = replica.role
    if not isinstance(role, Leader):
        return
    peers = [peer for peer, progress in role.progress.items() if progress.loading == event.token]
    for peer in peers:
        role.progress[peer].loading = 0
    if not entries or entries[0].index <= replica.log.base.index:
        return
    first = entries[0].index
    ready = [
        peer for peer in peers if role.progress[peer].next == first and role.progress[peer].may_send(replica.settings)
    ]
    if ready:
        send_append(replica, role, entries, ready)


def on_retained_loaded(replica: Replica, event: RetainedLoaded) -> None:
    """Send compacted entries to a follower, if it still needs them. They are committed, so any leader may send them."""
    entries = tuple([record.entry for record in takewhile(lambda record: isinstance(record, Logged), event.records)])
    replica.retained.loaded(event, bool(entries))
    role = replica.role
    if not entries or not isinstance(role, Leader) or (progress := role.progress.get(event.peer)) is None:
        return
    if event.first == progress.next - 1:
        progress.retained = entries[0].position
        send_empty(replica, role, progress.next, [event.peer])
        return
    if event.first != progress.next or progress.state is not ProgressState.REPLICATE:
        return
    if log_cache.position_before(replica, progress) is None:
        return
    while entries and progress.may_send(replica.settings):
        send_append(replica, role, entries, [event.peer])
        sent = progress.next - entries[0].index
        progress.retained = entries[sent - 1].position
        entries = entries[sent:]
