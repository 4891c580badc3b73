"""Replication: phase 2 for many slots at once, recovery of earlier proposals, and learning of chosen values.

Follows:  Lamport, "Paxos Made Simple" (2001), §2.2 phase 2, §2.3, §3; van Renesse and Altinbuken, "Paxos Made
          Moderately Complex" (2015), §2.2 to §2.4 (`Commander`, `pmax`), §4.
Departs:  values are chosen in any order, and delivered to the state machine in order. A value keeps the round and the
          time stamp of its first proposal. At delivery both are raised at least to those of the previous value, so that
          neither decreases along the log.
Evidence: tests/consensus/multipaxos/test_replication.py, tests/stories/multipaxos/test_slots.py,
          tests/consensus/test_engine_contract.py, invariants.OneValueChosen.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import takewhile
from typing import Final

import msgspec

from ostraka.consensus.multipaxos import (
    election,
    leader_lease,
    leadership_transfer,
    log_compaction,
    log_recovery,
    membership,
    proposals,
)
from ostraka.consensus.multipaxos.messages import (
    Accept,
    Accepted,
    Canvass,
    Learn,
    Learned,
    Prepare,
    PValue,
    Slot,
    Voted,
)
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Follower, Leader, Stopped
from ostraka.consensus.shared import failover, first_election
from ostraka.consensus.shared.log_recovery import incarnation
from ostraka.consensus.shared.transfer import Transfer
from ostraka.model.effects import Commit
from ostraka.model.events import LinkDown, LinkUp, RetainedLoaded
from ostraka.model.ids import NodeId
from ostraka.model.requests import Entry, Kind

MAX_SLOTS_PER_RESPONSE: Final = 1000
"""Maximum number of slots in one response to Learn."""


# Ranges of slots.


def runs(slots: Iterable[Slot]) -> list[tuple[Slot, Slot]]:
    """Group ascending slots into ranges without gaps. Return the first and last slot of each."""
    ranges: list[tuple[Slot, Slot]] = []
    for slot in slots:
        if ranges and ranges[-1][1] == slot - 1:
            ranges[-1] = (ranges[-1][0], slot)
        else:
            ranges.append((slot, slot))
    return ranges


# These functions let a leader propose values. A new leader first completes the work of earlier ones.


def propose_next(replica: Replica, role: Leader) -> None:
    """Propose in the next slots, as far as the window and the promises allow. (PMMC §2.4)

    The leader first proposes values that may have been chosen under lower ballots, with no-ops in the holes between
    them. Then it proposes clients' requests, and then no-ops up to the first slot of a configuration that is not in
    force yet.
    """
    if replica.chosen < role.learn_upto:
        learn_before_leading(replica, role)
        return
    while role.next <= replica.chosen + membership.ALPHA:
        if not membership.is_prepared(replica, role.next, role.promised):
            ask_for_promises(replica, role)
            return
        if role.next <= role.recovered_upto:
            old = role.recovered.pop(role.next, None)
            proposals.propose(replica, role, proposals.no_op(replica, role) if old is None else old.value)
        elif role.batches.batches and replica.now >= proposals.value_due(replica, role):
            batches = role.batches.take(replica.now)
            value = Entry(role.next, role.ballot.round, proposals.stamp(replica, role), Kind.REQUESTS, batches)
            proposals.propose(replica, role, value, value.size())
        elif role.next < replica.schedule[-1][0]:
            proposals.propose(replica, role, proposals.no_op(replica, role))
        else:
            return


def learn_before_leading(replica: Replica, role: Leader) -> None:
    """Learn chosen slots from the member that knows most of them. If that takes too long, repeat phase 1.

    After a crash, a member may no longer know that a slot is chosen. A new phase 1 then reports what it has accepted.
    """
    if role.learnt != replica.chosen:
        role.learnt, role.learnt_at = replica.chosen, replica.now
    best = max(role.progress, key=lambda peer: role.progress[peer].chosen, default=role.source)
    ask_to_learn(
        replica, best if best in role.progress and role.progress[best].chosen > replica.chosen else role.source
    )
    if (
        replica.now >= role.learnt_at + replica.settings.election_timeout
        and replica.states.fetching is None
        and replica.states.installing is None
    ):
        election.prepare(replica)


def ask_for_promises(replica: Replica, role: Leader) -> None:
    """Run phase 1 with the configuration that decides the next slot. This is repeated with each heartbeat."""
    if role.heartbeat_due or replica.now >= role.heartbeat_at:
        missing = tuple(
            node
            for node in membership.voters_at(replica, role.next)
            if node not in role.promised and node != replica.id
        )
        if missing:
            replica.send_now(missing, Prepare(role.ballot, role.next))


# These functions let a leader send values, and count the followers' answers.


def count(replica: Replica, role: Leader) -> None:
    """Extend the chosen prefix: a value is chosen once a quorum of its slot's configuration accepted it. (PMS §2.2)"""
    if not role.choice_check_due or not leader_lease.may_count(replica, role):
        return
    role.choice_check_due = False
    while (proposal := role.open.get(replica.chosen + 1)) is not None:
        if not membership.phase2(replica, replica.chosen + 1)(proposal.accepted):
            break
        role.leased = (replica.chosen + 1, proposal.proposed)
        role.window.answered(proposal.size, replica.now - proposal.proposed, role.batches.proposed)
        close(role, replica.chosen + 1)
        advance(replica, replica.chosen + 1)
        role.heartbeat_at = min(role.heartbeat_at, replica.now + replica.settings.tell_within)
        if not role.open:
            role.batches.on_idle(replica.now)


def close(role: Leader, slot: Slot) -> None:
    """End phase 2 of a slot, since a value is chosen."""
    proposal = role.open.pop(slot, None)
    if proposal is not None:
        role.batches.undecided -= proposal.size


def receivers(replica: Replica, role: Leader) -> tuple[NodeId, ...]:
    """Return the members that get proposals. One that lacks compacted slots gets them only if the quorum needs it.

    It could not apply them, and would hold all in memory until it has caught up.
    """
    current = tuple([peer for peer, progress in role.progress.items() if progress.chosen >= replica.log.base])
    if len(current) == len(role.progress):
        return current
    recently = replica.now - 2 * replica.settings.heartbeat
    answering = {replica.id, *[peer for peer in current if role.progress[peer].last_contact >= recently]}
    oldest = role.open.get(replica.chosen + 1)
    is_stalled = oldest is not None and replica.now >= oldest.proposed + replica.settings.election_timeout
    has_quorum = membership.phase2(replica, replica.chosen + 1)(answering) and not is_stalled
    return current if has_quorum else tuple(role.progress)


def send_to_followers(replica: Replica, role: Leader) -> None:
    """Send new proposals to all members, repeat unaccepted ones, and send heartbeats that are due.

    The messages don't wait for the leader's own disk, since they promise nothing about it.
    """
    peers = receivers(replica, role)
    if replica.now >= role.heartbeat_at:
        role.heartbeat_due = True
    told: set[NodeId] = set()
    if role.unsent and peers:
        fresh = [proposal.value for slot, proposal in role.open.items() if slot >= role.unsent]
        for values in parts(fresh, replica.settings.max_append):
            send_accept(replica, role, peers, values)
        told.update(peers)
        for peer in peers:
            role.progress[peer].resend_at = replica.now + 2 * replica.settings.heartbeat
    role.unsent = 0
    for peer, progress in role.progress.items():
        if peer in told or peer not in peers:
            continue
        if replica.now >= progress.resend_at and (
            missing := [s for s, p in role.open.items() if peer not in p.accepted]
        ):
            first, last = runs(missing)[0]
            repeats, now = progress.repeats, replica.now
            if repeats.may_send(first - 1, now):
                part, size = next_part(replica, repeats, [role.open[slot].value for slot in range(first, last + 1)])
                if repeats.is_lost(first - 1, part[-1].index, size, missing[-1], now):
                    repeats.sent(first - 1, part[-1].index, size, now)
                    progress.resend_at = now + 2 * replica.settings.heartbeat
                    send_accept(replica, role, (peer,), part)
                    told.add(peer)
    quiet = tuple(
        peer
        for peer, progress in role.progress.items()
        if peer not in told
        and (role.heartbeat_due or role.callers.get(peer, 0) > progress.chosen_sent < replica.chosen)
    )
    if quiet:
        send_accept(replica, role, quiet, ())
    if role.heartbeat_due or len(told) == len(role.progress):
        role.heartbeat_at = replica.settings.next_heartbeat(replica.now)
    role.heartbeat_due = False


def next_part(replica: Replica, transfer: Transfer, values: list[Entry]) -> tuple[list[Entry], int]:
    """Return the first of these values, as far as they fit into the transfer's window, and their size."""
    part = next(iter(parts(values, min(transfer.window.size, replica.settings.max_append))))
    return part, sum([value.size() for value in part])


def send_accept(replica: Replica, role: Leader, peers: tuple[NodeId, ...], values: Iterable[Entry]) -> None:
    """Send values to these followers, or a heartbeat. (Phase 2a)"""
    replica.send_now(peers, Accept(role.ballot, tuple(values), replica.chosen, role.round, replica.settings.lease))
    for peer in peers:
        role.progress[peer].chosen_sent = replica.chosen


def parts(values: list[Entry], most: int) -> Iterable[list[Entry]]:
    """Split values into messages of at most `most` bytes; a larger value gets a message of its own."""
    part: list[Entry] = []
    size = 0
    for value in values:
        more = value.size()
        if part and size + more > most:
            yield part
            part, size = [], 0
        part.append(value)
        size += more
    if part:
        yield part


def on_accepted(replica: Replica, sender: NodeId, message: Accepted) -> None:
    """Phase 2b: record which values a follower has accepted."""
    role = replica.role
    if not isinstance(role, Leader) or message.ballot != role.ballot:
        replica.discard(sender, "an acceptance under another ballot")
        return
    progress = role.progress.get(sender)
    if progress is None or message.round > role.round or message.last >= role.next:
        replica.discard(sender, "an answer to a message that was never sent")
        return
    progress.last_contact = replica.now
    progress.round = max(progress.round, message.round)
    progress.chosen = max(progress.chosen, message.chosen)
    if message.life:
        log_recovery.send_goal(replica, role, sender, progress, message)
    for slot in range(max(message.first, replica.chosen + 1), message.last + 1):
        proposal = role.open.get(slot)
        if proposal is not None:
            proposal.accepted.add(sender)
            role.choice_check_due = True


def on_saved(replica: Replica, slots: Iterable[Slot]) -> None:
    """Count this replica's own acceptances once they are durable."""
    role = replica.role
    if isinstance(role, Leader):
        for slot in slots:
            proposal = role.open.get(slot)
            if proposal is not None:
                proposal.accepted.add(replica.id)
                role.choice_check_due = True


def on_link(replica: Replica, event: LinkUp | LinkDown) -> None:
    """Handle a new or broken connection, on which messages may have been lost.

    A leader sends its values again. A follower reports its forwarded requests as lost, or begins a failover.
    """
    if isinstance(event, LinkUp):
        failover.on_link_up(replica)
        first_election.on_link_up(replica, event.peer, partial(membership.promised_by_enough, replica))
    replica.teaching.pop(event.peer, None)
    if isinstance(replica.role, Leader):
        if (progress := replica.role.progress.get(event.peer)) is not None:
            progress.resend_at, progress.repeats = replica.now, Transfer(lost_upto=replica.role.next - 1)
    elif event.peer == replica.leader and isinstance(event, LinkDown) and event.refused:
        failover.after_refusal(replica, replica.promised.round, replica.members.voters)
        replica.become(Follower(), 0)
    elif event.peer == replica.leader:  # Requests that were forwarded without a link are lost, too.
        replica.pending.lose_submitted()
    else:
        replica.pending.note_broken_link(event.peer)


# These functions let a replica accept values, and learn and deliver chosen ones.


def on_accept(replica: Replica, sender: NodeId, message: Accept) -> None:
    """Accept these values, unless a higher ballot was promised. (PMS §2.2, phase 2b)"""
    if not well_formed(message):
        replica.discard(sender, "not what a leader would send")
        return
    if not election.is_of_leader(replica, sender, message):
        return
    fresh = False
    for value in message.values:
        if value.index > replica.chosen:
            accepted = replica.log.get(value.index)
            if accepted is None or accepted.ballot < message.ballot:
                replica.accept(PValue(message.ballot, value))
                fresh = True
    role = replica.role
    assert isinstance(role, Follower)
    if replica.settings.priority:
        leadership_transfer.claim_priority(replica, role)
    first = message.values[0].index if message.values else 1
    last = message.values[-1].index if message.values else 0
    if message.values:
        leader_lease.accepted(replica, message.lease)
    if (fresh and message.round > role.round) or (message.values and replica.has_slow_disk()):
        # Acknowledge the read round at once, since reads wait for it. The values are acknowledged when durable.
        # A busy leader sends no heartbeats, so it also needs this response to keep its quorum on slow disks.
        role.round = max(role.round, message.round)
        replica.send_now((sender,), Accepted(message.ballot, 1, 0, replica.chosen, message.round, incarnation(replica)))
    learn_from_ballot(replica, message)
    response = Accepted(message.ballot, first, last, replica.chosen, message.round, incarnation(replica))
    if message.values:
        replica.send(sender, response)
    else:
        replica.send_now((sender,), response)
    if message.chosen > replica.chosen:
        ask_to_learn(replica, sender)


def well_formed(message: Accept) -> bool:
    """Return whether the values are in consecutive slots."""
    first = message.values[0].index if message.values else 1
    return first > 0 and all(value.index == slot for slot, value in enumerate(message.values, first))


def learn_from_ballot(replica: Replica, message: Accept) -> None:
    """Learn chosen slots from this log: a value accepted under the leader's ballot is the chosen one. (PMS §2.3)"""
    upto = replica.chosen
    while (
        upto < message.chosen and (pvalue := replica.log.get(upto + 1)) is not None and pvalue.ballot == message.ballot
    ):
        upto += 1
    advance(replica, upto)


def ask_to_learn(replica: Replica, source: NodeId) -> None:
    """Request the values after the chosen prefix. The request is repeated after two heartbeats."""
    if replica.now >= replica.learn_again_at and replica.states.fetching is None and replica.states.installing is None:
        replica.learn_again_at = replica.now + 2 * replica.settings.heartbeat
        replica.send_now((source,), Learn(replica.promised, replica.chosen + 1))


def on_learn(replica: Replica, sender: NodeId, message: Learn) -> None:
    """Send chosen values, or offer a snapshot if they are no longer on disk. (PMS §2.3)"""
    transfer = replica.teaching.setdefault(sender, Transfer())
    if not transfer.may_send(message.first - 1, replica.now):
        replica.discard(sender, "a request for values that are under way")
    elif message.first > replica.chosen:
        replica.discard(sender, "a request for slots that are not known as chosen")
    elif message.first >= replica.log.first:
        values = list(replica.log.values(message.first, min(replica.chosen, message.first + MAX_SLOTS_PER_RESPONSE)))
        teach(replica, sender, values)
    elif replica.retained.has(message.first):
        replica.retained.load(replica.effects, sender, message.first, replica.log.base, transfer.window.size)
    else:
        log_compaction.offer(replica, sender)


def on_canvass(replica: Replica, sender: NodeId, message: Canvass) -> None:
    """Answer a canvasser, and teach one that lags too far to lead. It may be the only member that reaches a quorum."""
    election.on_canvass(replica, sender, message)
    if election.lags_too_far(replica, message) and sender in replica.peers and not election.has_live_leader(replica):
        on_learn(replica, sender, Learn(message.ballot, (message.chosen or 0) + 1))


def on_retained_loaded(replica: Replica, event: RetainedLoaded) -> None:
    """Answer a Learn with values from the disk. The last value accepted in an applied slot is the chosen one."""
    values = [record.pvalue.value for record in takewhile(lambda record: isinstance(record, Voted), event.records)]
    replica.retained.loaded(event, bool(values))
    if isinstance(replica.role, Stopped):
        return
    if values:
        teach(replica, event.peer, values)
    else:
        log_compaction.offer(replica, event.peer)


def teach(replica: Replica, peer: NodeId, values: list[Entry]) -> None:
    """Send the first of these chosen values."""
    transfer = replica.teaching.setdefault(peer, Transfer())
    part, size = next_part(replica, transfer, values)
    transfer.sent(part[0].index - 1, part[-1].index, size, replica.now)
    replica.send_now((peer,), Learned(replica.promised, tuple(part)))


def on_learned(replica: Replica, sender: NodeId, message: Learned) -> None:
    """Accept chosen values under the ballot of the message: they were chosen under this ballot or a lower one."""
    before, role = replica.chosen, replica.role
    for value in message.values:
        slot = value.index
        if slot == replica.chosen + 1 and replica.states.installing is None:
            accepted = replica.log.get(slot)
            if accepted is None or accepted.value != value:
                replica.accept(
                    PValue(message.ballot if accepted is None else max(message.ballot, accepted.ballot), value)
                )
            if isinstance(role, Leader):
                close(role, slot)
            advance(replica, slot)
    if replica.chosen == before:
        replica.discard(sender, "values that are known as chosen")
        return
    replica.learn_again_at = replica.now
    if not isinstance(role, Leader):
        if replica.leader == sender:
            replica.send(sender, Accepted(replica.promised, 1, 0, replica.chosen, 0, incarnation(replica)))
        ask_to_learn(replica, sender)  # The sender may know more chosen values.


def advance(replica: Replica, upto: Slot) -> None:
    """Extend the chosen prefix up to this slot, and schedule the configurations in it. (PMMC §2.1, WINDOW)"""
    for slot in range(replica.chosen + 1, upto + 1):
        replica.chosen = slot
        pvalue = replica.log.get(slot)
        assert pvalue is not None
        if pvalue.value.members is not None:
            membership.schedule(replica, slot, pvalue.value.members)
    if len(replica.schedule) > 1:
        membership.come_into_force(replica)


def deliver_chosen(replica: Replica) -> None:
    """Give the state machine the chosen values that this replica has saved, with the tokens of its own requests."""
    if replica.states.installing is not None:
        return
    upto = replica.delivered
    while upto < replica.chosen and upto + 1 not in replica.unsaved:
        upto += 1
    if upto == replica.delivered:
        return
    entries = []
    for value in replica.log.values(replica.delivered + 1, upto):
        # Cluster time does not advance while there is no leader. The stamp of a value of a lower epoch may ignore that.
        # So such a value gets the stamp of the previous value.
        if value.epoch >= replica.decided_epoch:
            replica.decided_epoch, replica.decided_stamp = value.epoch, max(replica.decided_stamp, value.stamp)
        if (value.epoch, value.stamp) != (replica.decided_epoch, replica.decided_stamp):
            value = msgspec.structs.replace(value, epoch=replica.decided_epoch, stamp=replica.decided_stamp)
        entries.append(value)
    replica.delivered = upto
    if isinstance(replica.role, Leader):
        replica.role.clock = max(replica.role.clock, replica.decided_stamp + replica.role.since - replica.now)
    replica.effects.append(Commit(tuple(entries), replica.pending.match_committed(entries)))
