"""Retransmission: replicas report their progress, and get the messages that they lack.

Follows:  Castro and Liskov, TOCS '02, §5.2 (message retransmission).
Words:    a report is the paper's status message. A replica that sends the same report twice is stuck.
Departs:  reports are not signed, because a false report costs its receiver only a few messages. Reports also serve as
          heartbeats.
Evidence: tests/consensus/pbft/test_retransmission.py, tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from itertools import takewhile
from typing import Final

from ostraka.consensus.pbft import agreement, checkpoint, reconfiguration, view_change
from ostraka.consensus.pbft.certificates import digest_of
from ostraka.consensus.pbft.log import Slot
from ostraka.consensus.pbft.membership import VIEWS_PER_CONFIGURATION
from ostraka.consensus.pbft.messages import (
    Committed,
    Decided,
    Digest,
    EntriesRequest,
    EntriesResponse,
    Kept,
    NewView,
    PrePrepare,
    Report,
    ViewChange,
)
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import Changing, Primary, Stopped
from ostraka.consensus.pbft.state import Transfers
from ostraka.consensus.shared.transfer import Transfer
from ostraka.model.events import LinkUp, RetainedLoaded
from ostraka.model.ids import Index, NodeId
from ostraka.model.requests import Entry
from ostraka.model.window import SMALL_MESSAGE_BYTES

MAX_RESENT_INDEXES: Final = 16
"""Maximum number of indexes whose votes are sent again after one report."""

MAX_DOUBLED_BYTES: Final = 64 << 10
"""Maximum size of decided entries that a lagging replica gets from all members at once, and in several ways."""

SIGNATURE_BYTES: Final = 64  # The size of an Ed25519 signature, for estimates of message sizes.

MAX_REQUESTED_ENTRIES: Final = 100
"""Maximum number of entries in one request for missing entries."""


def send_report(replica: Replica) -> None:
    """Send a report with every heartbeat, and request missing entries."""
    if replica.now >= replica.reports.due:
        replica.reports.due = replica.now + replica.settings.heartbeat
        replica.reports.executed.append(replica.executed)
        if replica.peers:
            replica.send_now(replica.peers, ours(replica))
        replica.reports.lacks = True
        replica.save_deferred()
        if replica.leading() != replica.reports.leading:
            replica.become(replica.role)
        if replica.own_change is not None:
            reconfiguration.send_change_request(replica, replica.own_change)
    elif replica.reports.helper and replica.executed >= replica.reports.helped_upto:
        replica.send_now((replica.reports.helper,), ours(replica))  # The helper may have more entries.
        replica.reports.helper = 0
    if replica.reports.lacks:
        replica.reports.lacks = False
        wanted = missing(replica)
        if wanted and replica.peers:
            replica.send_now(replica.peers, EntriesRequest(wanted))


def ours(replica: Replica) -> Report:
    return Report(replica.view, replica.takes_part, replica.low, replica.executed, replica.suspects)


def missing(replica: Replica) -> tuple[tuple[Index, Digest], ...]:
    """The indexes and digests of decided or accepted entries that this replica has not received."""
    lacking: list[tuple[Index, Digest]] = []
    for index, slot in replica.log.after(replica.executed):
        for vote in (slot.committed, slot.accepted):
            if vote is not None and vote.digest not in slot.entries and len(lacking) < MAX_REQUESTED_ENTRIES:
                lacking.append((index, vote.digest))
    return tuple(dict.fromkeys(lacking))


def on_entries_request(replica: Replica, sender: NodeId, message: EntriesRequest) -> None:
    """Send the requested entries, up to the size of a message. (§4.4: a primary without a request asks for it)"""
    entries: list[Entry] = []
    for index, digest in message.wanted[:MAX_REQUESTED_ENTRIES]:
        slot = replica.log.get(index)
        entry = None if slot is None else slot.entries.get(digest)
        if entry is not None:
            entries.append(entry)
    if entries and (part := to_repeat(replica, replica.reports.transfers[sender].requested, entries)):
        replica.send_now((sender,), EntriesResponse(tuple(part)))


def on_entries_response(replica: Replica, sender: NodeId, message: EntriesResponse) -> None:
    """Save entries whose digests are known. They may come from any member, because the digest proves the content."""
    for entry in message.entries:
        slot, digest = replica.log.get(entry.index), digest_of(entry)
        if slot is None or digest in slot.entries or digest not in named(slot):
            replica.discard(sender, "an entry that was not requested")
        else:
            agreement.on_entry(replica, entry.index, slot, digest, entry)


def named(slot: Slot) -> set[Digest]:
    return {vote.digest for vote in (slot.committed, slot.accepted) if vote is not None}


def on_decided(replica: Replica, sender: NodeId, message: Decided) -> None:
    """Save entries that a quorum has committed, in any view."""
    fresh = False
    for entry, proof in message.entries:
        if entry.index > max(replica.executed, replica.log.base):
            slot = replica.log.slot(entry.index)
            agreement.save_entry(replica, slot, proof.digest, entry)
            if slot.committed is None:
                agreement.mark_committed(replica, slot, proof)
            fresh = True
    if fresh:
        replica.reports.helper, replica.reports.helped_upto = sender, message.entries[-1][0].index
    else:
        replica.discard(sender, "entries that are known as decided")


def on_report(replica: Replica, sender: NodeId, report: Report) -> None:
    """Handle a report, and send what its sender lacks."""
    number = report.view // VIEWS_PER_CONFIGURATION
    if sender not in replica.peers:
        if number > replica.configuration.number:
            replica.send_now((sender,), ours(replica))  # The sender will answer with a proof of its membership.
        return
    before, replica.reports.latest[sender] = replica.reports.latest.get(sender), report
    replica.reports.heard[sender] = replica.now
    if sender == replica.leader and report.active and report.view == replica.view:
        replica.last_contact = replica.now
    view_change.follow_later_views(replica)
    if number > replica.configuration.number:
        return  # The sender will help this replica to catch up.
    if number < replica.configuration.number or report.executed < min(replica.reports.before, replica.executed):
        catch_up(replica, sender, number, report.executed)
    elif report.stable < replica.low and (report == before or report.stable + replica.window < replica.low):
        # New votes on checkpoints are sent only to voters. A learner gets the certificate here.
        checkpoint.tell_stable(replica, sender)
    if number == replica.configuration.number:
        if report.view < replica.view or (report.view == replica.view and not report.active):
            send_view(replica, sender)
        elif report.view == replica.view and report == before and replica.takes_part:
            resend_votes(replica, sender, report.executed)
        for vote in [votes[replica.id] for votes in replica.states.votes.values() if replica.id in votes]:
            if vote.index > report.stable and report == before:
                replica.send((sender,), vote)


def catch_up(replica: Replica, peer: NodeId, number: int, executed: Index) -> None:
    """Send decided entries after `executed`, or offer a snapshot if they are deleted.

    The receiver may send its next report before it has verified the entries. So the entries are sent again only after a
    timeout. All members get the report, and the proposals may still be under way. So large entries are sent only if the
    receiver makes no progress, and a backup waits longer for that than the primary.
    """
    transfer, timeout = replica.reports.transfers[peer].decided, replica.settings.election_timeout
    if not transfer.may_send(executed, replica.now, timeout):
        return
    size = min(transfer.window.size, replica.settings.max_append)
    entries = replica.log.decided(executed + 1, size)
    if not entries and executed < replica.flushed and replica.log.retained.has(executed + 1):
        replica.log.retained.load(replica.effects, peer, executed + 1, replica.flushed, size)
    else:
        send_decided(replica, peer, number, executed, entries)


def on_retained_loaded(replica: Replica, event: RetainedLoaded) -> None:
    """Continue `catch_up` with records from the disk. An entry is decided if a certificate names its digest."""
    kept = {digest_of(record.entry): record.entry for record in event.records if isinstance(record, Kept)}
    proofs = {record.index: record for record in event.records if isinstance(record, Committed)}
    entries: list[tuple[Entry, Committed]] = []
    while (proof := proofs.get(event.first + len(entries))) is not None and proof.digest in kept:
        entries.append((kept[proof.digest], proof))
    replica.log.retained.loaded(event, bool(entries))
    report = replica.reports.latest.get(event.peer)
    if report is not None and report.executed == event.first - 1 and not isinstance(replica.role, Stopped):
        send_decided(replica, event.peer, report.view // VIEWS_PER_CONFIGURATION, report.executed, entries)


def send_decided(
    replica: Replica, peer: NodeId, number: int, executed: Index, entries: list[tuple[Entry, Committed]]
) -> None:
    """Send these entries to a peer in the configuration `number`. If it can use none, offer a snapshot."""
    transfer, timeout = replica.reports.transfers[peer].decided, replica.settings.election_timeout
    # The peer can't verify certificates of another configuration than its own.
    told = tuple(takewhile(lambda entry: entry[1].view // VIEWS_PER_CONFIGURATION == number, entries))
    if not told:
        checkpoint.offer(replica, peer, number, executed)
        return
    upto, size = told[-1][0].index, sum([entry.size() for entry, _ in told])
    is_primary = isinstance(replica.role, Primary)
    is_urgent = size <= MAX_DOUBLED_BYTES or (is_primary and peer not in replica.voters)  # It has had no proposals.
    if is_urgent or transfer.is_lost(executed, upto, size, replica.executed, replica.now, 0 if is_primary else timeout):
        transfer.sent(executed, upto, size, replica.now)
        replica.send_now((peer,), Decided(told))


def on_link_up(replica: Replica, event: LinkUp) -> None:
    """Stop waiting for entries that were sent on an earlier connection."""
    lost_upto = replica.executed if isinstance(replica.role, Primary) else 0
    replica.reports.transfers[event.peer] = Transfers(Transfer(lost_upto))


def send_view(replica: Replica, peer: NodeId) -> None:
    """Help a peer to enter this view: send it the new-view, or this replica's view-change. (§4.4)"""
    message: ViewChange | NewView | None = replica.change if isinstance(replica.role, Changing) else replica.opening
    if message is not None and not may_be_under_way(replica, peer, message):
        replica.send((peer,), message)


def may_be_under_way(replica: Replica, peer: NodeId, message: ViewChange | NewView) -> bool:
    """True while a large message has had too little time to arrive. Otherwise all members repeat it at each report."""
    if (size := certificate_bytes(message)) <= SMALL_MESSAGE_BYTES:
        return False
    transfers, settings = replica.reports.transfers[peer], replica.settings
    pause = min(transfers.decided.window.time_for(size), settings.election_timeout // 2)
    if pause <= settings.heartbeat:
        return False
    is_due = transfers.view_message is message and replica.now >= transfers.view_due
    if is_due or transfers.view_message is not message:
        transfers.view_message, transfers.view_due = message, replica.now + pause
    return not is_due


def certificate_bytes(message: ViewChange | NewView) -> int:
    """The approximate size of the prepared certificates in a message."""
    changes = [message] if isinstance(message, ViewChange) else [change for _, change in message.changes]
    return SIGNATURE_BYTES * sum([len(proof.prepares) + 2 for change in changes for proof in change.prepared])


def to_repeat(replica: Replica, transfer: Transfer, lacking: list[Entry]) -> list[Entry]:
    """Choose the entries that are sent again to a peer that lacks them. The primary's copies may still be under way."""
    if sum([entry.size() for entry in lacking if entry.index <= replica.executed]) > MAX_DOUBLED_BYTES:
        lacking = [entry for entry in lacking if entry.index > replica.executed]  # `catch_up` sends the others.
    if not lacking or not transfer.may_send(lacking[0].index - 1, replica.now):
        return []
    has, size = lacking[0].index - 1, 0
    part: list[Entry] = []
    for entry in lacking:
        if size < min(transfer.window.size, replica.settings.max_append):
            part.append(entry)
            size += entry.size()
    if not transfer.is_lost(has, part[-1].index, size, lacking[-1].index, replica.now):
        return []
    transfer.sent(has, part[-1].index, size, replica.now)
    return part


def resend_votes(replica: Replica, peer: NodeId, executed: Index) -> None:
    """Send this replica's votes again, for entries that the peer has not executed."""
    if replica.now < replica.reports.quiet_until.get(peer, 0):
        return  # A correct peer reports once in a heartbeat. Each further report would cost dozens of messages.
    replica.reports.quiet_until[peer] = replica.now + replica.settings.heartbeat // 2
    proposals: dict[Index, PrePrepare] = {}
    for index, slot in replica.log.after(max(executed, replica.low)):
        if index > max(executed, replica.low) + MAX_RESENT_INDEXES:
            break
        accepted = slot.accepted
        if isinstance(replica.role, Primary) and accepted is not None and accepted.view == replica.view:
            entry = slot.entries.get(accepted.digest)
            # An entry from an earlier view needs no pre-prepare here: the new-view contains its digest.
            if entry is not None and entry.epoch == replica.view:
                proposals[index] = PrePrepare(replica.view, entry, slot.seals, accepted.signature)
        for vote in (slot.prepares.get(replica.id), slot.commits.get(replica.id)):
            if vote is not None:
                replica.send((peer,), vote)
    if proposals:
        lacking = [proposal.entry for proposal in proposals.values()]
        for repeated in to_repeat(replica, replica.reports.transfers[peer].proposed, lacking):
            replica.send_now((peer,), proposals[repeated.index])
